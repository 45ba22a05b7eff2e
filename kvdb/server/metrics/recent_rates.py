"""
Rates and latencies of the last hour, for the charts of the dashboard.

Each point has the differences of counters since the point before it.

Rules:

* A number is right, or is None.  A member that catches up raises its revision by writes
  of the past, and cannot tell that from what it receives.  So a revision counts as the
  cluster's only after a read barrier.
* There are at most `MAX_POINTS` points of `len(SERIES)` numbers, about 150 KiB.  Their
  ages are measured by the monotonic clock, as that of the machine may jump.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, Final

from attrs import define, field
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.api.http.site import Site
from kvdb.common.tasks import detach
from kvdb.core.node.node import Node
from kvdb.core.telemetry.histogram import quantile

log = Logger(namespace="kvdb.server")

POINT_SECONDS: Final = 10.0
"""The time between two points of the dashboard's charts."""

MAX_DELAY_SECONDS: Final = 1.0
"""How late a sample, or the read barrier for its revision, may be.  The rates that
depend on a later one are unknown."""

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

_READ_CALLS: Final = frozenset({"etcdserverpb.KV/Range", "etcdserverpb.KV/RangeStream"})
"""The methods of etcd's API that count as reads of keys, over gRPC or as JSON."""


@define(slots=True)
class _Counters:
    """
    The values of the member's counters at one moment.

    @ivar rates: the counters behind the rates that follow `writes` in `SERIES`.
    @ivar commits, syncs: the bucket counts of the two histograms of durations.
    @ivar revision: the cluster's revision; None unless a read barrier has confirmed it.
    """

    time: float
    rates: Sequence[int]
    commits: Sequence[int]
    syncs: Sequence[int]
    revision: int | None = None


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
        last = self._count(site)

        def add() -> None:
            nonlocal last
            before, last = last, self._count(site)
            self._add(before, last)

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
        if site.calls is not None:
            for (method, _), count in site.calls.ledger.counts.items():
                if method in _READ_CALLS:
                    reads += count
        return _Counters(
            self.clock.seconds(),
            (reads, *responses),
            tuple(node.proposals.durations.counts),
            tuple(node.writer.durations.counts),
        )

    def _add(self, before: _Counters, now: _Counters) -> None:
        seconds = now.time - before.time
        # A member that stood still samples late, and then early.  Neither period is
        # typical: the requests that have waited for it all fall into the second.
        is_regular = abs(seconds - POINT_SECONDS) <= MAX_DELAY_SECONDS
        values: list[float | None] = [None]  # the writes wait for the read barrier
        values.extend(
            _rounded(increase / seconds) if is_regular else None
            for increase in _increases(before.rates, now.rates)
        )
        for old, new in ((before.commits, now.commits), (before.syncs, now.syncs)):
            gained = _increases(old, new)
            for part in (0.5, 0.99):
                found = quantile(gained, part)
                values.append(None if found is None else _rounded(found))
        self._points.append((now.time, values))

        def add_writes(_: None) -> None:
            if self.clock.seconds() - now.time > MAX_DELAY_SECONDS:
                return
            now.revision = self.node.store.revision
            if is_regular and before.revision is not None:
                values[0] = _rounded((now.revision - before.revision) / seconds)

        # A barrier that fails leaves the writes unknown.
        detach(self.node.read_barrier().addCallbacks(add_writes, lambda _: None))


def _increases(before: Sequence[int], now: Sequence[int]) -> list[int]:
    return [new - old for old, new in zip(before, now, strict=True)]


def _rounded(value: float) -> float:
    """Round `value` to four significant digits, which is all that a chart shows."""
    return float(f"{value:.4g}")


def _log_failure(failure: Failure) -> None:
    log.failure("the rates for the dashboard are not recorded any more", failure)
