"""
Membership changes: proposing and applying them, and the removal of this member.

A new member joins as a learner, and the leader promotes it to a voter once it has
caught up (`kvdb.node.member_upkeep`), so that adding one never costs the quorum
anything.  A removed member is notified and stops.  Ids are never reused.

Rules:

* the store decides what the replicated membership allows, when the change is applied
  (`kvdb.store.member_rules`);
* what only this member knows (which members it reaches, and how far a learner is) it
  checks when the change is requested and again when the change leaves the queue, and
  records in the entry.  So it is checked a third time when the entry is applied,
  against the membership at that time: two concurrent changes cannot cost the quorum
  where only one is safe;
* entries have the form of earlier releases while a member may run one;
* a removed member keeps voting until most of the others know of its removal: a change
  takes effect when it is applied (as in etcd's library), and until then the others may
  need its vote to learn that the change was committed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Iterator, Mapping
from typing import Any, Final, Protocol

from attrs import define, field
from twisted.internet.defer import Deferred, fail, inlineCallbacks
from twisted.logger import Logger

from kvdb.api_limits import MAX_MEMBER_ID
from kvdb.database import (
    MembershipRefused,
    OutcomeUnknown,
    QuorumAtRisk,
    UnknownMember,
)
from kvdb.node.capabilities import Capabilities
from kvdb.node.leadership import Leadership
from kvdb.node.pump import Pump, PumpObserver
from kvdb.peer.handshake import MemberIdentity
from kvdb.raft.confchange import decode_conf_change, encode_conf_change
from kvdb.raft.messages import ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry
from kvdb.store.command_codec import Judged, encode_member_change
from kvdb.store.commands import Member, Outcome, OutcomeStatus, Reason, SetMember
from kvdb.store.member_rules import can_commit, explain, voters_of
from kvdb.store.peer_urls import read_url, url_problem
from kvdb.store.releases import JUDGED_VERSION
from kvdb.store.store import AppliedChange, Settled, Store
from kvdb.wal.moves import Move, moved_url

log = Logger(namespace="kvdb.node")


REMOVED_SECONDS: Final = 60.0
"""How long a removed member waits at most until most of the others know of its removal.
All members that it knows may be gone."""

REMOVED: Final = "this member was removed from the cluster"

START_OTHERS: Final = "Start the others first, and retry."


class MemberNetwork(Protocol):
    """The part of the peer connections used here."""

    def set_members(self, urls: dict[int, str]) -> None:
        """Keep connections to these members, by id, and to no others."""

    def connected(self) -> Collection[int]:
        """The ids of the members that this one is connected to."""


@define(slots=True, eq=False)
class Membership(PumpObserver):
    """
    @ivar identity: this node's own.
    @ivar removed: called once when this node is no longer a member.
    @ivar moves: of members that were moved while stopped, until they are recorded.
    @ivar promoted: the learners that have become voters since this node was started.
    """

    identity: MemberIdentity
    store: Store
    network: MemberNetwork
    capabilities: Capabilities
    removed: Callable[[], None]
    moves: dict[int, Move]
    pump: Pump
    leadership: Leadership
    promoted: set[int] = field(factory=set)
    _members: Mapping[int, Member] | None = None
    _warned_of: str = ""
    _told_removed_by: set[int] = field(factory=set)
    _removed_since: float | None = None

    def start(self) -> None:
        """Connect to the recorded members."""
        self.installed()

    # Proposing changes.

    def add(self, node_id: int, url: str, idempotency_key: bytes) -> Deferred[None]:
        """Add a learner: `Database.add_member`."""
        problem = url_problem(url)
        if problem is not None:
            return fail(MembershipRefused(f"a member needs a peer URL: {problem}"))
        change = ConfChangeType.ADD_LEARNER_NODE
        return self.propose(change, node_id, url, idempotency_key, lambda: 0)

    @inlineCallbacks
    def update(self, node_id: int, url: str) -> Generator[Deferred[Any], Any, None]:
        """Change a member's peer URL: `Database.update_member`."""
        problem = url_problem(url)
        if problem is not None:
            raise MembershipRefused(f"a member needs a peer URL: {problem}")
        outcome = yield self.pump.write(SetMember(node_id, url))
        if outcome.status is OutcomeStatus.REFUSED:
            raise self._refused(outcome, node_id, url)

    @inlineCallbacks
    def remove(
        self, node_id: int, idempotency_key: bytes
    ) -> Generator[Deferred[Any], Any, None]:
        """Remove a member: `Database.remove_member`."""
        yield self.pump.read_barrier()

        def check() -> int:
            if node_id in self.store.members or not idempotency_key:
                # Otherwise an earlier attempt with that key may have removed it.
                self._check_removal(node_id)
            return 0

        check()
        if node_id == self.pump.leader and len(self.voters()) > 1:
            # Otherwise there would be no leader for an election timeout.
            yield self.leadership.transfer(None)
        change = ConfChangeType.REMOVE_NODE
        try:
            yield self.propose(change, node_id, "", idempotency_key, check)
        except OutcomeUnknown:
            if not (node_id == self.identity.node_id and self._told_removed_by):
                raise

    def _check_removal(self, node_id: int) -> None:
        if node_id not in self.store.members:
            raise self._unknown(node_id)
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

    def _unknown(self, node_id: int) -> UnknownMember:
        was = " any more" if node_id in self.store.removed else ""
        return UnknownMember(f"member {node_id} is not in the cluster{was}")

    def reached(self) -> set[int]:
        """The members that this one is connected to, and itself."""
        return {self.identity.node_id, *self.network.connected()}

    def voters(self) -> set[int]:
        """The members whose votes count, including both sets during a change."""
        return voters_of(self.store.conf_state)

    @inlineCallbacks
    def propose(
        self,
        kind: ConfChangeType,
        node_id: int,
        url: str,
        idempotency_key: bytes,
        check: Callable[[], int],
    ) -> Generator[Deferred[Outcome], Outcome, None]:
        """
        Propose a change; fires once it is applied.

        @param check: judges the change by what this member knows now: raises
            `DatabaseError`, or returns the index up to which a learner is known to hold
            the log.
        @raise MembershipRefused: with the reason.
        """
        if not 0 < node_id <= MAX_MEMBER_ID:
            raise MembershipRefused("a member's id is a number from 1 to 2^63 - 1")

        def encode(session: int, sequence: int, time_ms: int) -> bytes:
            match = check()
            is_known = self.capabilities.has(JUDGED_VERSION)
            judged = self._judged(match) if is_known else None
            context = encode_member_change(
                session, sequence, time_ms, node_id, url, idempotency_key, judged
            )
            single = ConfChangeSingle(kind, node_id)
            return encode_conf_change(ConfChangeV2((single,), context=context))

        outcome = yield self.pump.propose_change(encode)
        if outcome.status is OutcomeStatus.REFUSED:
            raise self._refused(outcome, node_id, url)

    def _judged(self, match: int) -> Judged:
        return Judged(tuple(sorted(self.reached())), match)

    def _refused(self, outcome: Outcome, node_id: int, url: str) -> MembershipRefused:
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
        return MembershipRefused(text)

    # Applying changes.

    def apply(self, entry: Entry) -> Settled:
        """Apply a committed membership entry."""
        applied = self.store.apply_conf_change(
            entry.index,
            entry.term,
            decode_conf_change(entry),
            self.pump.raw_node.apply_conf_change,
        )
        state = self.store.conf_state
        log.info(
            "membership at index {index}: voters {voters}, learners {learners}{note}",
            index=entry.index,
            voters=list(state.voters),
            learners=list(state.learners),
            note=_note(applied),
        )
        self.installed()
        return applied.settled

    def installed(self) -> None:
        """The membership may have changed."""
        own = self.identity.node_id
        members, before = self.store.members, self._members or {}
        self._members = members
        voters = {node for node, member in members.items() if not member.learner}
        self.promoted.update(n for n in voters if n in before and before[n].learner)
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
            if warning != self._warned_of:
                self._warned_of = warning
                log.warn("{warning}", warning=warning)

    def _end_moves(self) -> None:
        """
        A member that has left its new URL may have got an old one again, also while
        this member was down.
        """
        former = self.store.former_urls
        for node, move in self.moves.items():
            if (node, move.new) in former:
                self.moves[node] = Move((), move.new)
        former.clear()

    def replaced(self) -> None:
        """
        A snapshot has replaced the store.  It does not tell which URLs the members have
        left meanwhile, so the moves of others end: those record their own.  That of
        this member ends as well once the moves have been recorded.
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
        """The URL at which a member is reached."""
        return moved_url(self.moves, member.id, member.url)

    def applied(self, entries: int, commands: int) -> None:
        if self.store.members is not self._members:  # a member was updated
            self.installed()

    def warnings(self) -> Iterator[str]:
        """Whether this member has to be started again to listen at its URL."""
        listens = self.identity.url
        own = self.store.members.get(self.identity.node_id)
        if own is not None and read_url(self.url_of(own)) != read_url(listens):
            yield (
                f"the peer URL of member {own.id} is now {own.url}, but it listens at"
                f" {listens} until it is started again: restart it"
            )

    # Removal of this member.

    def told_removed(self, by: int) -> None:
        """Another member reports that this node was removed."""
        is_first = not self._told_removed_by
        self._told_removed_by.add(by)
        if is_first:
            # Members that know of the removal send nothing more.  Fail waiting requests
            # while there is time to respond, including the request for this removal.
            self.pump.refuse_waiting(REMOVED)
        self._note_removal()
        self._end_if_removed()

    @property
    def is_leaving(self) -> bool:
        """Whether this node was removed, and runs only to vote."""
        return self._removed_since is not None

    def _note_removal(self) -> None:
        if self._removed_since is None:
            self._removed_since = self.pump.clock.seconds()

    def _end_if_removed(self) -> None:
        """Stop if this node is not a member and the others do not need its vote."""
        if self._removed_since is None:
            return
        own, voters = self.identity.node_id, self.voters()
        voted = own in voters or own in self.store.removed
        told = self._told_removed_by
        waited = self.pump.clock.seconds() - self._removed_since
        others = voters - {own}
        if 2 * len(told & others) > len(others) or (told and not voted):
            self.removed()
            self.pump.halt(REMOVED)
        elif waited >= REMOVED_SECONDS:
            self.removed()

    def ticked(self) -> None:
        self._end_if_removed()


def _note(applied: AppliedChange) -> str:
    if applied.changed:
        return ""
    if applied.outcome.status is not OutcomeStatus.REFUSED:
        return " (already carried out)"
    record = applied.record
    return f" (refused: {explain(applied.outcome, record.member_id, record.url)})"
