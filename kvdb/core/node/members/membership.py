"""
Membership changes: proposing and applying them, and the removal of this member.

A new member joins as a learner, and the leader promotes it to a voter once it has
caught up (`kvdb.core.node.members.member_upkeep`), so that adding one never costs the
quorum anything.  A member that is added as a replica stays a learner until an operator
promotes it (`kvdb.core.node.members.promotion`).  A removed member is notified and
stops.  Ids are never reused.

Rules:

* the store decides what the replicated membership allows, when the change is applied
  (`kvdb.core.store.membership.member_rules`);
* what only this member knows (which members it reaches, and how far a learner is) it
  checks when the change is requested and again when the change leaves the queue, and
  records in the entry.  So it is checked a third time when the entry is applied,
  against the membership at that time: two concurrent changes cannot cost the quorum
  where only one is safe;
* a removed member keeps voting until most of the others know of its removal: a change
  takes effect when it is applied (as in etcd's library), and until then the others may
  need its vote to learn that the change was committed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Final, Protocol

from attrs import define, field
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvdb.common.api_limits import MAX_MEMBER_ID
from kvdb.common.names.errors import ErrorName
from kvdb.core.database import (
    DatabaseError,
    MembershipRefused,
    NotALearner,
    NotCaughtUp,
    OutcomeUnknown,
    QuorumAtRisk,
    UnknownMember,
)
from kvdb.core.node.elections.leadership import Leadership
from kvdb.core.node.explanations import RETRY
from kvdb.core.node.members.capabilities import Capabilities
from kvdb.core.node.raft_state import RaftControl, RaftObserver
from kvdb.core.node.requests import Requests
from kvdb.core.peer.handshake import MemberIdentity
from kvdb.core.raft.confchange import decode_conf_change, encode_conf_change
from kvdb.core.raft.messages import (
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    Entry,
)
from kvdb.core.store.codecs.command_codec import Judged, encode_member_change
from kvdb.core.store.commands import Member, Outcome, OutcomeStatus, Reason, SetMember
from kvdb.core.store.membership.member_rules import can_commit, explain, voters_of
from kvdb.core.store.membership.peer_urls import read_url, url_problem
from kvdb.core.store.releases import MIN_VERSION
from kvdb.core.store.store import AppliedChange, Settled, Store
from kvdb.core.wal.moves import Move, moved_url

log = Logger(namespace="kvdb.node")


REMOVED_SECONDS: Final = 60.0
"""The longest time for which a removed member keeps running, and voting, while it waits
for a majority of the others to learn of its removal.  The wait is bounded because the
other members may all be gone."""

REMOVED: Final = "this member was removed from the cluster"
"""The reason given for requests that fail because this member was removed."""

START_OTHERS: Final = "Start the others first, and retry."
"""The hint for a membership change that is refused because too few voters are up."""


class MemberNetwork(Protocol):
    """
    The operations on the connections to other members that `Membership` needs: choosing
    whom to connect to, and listing who is connected.
    """

    def set_members(self, urls: dict[int, str]) -> None:
        """
        Keep connections to exactly the members in `urls`, a map of id to peer URL.
        """

    def connected(self) -> Collection[int]:
        """The ids of the members that this one is connected to."""


@define(slots=True, eq=False)
class Membership(RaftObserver):
    """
    Proposes and applies membership changes, and stops this member after its removal.

    @ivar identity: this member's id, cluster id and peer URL at the time it started.
    @ivar halt: ends this member's part in Raft, with the reason for waiting requests.
    @ivar removed: called when this member has been removed and should stop.
    @ivar moves: the new peer URLs that an operator set with `kvdbctl readdress` while
        the cluster was stopped, by member id, until the store has recorded them.
    @ivar promoted: the joining members that have become voters since this member
        started.
    """

    identity: MemberIdentity
    store: Store
    clock: IReactorTime
    raft: RaftControl
    requests: Requests
    halt: Callable[[str], None]
    network: MemberNetwork
    capabilities: Capabilities
    removed: Callable[[], None]
    moves: dict[int, Move]
    leadership: Leadership
    promoted: set[int] = field(factory=set)
    _members: Mapping[int, Member] | None = None
    _last_warning: str = ""
    _removal_reported_by: set[int] = field(factory=set)
    _removed_since: float | None = None

    def start(self) -> None:
        """Connect to the members that the store lists."""
        self.installed()

    # Proposing changes.

    async def add(
        self, node_id: int, url: str, idempotency_key: bytes, replica: bool = False
    ) -> None:
        """
        Propose a new member, which joins as a learner (see `Database.add_member`).
        """
        problem = url_problem(url)
        if problem is not None:
            raise MembershipRefused(f"a member needs a peer URL: {problem}")
        change = ConfChangeType.ADD_LEARNER_NODE
        await self.propose(change, node_id, url, idempotency_key, lambda: 0, replica)

    async def update(self, node_id: int, url: str) -> None:
        """
        Propose `url` as the new peer URL of the member `node_id` (see
        `Database.update_member`).
        """
        problem = url_problem(url)
        if problem is not None:
            raise MembershipRefused(f"a member needs a peer URL: {problem}")
        outcome = await self.requests.write(SetMember(node_id, url))
        if outcome.status is OutcomeStatus.REFUSED:
            raise self._refused(outcome, node_id, url)

    async def remove(self, node_id: int, idempotency_key: bytes) -> None:
        """
        Propose the removal of a member, unless the remaining voters could not form a
        majority (see `Database.remove_member`).
        """

        def check() -> int:
            if node_id in self.store.members or not idempotency_key:
                # An unknown member is no error if the request has an idempotency key:
                # an earlier attempt with that key may have removed it.
                self._check_removal(node_id)
            return 0

        check()
        if node_id == self.raft.leader and len(self.voters()) > 1:
            # Removing the leader itself would leave the cluster without a leader for an
            # election timeout.
            await self.leadership.transfer(None)
        change = ConfChangeType.REMOVE_NODE
        try:
            await self.propose(change, node_id, "", idempotency_key, check)
        except OutcomeUnknown:
            # A member that removes itself may never apply the change, but another
            # member's report proves that the removal succeeded.
            if not (node_id == self.identity.node_id and self._removal_reported_by):
                raise

    def _check_removal(self, node_id: int) -> None:
        self.member(node_id)
        voters = self.voters()
        left = voters - {node_id}
        if node_id not in voters or not left:
            return  # a learner; or the last voter, which the store refuses
        reached = self.reached()
        if not can_commit(left, reached):
            raise QuorumAtRisk(
                f"without member {node_id} there are {len(left)} voters, of which"
                f" only {len(left & reached)} can be reached: the cluster would stop",
                START_OTHERS,
            )

    def member(self, node_id: int) -> Member:
        """
        The member `node_id`, as this member's store records it.

        @raise UnknownMember: it is not in the cluster.
        """
        if node_id not in self.store.members:
            raise self._unknown(node_id)
        return self.store.members[node_id]

    def _unknown(self, node_id: int) -> UnknownMember:
        was = " any more" if node_id in self.store.removed else ""
        reason = ErrorName.MEMBER_REMOVED if was else None
        return UnknownMember(
            f"member {node_id} is not in the cluster{was}", reason=reason
        )

    def next_id(self) -> int:
        """The id for a new member: one more than the highest that was ever used."""
        return max([*self.store.members, *self.store.removed], default=0) + 1

    def reached(self) -> set[int]:
        """The ids of this member and of the members that it is connected to."""
        return {self.identity.node_id, *self.network.connected()}

    def voters(self) -> set[int]:
        """
        The ids of the voters.  During joint consensus, these are the voters of both the
        old and the new configuration.
        """
        return voters_of(self.store.conf_state)

    async def propose(
        self,
        kind: ConfChangeType,
        node_id: int,
        url: str,
        idempotency_key: bytes,
        check: Callable[[], int],
        replica: bool = False,
        replaces: bool = False,
    ) -> None:
        """
        Propose a membership change, and wait until it is applied.

        @param check: validates the change against what this member knows now.  It
            raises `DatabaseError`, or returns the match index of the learner that is
            being promoted (0 for other changes).
        @param replica: whether the member that is added is a replica.
        @param replaces: whether the member that is removed is to get a successor.
        @raise MembershipRefused: the change is not allowed.
        """
        if not 0 < node_id <= MAX_MEMBER_ID:
            raise MembershipRefused("a member's id is a number from 1 to 2^63 - 1")

        def encode(session: int, sequence: int, time_ms: int) -> bytes:
            match = check()
            # A removal stays possible: it gets rid of a member that is too old.
            if kind is not ConfChangeType.REMOVE_NODE:
                self.capabilities.require(MIN_VERSION)
            context = encode_member_change(
                session=session,
                sequence=sequence,
                time_ms=time_ms,
                member_id=node_id,
                url=url,
                idempotency_key=idempotency_key,
                judged=self._judged(match),
                replica=replica,
                replaces=replaces,
            )
            single = ConfChangeSingle(kind, node_id)
            return encode_conf_change(ConfChangeV2((single,), context=context))

        outcome = await self.requests.propose_change(encode)
        if outcome.status is OutcomeStatus.REFUSED:
            raise self._refused(outcome, node_id, url)

    def _judged(self, match: int) -> Judged:
        return Judged(tuple(sorted(self.reached())), match)

    def _refused(self, outcome: Outcome, node_id: int, url: str) -> DatabaseError:
        if outcome.reason is Reason.NO_MEMBER:
            return self._unknown(node_id)
        text = explain(outcome, node_id, url)
        known = self.store.members.get(node_id)
        if outcome.reason is Reason.IS_MEMBER and known is not None:
            text = f"{text}, at {known.url}"
        if outcome.reason is Reason.TOO_FEW_REACHED:
            return QuorumAtRisk(text, START_OTHERS)
        if outcome.reason is Reason.ONLY_VOTER:
            return QuorumAtRisk(text)
        if outcome.reason is Reason.NO_LEARNER:
            return NotALearner(text)
        if outcome.reason is Reason.NOT_CAUGHT_UP:
            return NotCaughtUp(text, RETRY)
        if outcome.reason in (Reason.IS_MEMBER, Reason.WAS_REMOVED):
            return MembershipRefused(text, reason=ErrorName.MEMBER_ID_USED)
        return MembershipRefused(text)

    # Applying changes.

    def apply(self, entry: Entry) -> Settled:
        """Apply a committed membership entry."""
        applied = self.store.apply_conf_change(
            entry.index,
            entry.term,
            decode_conf_change(entry),
            self.raft.apply_conf_change,
        )
        state = self.store.conf_state
        log.info(
            "membership at index {index}: voters {voters}, learners {learners}{note}",
            index=entry.index,
            voters=list(state.voters),
            learners=list(state.learners),
            note=_log_suffix(applied),
        )
        if applied.changed and applied.record.replaces:
            log.warn(
                "member {node} has lost its data, and is replaced at {url} (--rejoin)",
                node=applied.record.member_id,
                url=self.store.replacements[applied.record.member_id].url,
            )
        self.installed()
        return applied.settled

    def installed(self) -> None:
        """
        Bring the peer connections and this member's own state in line with the
        membership in the store, which may have changed.
        """
        own = self.identity.node_id
        members, before = self.store.members, self._members or {}
        self._members = members
        voters = {node for node, member in members.items() if not member.learner}
        self.promoted.update(
            n for n in before if before[n].learner and not before[n].replica
        )
        self.promoted &= voters
        self._end_moves()
        self.network.set_members(
            {m.id: self.url_of(m) for m in members.values() if m.id != own}
        )
        if any(n in before and before[n].url != members[n].url for n in members):
            # At its next start, this member listens at the URL that is on disk.
            self.store.engine.begin_flush()
        if own in self.store.removed:
            self._note_removal()
        for warning in self.warnings():
            if warning != self._last_warning:
                self._last_warning = warning
                log.warn("{warning}", warning=warning)

    def _end_moves(self) -> None:
        """
        Stop applying a peer URL that an operator set with `kvdbctl readdress`, if the
        store shows that the member had this URL and has been given another since.  The
        override would otherwise redirect a member that has returned to an old URL,
        perhaps while this member was down.
        """
        former = self.store.former_urls
        for node, move in self.moves.items():
            if (node, move.new) in former:
                self.moves[node] = Move((), move.new)
        former.clear()

    def replaced(self) -> None:
        """
        Update the membership after a snapshot has replaced the store.

        Peer URLs that an operator set with `kvdbctl readdress` override those in the
        store, and a snapshot does not show whether they have become outdated.  So this
        member drops the overrides for the other members, each of which records its own
        new URL.  It drops its own override once the snapshot contains one of the new
        URLs.
        """
        members = self.store.members
        are_recorded = any(
            node in members and members[node].url == move.new
            for node, move in self.moves.items()
        )
        for node, move in self.moves.items():
            if are_recorded or node != self.identity.node_id:
                self.moves[node] = Move((), move.new)
        self.installed()

    def url_of(self, member: Member) -> str:
        """
        The peer URL at which `member` is reached: the one in the replicated membership,
        unless an operator replaced it with `kvdbctl readdress` while the cluster was
        stopped.
        """
        return moved_url(self.moves, member.id, member.url)

    def applied(self, entries: Sequence[Entry], commands: int) -> None:
        if self.store.members is not self._members:  # a member was updated
            self.installed()

    def warnings(self) -> Iterator[str]:
        """
        Yield a warning if this member must be restarted to listen at its new peer URL.
        """
        listens = self.identity.url
        own = self.store.members.get(self.identity.node_id)
        if own is not None and read_url(self.url_of(own)) != read_url(listens):
            yield (
                f"the peer URL of member {own.id} is now {own.url}, but it listens at"
                f" {listens} until it is started again: restart it"
            )

    # Removal of this member.

    def told_removed(self, by: int) -> None:
        """Handle the report of the member `by` that this member was removed."""
        is_first = not self._removal_reported_by
        self._removal_reported_by.add(by)
        if is_first:
            # Members that know of the removal send nothing more.  Fail waiting requests
            # while there is time to respond, including the request for this removal.
            self.requests.refuse_waiting(REMOVED)
        self._note_removal()
        self._end_if_removed()

    def is_leaving(self) -> bool:
        """
        Whether this member was removed from the cluster, and keeps running only because
        the others may need its vote until they learn of the removal.
        """
        return self._removed_since is not None

    def _note_removal(self) -> None:
        if self._removed_since is None:
            self._removed_since = self.clock.seconds()

    def _end_if_removed(self) -> None:
        """Stop this member if it was removed and the others no longer need its vote."""
        if self._removed_since is None:
            return
        own, voters = self.identity.node_id, self.voters()
        voted = own in voters or own in self.store.removed
        reporters = self._removal_reported_by
        waited = self.clock.seconds() - self._removed_since
        others = voters - {own}
        if 2 * len(reporters & others) > len(others) or (reporters and not voted):
            self.removed()
            self.halt(REMOVED)
        elif waited >= REMOVED_SECONDS:
            self.removed()

    def ticked(self) -> None:
        self._end_if_removed()


def _log_suffix(applied: AppliedChange) -> str:
    if applied.changed:
        return ""
    if applied.outcome.status is not OutcomeStatus.REFUSED:
        return " (already applied)"
    record = applied.record
    return f" (refused: {explain(applied.outcome, record.member_id, record.url)})"
