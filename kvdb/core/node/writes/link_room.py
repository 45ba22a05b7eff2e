"""
Backpressure from the network: keeps the writes of clients out of the log while the
leader's send buffers are full.  *Room* is the credit of bytes that may be proposed.

When a load begins, the `WriteWindow` admits megabytes, because it cannot yet tell a
link of low bandwidth from a slow disk.  On such a link those would commit no sooner,
and every renewal would wait until they have crossed.  The leader's send buffers do tell
the two apart.

Rules:

* Only a full link that the majority needs holds writes back.  One slow, hung or absent
  follower of three does not, and neither does a learner.
* Renewals, the leader's own commands and the unlocks that were promoted are never
  held back here.  Forwarded proposals are, but only for a part of their time
  (`kvdb.core.node.writes.forwarded_proposals`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from attrs import define

from kvdb.core.raft.progress import ProgressState
from kvdb.core.raft.tracker import Tracker

SMALLEST_PORTION_BYTES: Final = 128 << 10
"""The bytes of writes that a leader proposes at a time, and that make a link's queue
count as full.  A leader that applies more in an average tick takes that amount instead,
so that fast links keep their large batches."""

AVERAGED_TICKS: Final = 10
"""The ticks over which the applied bytes are averaged.  The bytes of a single tick
would not do: a large portion commits at once, and so would justify the next one."""


@define(slots=True, eq=False)
class LinkRoom:
    """
    Says how many bytes of writes a leader may propose.

    @param queued_bytes: returns the bytes that wait to be sent to each connected
        member, by its id.
    @ivar free: the bytes that may be proposed in this turn; the last write may exceed
        them.  The leader subtracts what it proposes.
    """

    _node_id: int
    _queued_bytes: Callable[[], Mapping[int, int]]
    free: int = 0
    _recent_bytes: int = 0
    _portion: int = SMALLEST_PORTION_BYTES

    def applied(self, size: int) -> None:
        """Take note that entries of `size` bytes have crossed the links."""
        self._recent_bytes += size

    def ticked(self) -> None:
        """Adapt the portion to what the links have recently carried in a tick."""
        average = self._recent_bytes // AVERAGED_TICKS
        self._recent_bytes -= average
        self._portion = max(SMALLEST_PORTION_BYTES, average)

    def measure(self, tracker: Tracker) -> None:
        """Set `free` to one portion, or to 0 if the majority needs a full link."""
        self.free = self._portion if self._has_room(tracker) else 0

    def _has_room(self, tracker: Tracker) -> bool:
        queued = self._queued_bytes()
        if max(queued.values(), default=0) < self._portion:
            return True
        # A follower that is being probed or gets a snapshot is sent almost no entries,
        # so its empty queue proves nothing.
        unhindered = {
            node
            for node, progress in tracker.progress.items()
            if progress.state is ProgressState.REPLICATE
            and queued.get(node, self._portion) < self._portion
        }
        return tracker.configuration.is_quorum({self._node_id, *unhindered})
