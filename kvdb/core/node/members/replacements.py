"""
The cluster's side of `--rejoin`: replaces a member that has lost its data.

Any member tells a process what its data directory is worth
(`kvdb.core.node.members.rulings`).  The leader does what an operator would: it removes
the member, and adds a learner with a new id at the same peer URL.  That learner is
promoted as usual, so no member ever votes with a forgotten past.

Rules:

* The leader replaces a member only if it has the option too, all members know the
  removal's record, no other replacement is unfinished, the member has not been replaced
  too often, and its current peer URL is recorded.
* A majority of the voters must sustain the cluster without that member.  Each of them
  has to apply an entry that was written after the request, because an idle disk that
  hangs looks healthy.  All this is checked again as the removal enters the log.
* It first dials the member's recorded URL, and must meet the process that asks.  So
  silence never counts as loss, and a copy elsewhere never displaces a live member.
* Every leader finishes a replacement that was begun, with or without the option.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from attrs import define, field
from twisted.internet.defer import Deferred

from kvdb.common.escaping import shell_word
from kvdb.common.manual import manual_page
from kvdb.common.recorded_times import exact_utc
from kvdb.common.tasks import detach
from kvdb.core.database import DatabaseError, MembershipRefused, OutcomeUnknown
from kvdb.core.health import Ability, Condition, Health, allow, from_bits
from kvdb.core.node.health.reports import Reports
from kvdb.core.node.members.admission import Admission
from kvdb.core.node.members.capabilities import NOT_UPGRADED
from kvdb.core.node.members.membership import Membership
from kvdb.core.node.members.refused_members import RefusedMembers
from kvdb.core.node.members.rulings import CONFLICT, Case, Facts, case_of
from kvdb.core.node.raft_state import RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.timestamps import time_ms_of
from kvdb.core.peer.handshake import MemberIdentity
from kvdb.core.peer.rejoining import WAYS_OUT, RejoinRequest, Ruling, Verdict
from kvdb.core.raft.messages import NO_NODE, ConfChangeType
from kvdb.core.store.commands import Member, RegisterInstance
from kvdb.core.store.membership.member_rules import can_commit
from kvdb.core.store.membership.peer_urls import is_same_place
from kvdb.core.store.membership.replacements import replacement_of, unfinished
from kvdb.core.store.releases import MIN_VERSION
from kvdb.core.wal.starts import NO_INSTANCE

MAX_REPLACEMENTS: Final = 3
"""
The most replacements in a row at one peer URL, each within a day of the one before.
"""

SUCCESSOR_SECONDS: Final = 60.0
"""
The seconds after a member's removal from which its absent successor is an alarm.
"""

_IN_PROGRESS: Final = "the leader is replacing it"
_AWAITS_UPGRADE: Final = f"--rejoin is {NOT_UPGRADED}"


@define(slots=True, eq=False)
class Replacements:
    """
    Responds to the requests of processes with `--rejoin`, and as the leader, removes
    the members that have lost their data.

    @ivar who_asks: dials a peer URL, and returns the request of the process there, or
        the reason why there is none.
    @ivar removed: called with a member whose removal this leader has proposed, and with
        whether the removal is known to have been applied.
    @ivar is_abandoned: returns whether an operator has named a member with `--lost`.
    @ivar _probes: by the id of a member that asks to be replaced, the request's ticket,
        the term, and an index that this leader has written since that request came.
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
    removed: Callable[[Member, bool], None]
    is_abandoned: Callable[[MemberIdentity], bool]
    _is_replacing: bool = False
    _probes: dict[int, tuple[int, int, int]] = field(factory=dict)
    _failure: tuple[int, str] = (0, "")
    _members_over_bound: set[int] = field(factory=set)

    def respond(self, request: RejoinRequest) -> Verdict:
        """Rule on `request`, and begin the replacement that it asks for if allowed."""
        store, process = self.membership.store, request.identity
        member = self._member_at(process.url)
        case, text = self._case_of(request, member), ""
        if case.ruling is Ruling.LOST:
            text = _IN_PROGRESS if member is None else self._consider(request, member)
        elif case is CONFLICT and self._is_members_directory(process):
            self.refused_members.note_conflict(process.node_id)
        leader = None if self.raft.leading else store.members.get(self.raft.leader)
        return Verdict(
            case.ruling,
            text,
            is_from_leader=self.raft.leading,
            leader_url="" if leader is None else self.membership.url_of(leader),
            has_no_data=store.has_no_data(self.raft.core.log.last_index()),
        )

    def _member_at(self, url: str) -> Member | None:
        for member in self.membership.store.members.values():
            if is_same_place(self.membership.url_of(member), url):
                return member
        return None

    def _is_members_directory(self, process: MemberIdentity) -> bool:
        return (
            process.node_id in self.membership.store.members
            and self.admission.known_instance(process.node_id) == process.instance_id
        )

    def _case_of(self, request: RejoinRequest, member: Member | None) -> Case:
        """
        Find the case of a data directory, given the `member` at its process's URL.
        """
        store, raft, process = self.membership.store, self.raft, request.identity
        return case_of(
            Facts(
                request=request,
                cluster_id=store.cluster_id,
                has_own_data=raft.running
                and bool(store.members)
                and Condition.REFUSED not in self.health.conditions
                and not store.has_no_data(raft.core.log.last_index()),
                is_current=raft.leading and store.applied_term == raft.term,
                is_abandoned=self.is_abandoned(process),
                knows_removal=process.node_id in store.removed,
                is_recognized=self._is_members_directory(process)
                and not self.admission.is_older_copy(process),
                member=member,
                known_instance=self.admission.known_instance(member.id)
                if member
                else NO_INSTANCE,
                replacements=[
                    one
                    for one in store.replacements.values()
                    if is_same_place(one.url, process.url)
                ],
            )
        )

    def _consider(self, request: RejoinRequest, member: Member) -> str:
        """Replace the lost `member` if that is allowed; return what it waits for."""
        why = self._obstacle(member)
        if why is not None:
            self._probes.pop(member.id, None)  # it would say nothing after a long wait
        if why is None and not self.raft.leading:
            leader = self.raft.leader
            why = f"the leader, member {leader}, decides, and its status says more"
        elif why is None:
            if request.ticket:
                detach(Deferred.fromCoroutine(self._replace(member, request)))
            ticket, failure = self._failure
            why = failure if ticket and ticket == request.ticket else _IN_PROGRESS
        if self._is_over_bound(member):
            self._members_over_bound.add(member.id)
        self.refused_members.note(member.id, f"has lost its data, and waits: {why}")
        return why

    def _obstacle(self, member: Member, applied: int = 0) -> str | None:
        """
        Why `member` must not be replaced now, as far as this member knows.

        @param applied: the index that a voter must have applied in order to count.
        """
        store = self.membership.store
        voters = self.membership.voters()
        others = {n for n in voters - {member.id} if self._sustains(n, applied)}
        if not can_commit(voters, others):
            if applied and not self._obstacle(member):
                return "the leader waits for the other voters to apply a new entry"
            return (
                f"{len(others)} of {len(voters)} voters are known to have intact data"
                f" and to accept writes, which is no majority.  {WAYS_OUT}"
            )
        if self.raft.leader == NO_NODE:
            return "there is no leader"
        if self.raft.leading and not self.settings.rejoin:
            return f"the leader, member {self.raft.node_id}, runs without --rejoin"
        if store.known_version < MIN_VERSION:
            return _AWAITS_UPGRADE
        if self.membership.url_of(member) != member.url:
            # The successor would get the URL from before `kvdbctl readdress`.
            return "the cluster has not recorded its new peer URL yet"
        if self._is_over_bound(member):
            return f"it was replaced {MAX_REPLACEMENTS} times in a row already"
        for one in unfinished(store.replacements, store.members).values():
            if one.successor != member.id:
                return (
                    f"the member at {one.url} is being replaced first.  If it does not"
                    " come back, remove it (kvdbctl member remove)"
                )
        return None

    def _sustains(self, node: int, applied: int = 0) -> bool:
        """
        Whether the member `node` is connected, and has just reported that it sustains
        the cluster and has applied the index `applied`.
        """
        found = self.reports.latest(node)
        return (
            found is not None
            and node in self.membership.reached()
            and allow(from_bits(found[1].conditions), Ability.SUSTAIN)
            and found[1].applied_index >= applied
        )

    def _is_over_bound(self, member: Member) -> bool:
        earlier = self.membership.store.replacements
        return replacement_of(member, self._now_ms(), earlier).count > MAX_REPLACEMENTS

    def _now_ms(self) -> int:
        return time_ms_of(self.time_of_day())

    async def _replace(self, member: Member, request: RejoinRequest) -> None:
        """Remove `member` if the process at its recorded URL has made `request`."""
        if self._is_replacing:
            return  # the process asks again
        self._is_replacing = True
        try:
            await self._meet(member, request)
            applied = await self._probe_voters(member, request)
            await self.membership.propose(
                ConfChangeType.REMOVE_NODE,
                member.id,
                "",
                b"",
                partial(self._check, member, request, applied),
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

    async def _probe_voters(self, member: Member, request: RejoinRequest) -> int:
        """
        Return an index that this leader has written since `request` first came.  Later
        repetitions of the request get the same one, so that slow voters can reach it.
        """
        occasion = request.ticket, self.raft.term
        probe = self._probes.get(member.id)
        if probe is None or probe[:2] != occasion:
            own = self.admission.identity
            # Recording this member's own directory again changes nothing.
            command = RegisterInstance(own.node_id, own.instance_id)
            try:
                await self.membership.requests.write(command)
            except OutcomeUnknown as error:
                raise MembershipRefused(str(error)) from None  # nobody was removed
            store = self.membership.store
            probe = *occasion, store.applied_index
            probes = self._probes | {member.id: probe}
            self._probes = {n: probes[n] for n in store.members if n in probes}
        return probe[2]

    async def _meet(self, member: Member, request: RejoinRequest) -> None:
        url = self.membership.url_of(member)
        found = await self.who_asks(url)
        if found != request:
            why = found if isinstance(found, str) else "another process responds"
            raise MembershipRefused(
                f"the leader does not find the process that asks at {url} ({why})"
            )

    def _check(self, member: Member, request: RejoinRequest, applied: int) -> int:
        """Raise `MembershipRefused` unless this leader may remove `member` now."""
        current = self._member_at(request.identity.url)
        if (
            not self.raft.leading
            or current is None
            or current.id != member.id
            or self._case_of(request, current).ruling is not Ruling.LOST
        ):
            raise MembershipRefused(_IN_PROGRESS)
        if why := self._obstacle(current, applied):
            raise MembershipRefused(why)
        return 0

    def alarms(self) -> Iterator[str]:
        """
        Yield an alarm for each successor that does not arrive, and for each member that
        has lost its data too often.
        """
        store = self.membership.store
        members = store.members
        for node, one in unfinished(store.replacements, members).items():
            is_due = self._now_ms() - one.time_ms > 1000 * SUCCESSOR_SECONDS
            if is_due and one.successor not in self.membership.reached():
                yield (
                    f"member {node} at {one.url} was removed for a loss of its data at"
                    f" {exact_utc(one.time_ms)}, and its successor is absent: start"
                    " it and read its log, or remove it (kvdbctl member remove"
                    f" {shell_word(one.url)})"
                )
        self._members_over_bound &= members.keys()
        for node in sorted(self._members_over_bound):
            if not self._sustains(node):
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
                    f" {manual_page('guides/troubleshooting.md')}"
                )
