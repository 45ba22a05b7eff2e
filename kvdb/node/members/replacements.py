"""
The cluster's side of `--rejoin`: replaces a member that has lost its data.

Any member tells a process what its data directory is worth (`kvdb.peer.rejoining`).
The leader does what an operator would: it removes the member, and adds a learner with a
new id at the same peer URL.  That learner is promoted as usual, so no member ever votes
with a forgotten past.

Rules:

* The leader replaces a member only if it has the option too, all members know the
  removal's record, a majority of the voters is undamaged without that member, no other
  replacement is unfinished, the member has not been replaced too often, and its current
  peer URL is recorded.  It checks this again as the removal enters its log.
* It first dials the member's recorded URL, and must meet the process that asks.  So
  silence never counts as loss, and a copy elsewhere never displaces a live member.
* A process is told to give up data only if the cluster has recorded each instance id in
  its directory for that URL.
* Every leader finishes a replacement that was begun, with or without the option.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvdb.common.manual import manual_page
from kvdb.common.recorded_times import exact_utc
from kvdb.database import DatabaseError, MembershipRefused, OutcomeUnknown
from kvdb.health import Condition, Health, from_bits
from kvdb.node.health.reports import Reports
from kvdb.node.members.admission import Admission
from kvdb.node.members.capabilities import NOT_UPGRADED
from kvdb.node.members.membership import Membership
from kvdb.node.members.refused_members import RefusedMembers
from kvdb.node.raft_state import RaftState
from kvdb.node.settings import NodeSettings
from kvdb.node.timestamps import time_ms_of
from kvdb.peer.rejoining import WAYS_OUT, RejoinRequest, Ruling, Verdict
from kvdb.raft.messages import NO_NODE, ConfChangeType
from kvdb.store.commands import Member
from kvdb.store.membership.member_rules import can_commit
from kvdb.store.membership.peer_urls import is_same_place
from kvdb.store.membership.replacements import replacement_of
from kvdb.store.releases import REJOIN_VERSION
from kvdb.wal.starts import NO_INSTANCE

log = Logger(namespace="kvdb.node")

MAX_REPLACEMENTS: Final = 3
"""
The most replacements in a row at one peer URL, each within a day of the one before.
"""

_DAMAGES: Final = frozenset(
    {Condition.STORE_DAMAGED, Condition.DATA_GONE, Condition.REFUSED, Condition.HALTED}
)
"""The health conditions with which a voter's data does not count as intact."""

_IN_PROGRESS: Final = "the leader is replacing it"
_AWAITS_UPGRADE: Final = f"--rejoin is {NOT_UPGRADED}"


