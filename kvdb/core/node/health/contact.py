"""
Whether a member is in touch with the members that its proposals must reach.

Raft notices a broken link only after an election timeout.  A proposal that is made
meanwhile has an unknown outcome, whereas a read barrier is simply sent again.

Rule: safety does not depend on this.
"""

from __future__ import annotations

from attrs import define, field

from kvdb.core.node.raft_state import MISSED_HEARTBEATS, RaftObserver, RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.raft.quorum import VoteResult


@define(slots=True, eq=False)
class Contact(RaftObserver):
    """
    Notes which members have sent Raft messages within the last few heartbeats.

    @ivar _ticks_left: by member, the ticks after which it counts as silent.
    """

    _raft: RaftState
    _settings: NodeSettings
    _ticks_left: dict[int, int] = field(factory=dict, init=False)
    _hears_majority: bool = field(default=False, init=False)

    def heard(self, node_id: int) -> None:
        """Note that a Raft message of the member `node_id` has arrived."""
        self._ticks_left[node_id] = MISSED_HEARTBEATS * self._settings.heartbeat_ticks

    def ticked(self) -> None:
        left = self._ticks_left
        self._ticks_left = {node: ticks - 1 for node, ticks in left.items() if ticks}
        self._count()

    def leader_changed(self) -> None:
        self._count()

    def _count(self) -> None:
        heard = dict.fromkeys([self._raft.node_id, *self._ticks_left], True)
        result = self._raft.core.tracker.vote_result(heard)
        self._hears_majority = result is VoteResult.WON

    @property
    def is_in_touch(self) -> bool:
        """Whether this member hears its leader, or leads and hears a majority."""
        return self._hears_majority if self._raft.leading else self._raft.hears_leader
