"""
The timer that keeps one slow follower from delaying linearizable reads.

A leader asks only the fastest followers to confirm a read
(`kvdb.core.raft.read_index`).  If one of them has just frozen or died, the read would
wait for the next regular heartbeat.  The Raft core has no clock finer than its tick, so
this timer has it check much sooner.

Rule: the timer is not cancelled when a read is confirmed.  One timer thus serves all
reads of an interval, and an idle member has none.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvdb.core.raft.rawnode import RawNode

READ_CHECK_SECONDS: Final = 0.005
"""Seconds between a leader's checks for reads that the followers it chose have not
confirmed.  It asks all members after such a read has waited one to two intervals."""


@define(slots=True, eq=False)
class OverdueReads:
    """
    Has the leader's Raft core check for overdue reads while any depend on a few chosen
    followers.

    @ivar wake: schedules the processing of the core's output.
    """

    clock: IReactorTime
    raw_node: RawNode
    wake: Callable[[], None]
    _timer: IDelayedCall | None = None

    def watch(self) -> None:
        """Schedule a check, if a read depends on a few followers and none is due."""
        if self._timer is None and self.raw_node.raft.read_only.has_unasked_members:
            self._timer = self.clock.callLater(READ_CHECK_SECONDS, self._check)

    def stop(self) -> None:
        """Cancel the scheduled check, if there is one."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check(self) -> None:
        self._timer = None
        self.raw_node.check_overdue_reads()
        if self.raw_node.has_ready():
            self.wake()
        self.watch()