@define(slots=True, eq=False)
class Replacements:
    """
    Responds to the requests of processes with `--rejoin`, and as the leader, removes
    the members that have lost their data.

    @ivar who_asks: dials a peer URL, and returns the request of the process there, or
        the reason why there is none.
    @ivar note_version: called with a member's id and a peer protocol version that its
        process speaks.
    @ivar removed: called with a member whose removal this leader has proposed, and with
        whether the removal is known to have been applied.
    @ivar _failure: the ticket of the last request that failed here, and the reason.
    @ivar _members_over_bound: the members that have asked for one replacement too many.
    """

    time_of_day: Callable[[], float]
    settings: NodeSettings
    raft: RaftState
    health: Health
    membership: Membership
    admission: Admission
    reports: Reports
    refused_members: RefusedMembers
    who_asks: Callable[[str], Deferred[RejoinRequest | str]]
    note_version: Callable[[int, int], None]
    removed: Callable[[Member, bool], None]
    _is_replacing: bool = False
    _failure: tuple[int, str] = (0, "")
    _members_over_bound: set[int] = field(factory=set)

    def respond(self, request: RejoinRequest) -> Verdict:
        """Rule on `request`, and begin the replacement that it asks for if allowed."""
        store = self.membership.store
        member = self._member_at(request.identity.url)
        ruling, text = self._rule(request, member), ""
        if ruling is Ruling.LOST:
            text = _IN_PROGRESS if member is None else self._consider(request, member)
        leader = None if self.raft.leading else store.members.get(self.raft.leader)
        leader_url = "" if leader is None else self.membership.url_of(leader)
        return Verdict(ruling, text, self.raft.leading, leader_url)

    def _member_at(self, url: str) -> Member | None:
        for member in self.membership.store.members.values():
            if is_same_place(self.membership.url_of(member), url):
                return member
        return None

    def _rule(self, request: RejoinRequest, member: Member | None) -> Ruling:
        """Rule on a data directory, given the `member` at the URL of its process."""
        store = self.membership.store
        own = request.identity
        has_lost_own_data = Condition.REFUSED in self.health.conditions
        if not (self.raft.running and store.members) or has_lost_own_data:
            return Ruling.UNKNOWN
        if store.has_no_data(self.raft.core.log.last_index()):
            return Ruling.UNKNOWN  # this may be a founder whose own disk was emptied
        is_ours = own.cluster_id == store.cluster_id
        if request.is_removed and not (is_ours and own.node_id in store.removed):
            # Any other ruling would keep the process down for good, and this member
            # does not know why it was removed.
            return Ruling.UNKNOWN
        if (
            own.node_id in store.members
            and self.admission.known_instance(own.node_id) == own.instance_id
            and not self.admission.is_older_copy(own)
            and not (request.has_data and request.ticket)
        ):
            return Ruling.AS_USUAL
        earlier = [
            one
            for one in store.replacements.values()
            if is_same_place(one.url, own.url)
        ]
        recorded = {one.instance_id for one in (*earlier, member) if one is not None}
        is_recorded = request.instance_ids and request.instance_ids <= recorded
        if request.has_data and not is_recorded:
            # This ends a process that asks to be replaced, so it must not come from a
            # member that may only lack the record yet.
            is_current = self.raft.leading and store.applied_term == self.raft.term
            if request.ticket and not (is_current or request.is_removed):
                return Ruling.UNKNOWN
            return Ruling.AS_USUAL
        if member is None:
            is_awaited = any(not one.successor for one in earlier)
            return Ruling.LOST if is_awaited else Ruling.AS_USUAL
        known = self.admission.known_instance(member.id)
        if not member.learner:
            # A founder that nobody has met may simply be late.
            return Ruling.AS_USUAL if known == NO_INSTANCE else Ruling.LOST
        if known == NO_INSTANCE and is_ours and own.node_id == member.id:
            # It has just joined, and another member may hold it to that directory.
            return Ruling.AS_USUAL
        was_learning_its_id = known == own.instance_id and not (
            own.node_id or request.has_data
        )
        is_vacant = known == NO_INSTANCE or was_learning_its_id
        return Ruling.JOIN if is_vacant else Ruling.LOST

    def _consider(self, request: RejoinRequest, member: Member) -> str:
        """Replace the lost `member` if that is allowed; return what it waits for."""
        why = self._obstacle(member)
        if why is None and not self.raft.leading:
            leader = self.raft.leader
            why = f"the leader, member {leader}, decides, and its status says more"
        elif why is None:
            if request.ticket:
                Deferred.fromCoroutine(self._replace(member, request))
            ticket, failure = self._failure
            why = failure if ticket and ticket == request.ticket else _IN_PROGRESS
        elif why == _AWAITS_UPGRADE and self.raft.leading and request.ticket:
            Deferred.fromCoroutine(self._count_as_upgraded(member, request))
        if self._is_over_bound(member):
            self._members_over_bound.add(member.id)
        self.refused_members.note(member.id, f"has lost its data, and waits: {why}")
        return why

    def _obstacle(self, member: Member) -> str | None:
        """Why `member` must not be replaced now, as far as this member knows."""
        store = self.membership.store
        voters = self.membership.voters()
        others = {node for node in voters - {member.id} if self._is_undamaged(node)}
        if not can_commit(voters, others):
            return (
                f"intact data is known on {len(others)} of {len(voters)} voters, which"
                f" is no majority.  {WAYS_OUT}"
            )
        if self.raft.leader == NO_NODE:
            return "there is no leader"
        if self.raft.leading and not self.settings.rejoin:
            return f"the leader, member {self.raft.node_id}, runs without --rejoin"
        if store.known_version < REJOIN_VERSION:
            return _AWAITS_UPGRADE
        if self.membership.url_of(member) != member.url:
            # The successor would get the URL from before `kvdbctl readdress`.
            return "the cluster has not recorded its new peer URL yet"
        if self._is_over_bound(member):
            return f"it was replaced {MAX_REPLACEMENTS} times in a row already"
        for one in store.replacements.values():
            if one.successor != member.id and not self._has_settled(one.successor):
                return (
                    f"the member at {one.url} is being replaced first.  If it does not"
                    " come back, remove it (kvdbctl member remove)"
                )
        return None

    def _is_undamaged(self, node: int) -> bool:
        """Whether the member `node` is connected, and has just reported intact data."""
        found = self.reports.latest(node)
        return (
            found is not None
            and node in self.membership.reached()
            and _DAMAGES.isdisjoint(from_bits(found[1].conditions))
        )

    def _is_over_bound(self, member: Member) -> bool:
        earlier = self.membership.store.replacements
        return replacement_of(member, self._now_ms(), earlier).count > MAX_REPLACEMENTS

    def _has_settled(self, successor: int) -> bool:
        """Whether a replacement with the id `successor`, or 0 for none yet, is over."""
        member = self.membership.store.members.get(successor)
        if member is None:
            return successor != NO_NODE
        return (
            member.instance_id != NO_INSTANCE if member.replica else not member.learner
        )

    def _now_ms(self) -> int:
        return time_ms_of(self.time_of_day())

    async def _replace(self, member: Member, request: RejoinRequest) -> None:
        """Remove `member` if the process at its recorded URL has made `request`."""
        if self._is_replacing:
            return  # the process asks again
        self._is_replacing = True
        try:
            await self._meet(member, request)
            await self.membership.propose(
                ConfChangeType.REMOVE_NODE,
                member.id,
                "",
                b"",
                partial(self._check, member, request),
                replaces=True,
            )
        except OutcomeUnknown:
            self.removed(member, False)
        except DatabaseError as error:
            self._failure = request.ticket, str(error)
        else:
            self.removed(member, True)
        finally:
            self._is_replacing = False

    async def _count_as_upgraded(self, member: Member, request: RejoinRequest) -> None:
        """
        Count `member` as upgraded to a release with `--rejoin`, if the process at its
        recorded URL has made `request`.

        The leader otherwise learns a member's release from a handshake, which a process
        refuses while it waits to be replaced.  The upgrade would never be recorded, and
        no member is replaced before that.
        """
        if self._is_replacing:
            return  # the process asks again
        self._is_replacing = True
        try:
            with suppress(MembershipRefused):
                await self._meet(member, request)
                self.note_version(member.id, REJOIN_VERSION)
        finally:
            self._is_replacing = False

    async def _meet(self, member: Member, request: RejoinRequest) -> None:
        url = self.membership.url_of(member)
        found = await self.who_asks(url)
        if found != request:
            why = found if isinstance(found, str) else "another process responds"
            raise MembershipRefused(
                f"the leader does not find the process that asks at {url} ({why})"
            )

    def _check(self, member: Member, request: RejoinRequest) -> int:
        """Raise `MembershipRefused` unless this leader may remove `member` now."""
        current = self._member_at(request.identity.url)
        if (
            not self.raft.leading
            or current is None
            or current.id != member.id
            or self._rule(request, current) is not Ruling.LOST
        ):
            raise MembershipRefused(_IN_PROGRESS)
        if why := self._obstacle(current):
            raise MembershipRefused(why)
        return 0

    def alarms(self) -> Iterator[str]:
        """Yield an alarm for each member that has lost its data too often."""
        members = self.membership.store.members
        self._members_over_bound &= members.keys()
        for node in sorted(self._members_over_bound):
            if not self._is_undamaged(node):
                yield (
                    f"member {node} at {members[node].url} has lost its data again"
                    f" after {MAX_REPLACEMENTS} replacements in a row, and waits"
                    " until a day after the last one: check its disk, then run kvdbctl"
                    f" member replace {node}"
                )

    def warnings(self) -> Iterator[str]:
        """Yield a warning for each member that was replaced within the last day."""
        now_ms = self._now_ms()
        for node, one in self.membership.store.replacements.items():
            if one.is_recent(now_ms):
                successor = f" by member {one.successor}" if one.successor else ""
                yield (
                    f"member {node} at {one.url} had lost its data, and was replaced"
                    f"{successor} at {exact_utc(one.time_ms)}: check its disk, and see"
                    f" {manual_page('reference/options.md', 'Rejoin')}"
                )
