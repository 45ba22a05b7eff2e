"""
Fast failover: what a follower does when the leader's process has exited.

A killed process closes its connections and its port immediately, while an election
timeout takes a second or two.  So a follower whose leader has disconnected and refuses
new connections forgets it, and starts pre-votes after a short random time, a few times.

Rules: it does nothing else, and correctness does not depend on it.  Raft is safe
whatever starts an election; members that still hear the leader refuse the pre-vote
(paper, section 6, and thesis, 9.6), and a leader that is heard again is followed again,
in its term.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import define
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from kvdb.node.pump import Pump, PumpObserver
from kvdb.raft.messages import NO_NODE

log = Logger(namespace="kvdb.node")

MAX_CAMPAIGNS: Final = 5
"""Campaigns after the loss of one leader; then the follower waits for the election
timeout."""

FIRST_SECONDS: Final = 0.06
"""Longest delay before the first campaign; random, so that two followers do not split
the votes."""

NEXT_SECONDS: Final = (0.05, 0.15)
"""Shortest and longest delay before each further campaign."""


@define(slots=True, eq=False)
class Failover(PumpObserver):
    """See the head of this module."""

    pump: Pump
    clock: IReactorTime
    random: Random
    _left: int = 0
    _term: int = 0
    _next: IDelayedCall | None = None

    def process_gone(self, node_id: int) -> None:
        """That member's process has exited."""
        pump = self.pump
        if not pump.running or pump.leading or pump.leader != node_id:
            return
        log.info(
            "the leader, member {leader}, has disconnected and refuses connections:"
            " starting an election",
            leader=node_id,
        )
        pump.forget_leader()
        self._left = MAX_CAMPAIGNS
        self._term = pump.term
        self._later(self.random.uniform(0, FIRST_SECONDS))

    def _later(self, seconds: float) -> None:
        self.stop()
        self._next = self.clock.callLater(seconds, self._campaign)

    def _campaign(self) -> None:
        self._next = None
        pump = self.pump
        if not pump.running or pump.leader != NO_NODE or not pump.may_campaign:
            return
        term = pump.term
        if term == self._term:
            pump.campaign()
        # Otherwise another member's election is under way: let it finish.
        self._term = pump.term
        self._left -= 1
        if self._left:
            self._later(self.random.uniform(*NEXT_SECONDS))

    def stop(self) -> None:
        """Stop campaigning."""
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def leader_changed(self) -> None:
        if self.pump.leader != NO_NODE:
            self.stop()
