"""
Backpressure on followers that write faster than their leader applies entries.

A follower's window of writes follows its own store.  If the leader's store is slower,
its queue of committed entries grows for as long as an overload lasts, and every renewal
of the cluster waits behind that queue.  So such a leader delays forwarded proposals,
which the followers' windows notice as latency.
"""

from __future__ import annotations

from typing import Final

from attrs import define

TOLERATED_LAG_SECONDS: Final = 0.25
"""How long a leader may take to apply a committed entry before it delays followers."""

MAX_DELAY_SECONDS: Final = 1.0
"""The longest delay, so that a leader with a long replay does not stop all writes."""


@define(slots=True, eq=False)
class StoreLag:
    """Times one committed entry at a time, until this member has applied it."""

    _index: int = 0
    _since: float = 0.0

    def delays(self, now: float, committed: int, applied: int, sync: float) -> bool:
        """
        Whether forwarded proposals should wait for the store.

        @param sync: the seconds of a sync, whose entries all commit at once.
        """
        excess = now - self._since - max(TOLERATED_LAG_SECONDS, sync)
        if applied >= self._index or excess > MAX_DELAY_SECONDS:
            self._index, self._since = committed, now
            return False
        return excess > 0
