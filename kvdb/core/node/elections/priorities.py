"""
Decides when a member's `--leader-priority` counts, and when a leader keeps its place in
spite of it.  `kvdb.core.node.elections.leadership` makes the transfers.

A priority counts once its member has been fit and caught up for a waiting time.  Each
*setback* of the member doubles that time: it disconnects or falls silent, reports being
unfit, fails to take over, or loses leadership to a member with a lower priority.  So a
member that is unfit only while it leads is tried ever more rarely.

To Raft, a transfer that an operator requests looks like any other.  So the member that
served the request names the new term in its reports, and the leader of that term
ignores priorities for a while.

Rules:

* every member follows the setbacks of all others, whether or not it leads, so a waiting
  time survives the change of leader that the setback causes;
* only transfers depend on priorities.  Elections and votes never do, so a priority
  keeps no member from leading;
* a leader does not yield while it extends leases after an outage, because a member that
  has started since knows nothing of the outage, and would end them;
* without priorities, this module keeps no state and adds nothing to the reports.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvdb.core.node.health.reports import Reports
from kvdb.core.node.leases.working_time import WorkingTime
from kvdb.core.node.raft_state import RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.peer.report import MemberReport
from kvdb.core.raft.messages import NO_NODE
from kvdb.core.store.store import Store

log = Logger(namespace="kvdb.node")

WAIT_SECONDS: Final = 5.0
"""The seconds for which a member without setbacks must be fit and caught up before its
priority counts.  A new leader also leads for this long before it yields to a priority,
so that it hears first whether an operator has chosen it."""

MAX_SETBACKS: Final = 6
"""The most setbacks of a member that count, each of which doubles its waiting time."""

MAX_WAIT_SECONDS: Final = WAIT_SECONDS * (1 << MAX_SETBACKS)
"""The longest time for which a member must be fit before its priority counts."""

FORGIVE_SECONDS: Final = 600.0
"""One setback of a member is forgotten for each period of this many seconds in which it
stays connected and fit."""

SAME_SETBACK_SECONDS: Final = 2.0
"""The seconds after a setback in which a member's reports do not show a recovery.  A
leader that stops first hands over and then disconnects, which is one setback."""

HOLD_SECONDS: Final = 300.0
"""The seconds for which a leader that an operator has chosen ignores priorities, and
the most for which a leader does so after an outage."""

ANNOUNCE_SECONDS: Final = 3.0
"""The seconds for which the member that served an operator's transfer says so in its
reports, from which the new leader learns it."""


@define(slots=True)
class _Standing:
    """
    What this member has seen of another member whose priority is above 0.

    @ivar well_since: since when it has been connected and fit, or since a setback was
        last forgiven; None during a setback.
    @ivar current_since: since when it has also been caught up; None if it is not.
    @ivar due_index: this member's applied index when the other's last report arrived.
        The other is caught up if its next report has reached that index.
    """

    priority: int
    due_index: int
    setbacks: int = 0
    setback_at: float = -math.inf
    well_since: float | None = None
    current_since: float | None = None


@define(slots=True, eq=False)
class Priorities:
    """
    Follows the other members' priorities and setbacks through their reports.

    @ivar send_reports: sends this member's report to its peers at once.
    """

    clock: IReactorTime
    settings: NodeSettings
    store: Store
    raft: RaftState
    reports: Reports
    send_reports: Callable[[], None]
    working_time: WorkingTime
    _standings: dict[int, _Standing] = field(factory=dict)
    _leader: int = NO_NODE
    _leader_since: float = 0.0
    # Each is a term, and the time until which it applies.
    _announced: tuple[int, float] = (0, 0.0)
    _held: tuple[int, float] = (0, 0.0)

    def configured(self, node: int) -> int:
        """The last known `--leader-priority` of the member `node`; 0 if unknown."""
        if node == self.raft.node_id:
            return self.settings.leader_priority
        standing = self._standings.get(node)
        return 0 if standing is None else standing.priority

    def earned(self, node: int) -> int:
        """The priority of the member `node` if its waiting time is over, or else 0."""
        if node == self.raft.node_id:
            return self.configured(node)
        standing = self._standings.get(node)
        if standing is None or standing.current_since is None:
            return 0
        waited = self.clock.seconds() - standing.current_since
        return standing.priority if waited >= _wait_seconds(standing) else 0

    def preferred(self) -> set[int]:
        """The ids of the members to which this leader should now yield."""
        if not self._standings:
            return set()
        now = self.clock.seconds()
        term, until = self._held
        if now < self._leader_since + WAIT_SECONDS or (
            term == self.raft.term and now < until
        ):
            return set()
        if self._extends_leases():
            return set()
        own = self.settings.leader_priority
        return {node for node in self._standings if self.earned(node) > own}

    def _extends_leases(self) -> bool:
        """Whether the clients of leases may still be reconnecting after an outage."""
        if not self.store.leases.by_id:
            return False
        until = self.working_time.reconnect_until(HOLD_SECONDS)
        return until is not None and self.working_time.seconds() < until

    def received(self, sender: int, report: MemberReport) -> None:
        """Note the report of the member `sender`, which `reports` already has."""
        if report.chosen_term:
            self._hold(report.chosen_term)
        if not report.leader_priority:
            self._standings.pop(sender, None)
            return
        now, applied = self.clock.seconds(), self.store.applied_index
        standing = self._standings.setdefault(
            sender, _Standing(report.leader_priority, applied)
        )
        standing.priority = report.leader_priority
        is_current = report.applied_index >= standing.due_index
        standing.due_index = applied
        if not self._is_well(sender):
            self.set_back(sender)
        elif now >= standing.setback_at + SAME_SETBACK_SECONDS:
            if standing.well_since is None:
                standing.well_since = now
            if not is_current:
                standing.current_since = None
            elif standing.current_since is None:
                standing.current_since = now

    def ticked(self) -> None:
        """Notice members that have gone, and forgive old setbacks."""
        for node, standing in list(self._standings.items()):
            if node not in self.store.members:
                del self._standings[node]
            elif not self._is_well(node):
                self.set_back(node)
            elif standing.setbacks and standing.well_since is not None:
                now = self.clock.seconds()
                if now - standing.well_since >= FORGIVE_SECONDS:
                    standing.setbacks -= 1
                    standing.well_since = now

    def leader_changed(self) -> None:
        """Note that a new leader is known."""
        former, self._leader = self._leader, self.raft.leader
        self._leader_since = self.clock.seconds()
        # No report need show why it lost its place: a leader that its peers outrun
        # hands over without a health condition, and is fit again as a follower.
        if self.configured(former) > self.configured(self._leader):
            self.set_back(former)

    def set_back(self, node: int) -> None:
        """Double the waiting time of the member `node`, once for each recovery."""
        standing = self._standings.get(node)
        if standing is None or standing.well_since is None:
            return
        standing.setbacks = min(standing.setbacks + 1, MAX_SETBACKS)
        standing.setback_at = self.clock.seconds()
        standing.well_since = standing.current_since = None
        log.info(
            "the leader priority of member {node} counts again once it has been fit and"
            " caught up for {seconds:g} s",
            node=node,
            seconds=_wait_seconds(standing),
        )

    def note_choice(self) -> None:
        """Note that an operator has chosen the current leader, through this member."""
        if self._standings or self.settings.leader_priority:
            self._announced = (self.raft.term, self.clock.seconds() + ANNOUNCE_SECONDS)
            self._hold(self.raft.term)
            # The operator's next step may be to stop this member.
            self.send_reports()

    def chosen_term(self) -> int:
        """The term whose leader an operator has just chosen; 0 if there is none."""
        term, until = self._announced
        return term if self.clock.seconds() < until else 0

    def _hold(self, term: int) -> None:
        if term != self.raft.term or not self.raft.leading:
            return
        if term != self._held[0]:
            log.info(
                "this member leads on request, and ignores leader priorities for"
                " {seconds:g} s",
                seconds=HOLD_SECONDS,
            )
        self._held = (term, self.clock.seconds() + HOLD_SECONDS)

    def _is_well(self, node: int) -> bool:
        reports = self.reports
        return (
            node in reports.connected()
            and reports.latest(node) is not None
            and reports.is_fit_to_lead(node)
        )


def _wait_seconds(standing: _Standing) -> float:
    return WAIT_SECONDS * (1 << standing.setbacks)
