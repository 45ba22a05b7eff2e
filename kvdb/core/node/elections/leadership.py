"""
Leadership transfer: on request, when the leader stops, to a member with a higher
priority (`kvdb.core.node.elections.priorities`), and while one of the leader's
conditions speaks against leading (`kvdb.core.health`).  A leader with a full disk, for
example, could still send heartbeats, but accept no write, not even one forwarded by a
member with space.

Rules:

* an unhealthy leader transfers leadership only to a member that is fitter.  It keeps
  leading, for the sake of reads, if no such member reaches a majority of members that
  could vote for it (with a full disk it cannot vote itself, since it could not write
  its vote);
* a leader that is merely slow transfers leadership only while a sync is overdue, and
  only if recent reports show that a majority of the voters is not slow;
* a leader that is behind transfers leadership only if recent reports show that a
  majority of the voters is not behind, and is well ahead of it.  So an entry that takes
  long on all members causes no election;
* a leader that such a majority outruns entry after entry does not wait until it is
  behind, because leases would be lost by then;
* a leader whose disk has hung for a request timeout steps down if a transfer has failed
  and a majority of the voters is fitter;
* fitness comes before priority, and a priority counts only for a voter that reaches a
  majority.  Round trips only break ties, and never start a transfer.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from collections.abc import Set as AbstractSet
from typing import Final

from attrs import define, field
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.common.tasks import detach
from kvdb.core.database import MembershipRefused, NoLeader, Unavailable, UnknownMember
from kvdb.core.health import Fitness, Health, fitness_of
from kvdb.core.node.elections.priorities import Priorities
from kvdb.core.node.health.reports import Reports
from kvdb.core.node.raft_state import RaftControl, RaftObserver
from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.raft.messages import NO_NODE
from kvdb.core.store.membership.member_rules import voters_of
from kvdb.core.store.store import Store

log = Logger(namespace="kvdb.node")

AGAIN_SECONDS: Final = 5.0
"""Seconds between the attempts of an unhealthy leader, such as one with a full disk, to
transfer its leadership."""

REPORT_DELAY: Final = 0.5
"""The share of an election timeout that a slow leader allows for the other members to
notice that they are slow too, and for their reports to arrive."""

ROUND_TRIP_STEP_SECONDS: Final = 0.005
"""The precision with which the round trips to possible successors are compared, so that
the jitter within one site decides nothing."""

HEARD_SECONDS: Final = 1.5
"""The age of a member's last report beyond which it gets no transfer for its priority.
Writes wait during a transfer, and one to a frozen member takes an election timeout."""


def _not_taken_over(_: object, seconds: float) -> Failure:
    return Failure(Unavailable(f"no member took over within {seconds:g} s"))


def _log_failed_transfer(failure: Failure) -> None:
    log.info(
        "leadership was not transferred: {reason}", reason=failure.getErrorMessage()
    )


@define(slots=True, eq=False)
class Leadership(RaftObserver):
    """
    Transfers leadership on request, before a stop, away from an unhealthy leader, and
    to a member with a higher priority.

    @ivar connected: returns the ids of the members that this one is connected to.
    @ivar round_trip: returns the round-trip time to a member in seconds, if known.
    """

    clock: IReactorTime
    settings: NodeSettings
    store: Store
    raft: RaftControl
    health: Health
    disk: DiskHealth
    reports: Reports
    connected: Callable[[], Collection[int]]
    priorities: Priorities
    round_trip: Callable[[int], float | None]
    # Each with the time at which it began.
    _transfers: list[tuple[float, int, Deferred[int]]] = field(factory=list)
    _retry_at: float = 0.0
    _unfit_since: float | None = None

    def transfer(self, to: int | None) -> Deferred[int]:
        """
        Transfer leadership to the member `to`, or to the best voter if `to` is None.
        The result fires with the new leader's id, or fails after an election timeout.
        If the election is under way by then, or disks are slow, it fails only after the
        request timeout.
        """
        try:
            to = self._target(to)
        except (MembershipRefused, Unavailable) as error:
            return fail(error)
        if to == self.raft.leader:
            return succeed(to)
        changed: Deferred[int] = Deferred()
        self._transfers.append((self.clock.seconds(), to, changed))
        self.raft.transfer_leadership(to)
        return changed

    def transfer_on_request(self, to: int | None) -> Deferred[int]:
        """Like `transfer`, but priorities do not undo it for `HOLD_SECONDS`."""

        def hold(leader: int) -> int:
            self.priorities.note_choice()
            return leader

        return self.transfer(to).addCallback(hold)

    def _target(self, to: int | None) -> int:
        if to is None:
            to = self.successor()
        elif to not in self.store.members:
            raise UnknownMember(f"member {to} is not in the cluster")
        elif to not in self._voters():
            raise MembershipRefused(
                f"member {to} is a learner, and cannot lead",
                "Promote it first (kvdbctl member promote)."
                if self.store.members[to].replica
                else "It is made a voter once it has caught up.",
            )
        if self.raft.leader == NO_NODE:
            raise NoLeader("no leader is known", "Retry.")
        return to

    def _voters(self) -> set[int]:
        return voters_of(self.store.conf_state)

    def successor(self, among: AbstractSet[int] | None = None) -> int:
        """
        The id of the voter, other than the leader, that should take over leadership: of
        the fittest, the one with the highest priority that counts, then the most
        current one, and then the nearest.

        @param among: if given, only these members are considered.
        @raise Unavailable: there is no such voter.
        """
        others = sorted(self._voters() - {self.raft.leader})
        if among is not None:
            others = [node for node in others if node in among]
        if not others:
            raise Unavailable("there is no other voter to transfer leadership to")
        connected = self.connected()
        reached = {*connected, self.raft.node_id}
        fitness = {n: self.reports.fitness(n) for n in others if n in reached}
        best = max(fitness.values(), default=None)
        others = [n for n in fitness if fitness[n] is best] or others
        if not self.raft.leading:
            own = self.raft.node_id
            return max(
                others, key=lambda n: (self._priority(n), n == own, n in connected, -n)
            )
        progress = self.raft.status().progress
        return max(
            others,
            key=lambda node: (
                node in connected,
                self._priority(node),
                progress[node].match,
                self._can_win(node),
                # The election happens anyway, so a tie need not respect a waiting time.
                self.priorities.configured(node),
                -self._distance(node),
                -node,
            ),
        )

    def _priority(self, node: int) -> int:
        """The priority of the member `node` if it counts now, and otherwise 0."""
        earned = self.priorities.earned(node)
        return earned if earned and self._can_win(node) else 0

    def _distance(self, node: int) -> float:
        seconds = self.round_trip(node)
        return math.inf if seconds is None else seconds // ROUND_TRIP_STEP_SECONDS

    def _can_win(self, node: int) -> bool:
        """Whether no report speaks against `node` getting the votes of a majority."""
        if self.reports.latest(node) is None:
            return True
        voters = self._voters()
        able = [
            voter
            for voter in voters & self._reached(node)
            if self.reports.latest(voter) is None or self._could_vote(voter)
        ]
        return len(able) > len(voters) // 2

    def before_stop(self) -> Deferred[None]:
        """
        Transfer leadership if this member leads and another member can.  The result
        fires when the transfer is done or has failed, within an election timeout.
        """
        if not self.raft.leading or not self.raft.running:
            return succeed(None)
        done = self.transfer(None).addTimeout(
            self.settings.election_timeout, self.clock, _not_taken_over
        )
        return done.addCallbacks(lambda _: None, _log_failed_transfer)

    def leader_changed(self) -> None:
        leader = self.raft.leader
        if leader == NO_NODE:
            return
        self.priorities.leader_changed()
        awaited, self._transfers = self._transfers, []
        for began, to, changed in awaited:
            if changed.called:
                continue  # its caller has stopped waiting
            if leader == to:
                changed.callback(leader)
            else:
                self._transfers.append((began, to, changed))

    def _patience(self, to: int) -> float:
        """The seconds after which a transfer to the member `to` counts as failed."""
        settings = self.settings
        # An election needs two syncs in a row.
        if (
            self.raft.leader == NO_NODE
            or self.disk.is_slow
            or self.reports.fitness(to) is Fitness.SLOW
        ):
            return max(settings.election_timeout, settings.request_timeout)
        return settings.election_timeout

    def ticked(self) -> None:
        now = self.clock.seconds()
        awaited, self._transfers = self._transfers, []
        for began, to, changed in awaited:
            if changed.called:
                continue  # its caller has stopped waiting
            if began + self._patience(to) > now:
                self._transfers.append((began, to, changed))
            else:
                changed.errback(
                    Unavailable(f"member {to} did not take over in time", "Retry.")
                )
        self.reports.leads.ticked()
        self.priorities.ticked()
        self._yield_if_unfit(now)
        if self.raft.leading and (preferred := self.priorities.preferred()):
            self._yield_to_priority(preferred)

    def _yield_to_priority(self, preferred: AbstractSet[int]) -> None:
        """Transfer leadership to the best of `preferred` that can take over at once."""
        if self._transfers or self.raft.core.transferee != NO_NODE:
            return
        progress = self.raft.status().progress
        ready = {
            node
            for node in preferred & self._voters()
            if node in progress
            and progress[node].replicates
            and (found := self.reports.latest(node)) is not None
            and found[0] <= HEARD_SECONDS
            and self._can_win(node)
        }
        if not ready:
            return
        to = self.successor(ready)
        log.info(
            "transferring leadership to member {to}, which has a higher priority", to=to
        )

        def failed(failure: Failure) -> None:
            _log_failed_transfer(failure)
            self.priorities.set_back(to)

        detach(self.transfer(to).addErrback(failed))

    def _yield_if_unfit(self, now: float) -> None:
        if not self.raft.leading or self._own_fitness() is Fitness.FIT:
            self._retry_at, self._unfit_since = 0.0, None
            return
        if self._unfit_since is None:
            self._unfit_since = now
        if now >= self._retry_at and (
            fitter := self._fitter_members(now - self._unfit_since)
        ):
            has_failed, self._retry_at = self._retry_at > 0, now + AGAIN_SECONDS
            if has_failed and self._is_better_without_leader(fitter):
                log.warn("stepping down, because the disk hangs and a transfer failed")
                self.raft.step_down()
            else:
                self._transfer_to(self.successor(fitter))

    def _own_fitness(self) -> Fitness:
        """How good a leader this member is, by its conditions and its peers' leads."""
        own, voters = fitness_of(self.health.conditions), self._voters()
        faster = sum(map(self.reports.leads.is_steadily_faster, voters))
        return min(own, Fitness.BEHIND) if faster > len(voters) // 2 else own

    def _is_better_without_leader(self, fitter: AbstractSet[int]) -> bool:
        """
        Whether this leader's disk hangs, and the members `fitter` can elect another
        leader by themselves.  A transfer to a slow disk may never succeed under steady
        writes, because the successor must have synced the whole log in time.
        """
        disk = self.disk
        return (
            disk.is_hung
            and disk.stalled_for >= self.settings.request_timeout
            and len(fitter) > len(self._voters()) // 2
        )

    def _fitter_members(self, unfit_seconds: float) -> set[int]:
        """
        The voters that would lead better than this unhealthy leader, and that reach
        enough voters to win the election.

        @param unfit_seconds: how long this member has been unhealthy as the leader.
        """
        own = self._own_fitness()
        if own is Fitness.SLOW and not self.disk.stalled_for:
            return set()  # the slowness may be over
        voters = self._voters()
        reached = {self.raft.node_id, *self.reports.connected()}
        able = voters & {n for n in reached if self._could_vote(n)}
        fitter = {
            node
            for node in able - {self.raft.node_id}
            if self.reports.fitness(node) > own
            and len(able & self._reached(node)) > len(voters) // 2
        }
        if own is Fitness.BEHIND:
            # Without a majority that keeps up, the load is the cause, and the next
            # leader would fall behind too.
            leads = self.reports.leads
            faster = {
                n for n in fitter if leads.is_faster(n) or leads.is_steadily_faster(n)
            }
            return faster if len(faster) > len(voters) // 2 else set()
        if own is not Fitness.SLOW:
            return fitter
        # Disks often become slow together, and an older report would not show that yet.
        oldest = unfit_seconds - REPORT_DELAY * self.settings.election_timeout
        ages = {n: found[0] for n in fitter if (found := self.reports.latest(n))}
        fast = {node for node, age in ages.items() if age <= oldest}
        # Without a majority of fast disks, commits are as slow under any leader, and
        # the election would only add its own syncs to the requests in flight.
        return fast if len(fast) > len(voters) // 2 else set()

    def _transfer_to(self, to: int) -> None:
        log.warn(
            "transferring leadership to member {to}, because this member is unfit to"
            " lead: {state}",
            state=", ".join(self.health.names()) or "it applies entries too slowly",
            to=to,
        )
        detach(self.transfer(to).addErrback(_log_failed_transfer))

    def _could_vote(self, node: int) -> bool:
        found = self.reports.latest(node)
        return found is not None and found[1].takes_writes and not found[1].is_full

    def _reached(self, node: int) -> set[int]:
        """The ids of `node` and of the members that it reports being connected to."""
        found = self.reports.latest(node)
        return {node} if found is None else {node, *found[1].links}
