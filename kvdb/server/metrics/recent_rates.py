"""
Rates and latencies of the last hour, for the charts of the dashboard.

Each point has the differences of counters since the point before it.

Rules: there are at most `MAX_POINTS` points of `len(SERIES)` numbers, about 150 KiB;
their ages are measured by the monotonic clock, as that of the machine may jump.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, Final

from attrs import define, field, frozen
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.api.http.site import Site
from kvdb.core.health import Condition
from kvdb.core.node.node import Node
from kvdb.core.telemetry.histogram import quantile

log = Logger(namespace="kvdb.server")

POINT_SECONDS: Final = 10.0
"""The time between two points of the dashboard's charts."""

MAX_POINTS: Final = 360
"""The number of points that are kept for the dashboard's charts: one hour's worth."""

SERIES: Final = (
    "writes",
    "reads",
    *("http2", "http3", "http4", "http5"),
    *("commit50", "commit99", "sync50", "sync99"),
)
"""
The names of the series in the dashboard's charts.  The first six are rates per second:
the cluster's writes, this member's reads, and HTTP responses by status class.  The
others are the 50th and 99th percentiles of the time of a commit and of a log sync, in
seconds.
"""

_READS: Final = frozenset({"key", "list"})
"""The names of the HTTP routes whose GET and HEAD requests count as reads of keys."""

_LAGGING: Final = frozenset(
    {Condition.REPLAYING, Condition.CATCHING_UP, Condition.NO_LEADER, Condition.BEHIND}
)
"""
The conditions in which a member's revision may lag behind the cluster's.  It then grows
by writes of the past, so the cluster's rate of writes is unknown.
"""


@frozen(slots=True)
class _Counters:
    """
    The values of the member's counters at one moment.

    @ivar rates: the counters behind the rates in `SERIES`, in the same order.
    @ivar commits, syncs: the bucket counts of the two histograms of durations.
    @ivar is_lagging: whether the member was in one of the conditions of `_LAGGING`.
    """

    time: float
    rates: Sequence[int]
    commits: Sequence[int]
    syncs: Sequence[int]
    is_lagging: bool


@define(slots=True, eq=False)
class RecentRates:
    """
    Samples a member's request rates and latencies every `POINT_SECONDS`, and keeps the
    last hour of them for the dashboard's charts.
    """

    clock: Any
    node: Node
    _points: deque[tuple[float, Sequence[float | None]]] = field(
        init=False, factory=lambda: deque(maxlen=MAX_POINTS)
    )
    _sampler: LoopingCall | None = field(init=False, default=None)

    def start(self, site: Site) -> None:
        """Start sampling, with the request counts of the HTTP server `site`."""
        last = [self._count(site)]

        def add() -> None:
            last.append(self._count(site))
            self._add(last.pop(0), last[0])

        self._sampler = LoopingCall(add)
        self._sampler.clock = self.clock
        self._sampler.start(POINT_SECONDS, now=False).addErrback(_log_failure)

    def stop(self) -> None:
        """Stop sampling rates and latencies."""
        if self._sampler is not None and self._sampler.running:
            self._sampler.stop()

    def series(self) -> Mapping[str, Sequence[float | None]]:
        """
        Return the sampled values by name of series, oldest first.  The series `age` has
        the age of each sample in seconds.
        """
        now = self.clock.seconds()
        found: dict[str, Sequence[float | None]] = {
            "age": [round(now - time, 1) for time, _ in self._points]
        }
        for index, name in enumerate(SERIES):
            found[name] = [values[index] for _, values in self._points]
        return found

    def _count(self, site: Site) -> _Counters:
        node = self.node
        reads = 0
        responses = [0, 0, 0, 0]
        for (route, method, status), count in site.counted():
            if 200 <= status < 600:
                responses[status // 100 - 2] += count
            if route in _READS and method in ("GET", "HEAD"):
                reads += count
        return _Counters(
            self.clock.seconds(),
            (node.store.revision, reads, *responses),
            tuple(node.proposals.durations.counts),
            tuple(node.writer.durations.counts),
            not _LAGGING.isdisjoint(node.health.conditions),
        )

    def _add(self, before: _Counters, now: _Counters) -> None:
        seconds = now.time - before.time
        values: list[float | None] = [
            _rounded(gained / seconds) for gained in _increases(before.rates, now.rates)
        ]
        if before.is_lagging or now.is_lagging:
            values[SERIES.index("writes")] = None
        for old, new in ((before.commits, now.commits), (before.syncs, now.syncs)):
            gained = _increases(old, new)
            for part in (0.5, 0.99):
                found = quantile(gained, part)
                values.append(None if found is None else _rounded(found))
        self._points.append((now.time, values))


def _increases(before: Sequence[int], now: Sequence[int]) -> list[int]:
    return [new - old for old, new in zip(before, now, strict=True)]


def _rounded(value: float) -> float:
    """Round `value` to four significant digits, which is all that a chart shows."""
    return float(f"{value:.4g}")


def _log_failure(failure: Failure) -> None:
    log.failure("the rates for the dashboard are not recorded any more", failure)
