"""
The metrics of a node in the format of Prometheus: the rows of its tables, read.

Rule: each node has its own registry, as tests run many nodes in one process.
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

from kvdb.http.site import Site
from kvdb.node.node import Node
from kvdb.peer.peers import Peers
from kvdb.server.etcd_metrics import ETCD_METRICS
from kvdb.server.log_queue import LogQueue
from kvdb.server.metric_table import COUNTER, HISTOGRAM, METRICS, Row, Scrape
from kvdb.telemetry.histogram import BOUNDS


@define(slots=True, eq=False)
class Metrics(Collector):
    """
    The metrics of one node.

    @ivar expiries: returns when certificates expire, by port.
    @ivar log_queue: None if the log is not written through a queue.
    @ivar site: its HTTP server; None until it is started.
    """

    node: Node
    peers: Peers
    expiries: Callable[[], Iterable[tuple[str, float]]] = tuple
    has_etcd_names: bool = False
    log_queue: LogQueue | None = None
    site: Site | None = None
    _registry: CollectorRegistry = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._registry = CollectorRegistry()
        ProcessCollector(registry=self._registry)
        PlatformCollector(registry=self._registry)
        GCCollector(registry=self._registry)
        self._registry.register(self)

    def exposition(self, accept: str) -> tuple[bytes, str]:
        """
        Encode all metrics; return them with their content type.

        @param accept: the request's `Accept` header.
        """
        encode, content_type = choose_encoder(accept)
        return encode(self._registry), content_type

    def collect(self) -> Iterator[Metric]:
        """Read all metrics."""
        assert self.site and self.site.calls, "scraped without a server"
        pump = self.node.pump
        fullest = pump.disk.fullest()
        scrape = Scrape(
            node=self.node,
            pump=pump,
            raft=pump.status(),
            peers=self.peers,
            links={n: one for n, one in self.peers.status().items() if one.is_member},
            site=self.site,
            calls=self.site.calls,
            space=fullest[1] if fullest else None,
            expiries=self.expiries(),
            dropped_log_lines=self.log_queue.dropped if self.log_queue else 0,
        )
        for row in METRICS + ETCD_METRICS * self.has_etcd_names:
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
            metric.add_sample(
                row.name + "_total" * (row.kind == COUNTER), labels, value
            )
    return metric
