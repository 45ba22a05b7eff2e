"""
Histograms of durations, cheap enough for the hot path.

They are like Prometheus histograms without a registry: `kvdb.server.metrics.exposition`
reads them when metrics are requested.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

from attrs import define, field

BOUNDS: Final[tuple[float, ...]] = tuple(0.0001 * 2**power for power in range(17))
"""
The upper bounds of every histogram's buckets, in seconds: 0.1 ms, doubled up to 6.6 s.
One more bucket counts longer durations.
"""


@define(slots=True, eq=False)
class Histogram:
    """
    Counts durations in the buckets that `BOUNDS` defines.

    @ivar counts: observations in each bucket, not cumulative.
    @ivar total: the sum of all observations, in seconds.
    """

    counts: list[int] = field(factory=lambda: [0] * (len(BOUNDS) + 1))
    total: float = 0.0

    def observe(self, seconds: float) -> None:
        """Count one duration in its bucket, and add it to the total."""
        self.counts[bisect_left(BOUNDS, seconds)] += 1
        self.total += seconds


def quantile(counts: Sequence[int], part: float) -> float | None:
    """
    A quantile in seconds, interpolated within its bucket like `histogram_quantile()` of
    Prometheus; None without observations.

    @param counts: observations in each bucket, not cumulative.
    @param part: the quantile as a fraction above 0 and up to 1, such as 0.99.
    """
    rank = part * sum(counts)
    low, below = 0.0, 0
    for high, count in zip(BOUNDS, counts, strict=False):
        if count and below + count >= rank:
            return low + (high - low) * (rank - below) / count
        low = high
        below += count
    return BOUNDS[-1] if any(counts) else None
