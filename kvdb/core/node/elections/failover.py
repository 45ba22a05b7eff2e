"""
Fast failover: what a follower does when the leader's process has exited.

A killed process closes its connections and its port immediately, while an election
timeout takes a second or two.  So a follower whose leader has disconnected and refuses
new connections forgets it, and starts pre-votes after a short random time, a few times.
A network partition does not have that effect, because connections then time out instead
of being refused.

A learner starts no elections, so Raft never has it give up a silent leader.  It forgets
one here, so that its status, its errors and its metrics show that it is cut off.

Rules: correctness depends on none of this.  Raft is safe whatever starts an election;
members that still hear the leader refuse the pre-vote (paper, section 6, and thesis,
9.6), and a leader that is heard again is followed again, in its term.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import define
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from kvdb.core.health import Ability, Health
from kvdb.core.node.elections.election_timer import ElectionTimer
from kvdb.core.node.raft_state import RaftControl, RaftObserver
from kvdb.core.node.settings import NodeSettings
from kvdb.core.raft.messages import NO_NODE

log = Logger(namespace="kvdb.node")

MAX_CAMPAIGNS: Final = 5
"""The most elections that a follower starts without waiting for an election timeout,
once it knows that its leader's process has exited.  If all of them fail, it waits for
the normal timeout."""

FIRST_SECONDS: Final = 0.06
"""The longest delay between the exit of the leader's process and a follower's first
campaign.  The delay is random, so that two followers do not split the votes."""

LEARNER_PATIENCE: Final = 2
"""The number of election timeouts after which a learner forgets a leader that it does
not hear.  A voter starts an election within the same time."""

NEXT_SECONDS: Final = (0.05, 0.15)
"""The range of the random delay, in seconds, between the elections that a follower
starts in quick succession once it knows that its leader's process has exited."""


@define(slots=True, eq=False)
class Failover(RaftObserver):
    """Starts an election early when the leader's process is known to have exited."""

    clock: IReactorTime
    random: Random
    settings: NodeSettings
    raft: RaftControl
    health: Health
    election_timer: ElectionTimer
    _campaigns_left: int = 0
    _term: int = 0
    _next_campaign: IDelayedCall | None = None

    def process_gone(self, node_id: int) -> None:
        """
        Schedule an election if `node_id`, whose process has exited, was the leader.
        """
        if not self.raft.running or self.raft.leading or self.raft.leader != node_id:
            return
        log.info(
            "the leader, member {leader}, has disconnected and refuses connections:"
            " starting an election",
            leader=node_id,
        )
        self.raft.forget_leader()
        self._campaigns_left = MAX_CAMPAIGNS
        self._term = self.raft.term
        self._schedule_campaign(self.random.uniform(0, FIRST_SECONDS))

    def _schedule_campaign(self, seconds: float) -> None:
        self.stop()
        self._next_campaign = self.clock.callLater(seconds, self._campaign)

    def _campaign(self) -> None:
        self._next_campaign = None
        if (
            not self.raft.running
            or self.raft.leader != NO_NODE
            or not self.health.allows(Ability.CAMPAIGN)
        ):
            return
        term = self.raft.term
        if term == self._term and not self.election_timer.awaits_votes:
            self.raft.campaign()
        # Otherwise an election is in flight: let it finish.
        self._term = self.raft.term
        self._campaigns_left -= 1
        if self._campaigns_left:
            self._schedule_campaign(self.random.uniform(*NEXT_SECONDS))

    def stop(self) -> None:
        """
        Cancel the election, if any, that was scheduled because the leader's process had
        exited.
        """
        if self._next_campaign is not None:
            self._next_campaign.cancel()
            self._next_campaign = None

    def ticked(self) -> None:
        core = self.raft.core
        patience = LEARNER_PATIENCE * self.settings.election_ticks
        is_silent = core.leader != NO_NODE and core.election_elapsed >= patience
        if is_silent and self.raft.status().is_learner:
            self.raft.forget_leader()

    def leader_changed(self) -> None:
        if self.raft.leader != NO_NODE:
            self.stop()
