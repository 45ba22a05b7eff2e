"""
A member's metrics in the format of Prometheus.  Each scrape reads the rows of
`kvdb.server.metrics.table` and, if enabled, of `kvdb.server.metrics.etcd_metrics`.

Rule: each member has its own registry, as tests run many members in one process.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate
from typing import Any

from attrs import define, field
from prometheus_client import (
    CollectorRegistry,
    GCCollector,
    PlatformCollector,
    ProcessCollector,
)
from prometheus_client.core import (
    Metric,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from kvdb.api.http.site import Site
from kvdb.core.node.node import Node
from kvdb.core.peer.peers import Peers
from kvdb.core.telemetry.histogram import BOUNDS
from kvdb.server.logs.queue import LogQueue
from kvdb.server.metrics.etcd_metrics import ETCD_METRICS
from kvdb.server.metrics.table import COUNTER, HISTOGRAM, METRICS, Row, Scrape


@define(slots=True, eq=False)
class Metrics(Collector):
    """
    The Prometheus collector of one member.

    @ivar expiries: returns when certificates expire, by port.
    @ivar log_queue: None if the log is not written through a queue.
    @ivar lost_audit_lines: returns how many lines the audit log has lost.
    """

    node: Node
    peers: Peers
    expiries: Callable[[], Iterable[tuple[str, float]]]
    has_etcd_names: bool
    log_queue: LogQueue | None
    lost_audit_lines: Callable[[], int] = lambda: 0
    _site: Site | None = field(init=False, default=None)
    _registry: CollectorRegistry = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._registry = CollectorRegistry()
        ProcessCollector(registry=self._registry)
        PlatformCollector(registry=self._registry)
        GCCollector(registry=self._registry)
        self._registry.register(self)

    def add_site(self, site: Site) -> None:
        """
        Register the HTTP server whose requests the metrics count.  The server cannot be
        a constructor argument, because it is created with `exposition`.  A scrape
        before this call fails.
        """
        self._site = site

    def exposition(self, accept: str) -> tuple[bytes, str]:
        """
        Return the body and the content type of the response to a scrape of the metrics.

        @param accept: the request's `Accept` header.
        """
        encode, content_type = choose_encoder(accept)
        return encode(self._registry), content_type

    def collect(self) -> Iterator[Metric]:
        """Yield the current value of each of the member's metrics."""
        assert self._site and self._site.calls, "add_site was not called"
        fullest = self.node.disk.fullest()
        scrape = Scrape(
            node=self.node,
            raft=self.node.raft.status(),
            peers=self.peers,
            links={n: one for n, one in self.peers.status().items() if one.is_member},
            site=self._site,
            calls=self._site.calls.ledger,
            space=fullest[1] if fullest else None,
            expiries=self.expiries(),
            dropped_log_lines=self.log_queue.dropped if self.log_queue else 0,
            lost_audit_lines=self.lost_audit_lines(),
        )
        rows = METRICS + ETCD_METRICS if self.has_etcd_names else METRICS
        for row in rows:
            yield _metric(row, row.read(scrape))


def _metric(row: Row, found: Any) -> Metric:
    metric = Metric(row.name, row.help, row.kind)
    for key, value in found.items() if row.labels else [((), found)]:
        values = map(str, key if isinstance(key, tuple) else [key])
        labels = dict(zip(row.labels, values, strict=True))
        if row.kind == HISTOGRAM:
            bounds = [*(f"{bound:g}" for bound in BOUNDS), "+Inf"]
            for bound, count in zip(bounds, accumulate(value.counts), strict=True):
                metric.add_sample(f"{row.name}_bucket", labels | {"le": bound}, count)
            metric.add_sample(f"{row.name}_count", labels, sum(value.counts))
            metric.add_sample(f"{row.name}_sum", labels, value.total)
        elif value is not None:
            suffix = "_total" if row.kind == COUNTER else ""
            metric.add_sample(row.name + suffix, labels, value)
    return metric
