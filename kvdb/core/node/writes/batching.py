"""
Group commit: the batching of proposals on the leader.

A batch costs each member about the same, whether it holds one command or a hundred.  So
while `MAX_BATCHES` batches are in flight, new proposals are collected until one of them
is committed.  With fewer in flight, proposals do not wait.

Rules: only the leader batches; no proposal waits longer than `GATHER_SECONDS`, or once
`GATHER_BYTES` are collected.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvdb.core.raft.log import RaftLog

MAX_BATCHES: Final = 2
"""The number of uncommitted batches at which the leader starts to collect new proposals
instead of proposing them at once.  With a limit of one, the leader and its followers
would take turns being idle."""

GATHER_SECONDS: Final = 0.005
"""The longest time for which the leader holds proposals back to form a larger batch.
Normally they wait until an earlier batch commits, but waiting for a slower commit gains
nothing."""

GATHER_BYTES: Final = 128 << 10
"""The total size of the proposals held back to form a larger batch at which the leader
stops waiting and proposes them."""


@define(slots=True, eq=False)
class Batching:
    """
    Decides when the leader holds proposals back to form a larger batch.

    @ivar wake: called when the collected proposals have waited long enough.
    """

    clock: IReactorTime
    wake: Callable[[], None]
    _in_flight: deque[int] = field(factory=deque)
    _waiting: IDelayedCall | None = None

    def should_wait(self, log: RaftLog, waiting_bytes: int) -> bool:
        """
        Whether the leader should hold the queued proposals back so that more can join
        their batch.

        @param waiting_bytes: the total size of the queued proposals.
        """
        in_flight = self._in_flight
        while in_flight and not log.committed < in_flight[0] <= log.last_index():
            in_flight.popleft()
        if len(in_flight) >= MAX_BATCHES and waiting_bytes < GATHER_BYTES:
            if self._waiting is None:
                self._waiting = self.clock.callLater(GATHER_SECONDS, self._wait_expired)
            return True
        self._stop_waiting()
        return False

    def proposed(self, last_index: int) -> None:
        """Record that the leader has proposed a batch that ends at `last_index`."""
        self._in_flight.append(last_index)

    def stop(self) -> None:
        """Stop holding proposals back, and forget the batches in flight."""
        self._in_flight.clear()
        self._stop_waiting()

    def _wait_expired(self) -> None:
        self._waiting = None
        self._in_flight.clear()
        self.wake()

    def _stop_waiting(self) -> None:
        if self._waiting is not None:
            self._waiting.cancel()
            self._waiting = None

    def __len__(self) -> int:
        return len(self._in_flight)
