"""
Warns of a voter that runs, but that this voter cannot connect to.

While both reach the leader, nothing else shows the fault.  Once the leader stops, they
may be unable to elect another.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from attrs import define, field

from kvdb.core.node.health.reports import Reports
from kvdb.core.node.raft_state import RaftObserver

CUT_SECONDS: Final = 15.0
"""
How long a running voter must be out of reach before a member warns of it.  After a
restart, a connection can take a handshake's timeout and a pause between two attempts.
"""


@define(slots=True, eq=False)
class CutLinks(RaftObserver):
    """
    Finds the lasting gaps in this member's connections to the other voters.

    @ivar _since: by voter, since when it is known to run and is not connected.
    """

    reports: Reports
    _since: dict[int, float] = field(factory=dict)

    def ticked(self) -> None:
        reports = self.reports
        own, voters = reports.raft.node_id, reports.store.conf_state.voters
        missing = {*voters} - {own, *reports.connected()} if own in voters else set()
        if missing or self._since:
            now = reports.clock.seconds()
            cut = sorted(missing & self._running())
            self._since = {node: self._since.get(node, now) for node in cut}

    def _running(self) -> set[int]:
        """The members that have just sent a report, or to which such a one connects."""
        reports, running = self.reports, set()
        for node in reports.store.members.keys() - {reports.raft.node_id}:
            if (found := reports.latest(node)) is not None:
                running |= {node, *found[1].links}
        return running

    def warnings(self) -> Iterator[str]:
        """Yield a warning for each voter that has been out of reach for a while."""
        reports, members = self.reports, self.reports.store.members
        own = reports.raft.node_id
        for node, since in self._since.items():
            if node in members and reports.clock.seconds() - since >= CUT_SECONDS:
                yield (
                    f"member {own} cannot reach member {node} at {members[node].url},"
                    " although that member runs, so an election may fail: check the"
                    f" firewalls between them, and the log of member {own}"
                )
