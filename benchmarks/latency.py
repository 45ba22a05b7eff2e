"""
Latency histograms, in whole microseconds.

wrk corrects its latencies for coordinated omission: a slow response also counts for
the requests that the waiting connection could not send.  `Histogram.corrected` does
the same for other closed-loop clients, so that the figures are comparable.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from attrs import define, field, frozen


@frozen(slots=True)
class Latency:
    """Percentiles and maximum, in microseconds."""

    p50: int
    p90: int
    p99: int
    max: int


@define(slots=True)
class Histogram:
    """
    @ivar counts: the number of responses by microseconds.
    """

    counts: dict[int, int] = field(factory=dict)

    @classmethod
    def read(cls, counts: Mapping[str, int]) -> Histogram:
        """From JSON, whose keys are strings."""
        return cls({int(name): count for name, count in counts.items()})

    @property
    def total(self) -> int:
        """The number of responses."""
        return sum(self.counts.values())

    def add(self, microseconds: int) -> None:
        """Add a response."""
        self.counts[microseconds] = self.counts.get(microseconds, 0) + 1

    def corrected(self, interval: int) -> Histogram:
        """
        The histogram with the correction of wrk.

        @param interval: the mean time between two responses on one connection.
        """
        if interval <= 0:
            return self
        counts = dict(self.counts)
        for taken in sorted(self.counts):
            missed = taken - interval
            while missed > interval:
                counts[missed] = counts.get(missed, 0) + self.counts[taken]
                missed -= interval
        return Histogram(counts)

    def percentile(self, percent: float) -> int:
        """A percentile; 0 if there are no responses."""
        rank = max(1, math.ceil(self.total * percent / 100))
        seen = 0
        for taken in sorted(self.counts):
            seen += self.counts[taken]
            if seen >= rank:
                return taken
        return 0

    def latency(self) -> Latency:
        """The summary."""
        return Latency(
            self.percentile(50),
            self.percentile(90),
            self.percentile(99),
            max(self.counts, default=0),
        )
