"""
The metrics of a node in the format of Prometheus (docs/operating/metrics.md).

The other packages count in plain attributes and do not import this module, which reads
them on each scrape.  Each node has its own registry.

Rules:

* Labels are bounded: routes have names, peers are members, and methods and statuses are
  those of HTTP.
* A scrape changes nothing.
* A help text states by itself what the metric measures and its unit.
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
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from kvdb import __version__
from kvdb.http.site import Calls, Site
from kvdb.node.node import Node
from kvdb.node.status import alarms
from kvdb.peer.peers import Peers
from kvdb.raft.messages import NO_NODE
from kvdb.telemetry.histogram import BOUNDS, Histogram


@define(slots=True, eq=False)
class Metrics:
    """
    The metrics of one node.

    @ivar expiries: returns when certificates expire, by port.
    @ivar site: its HTTP server; None until it is started.
    """

    node: Node
    peers: Peers
    expiries: Callable[[], Iterable[tuple[str, float]]] = tuple
    site: Site | None = None
    _registry: CollectorRegistry = field(init=False)

    def __attrs_post_init__(self) -> None:
        # Not the library's global registry: tests run many nodes in one process.
        self._registry = CollectorRegistry()
        ProcessCollector(registry=self._registry)
        PlatformCollector(registry=self._registry)
        GCCollector(registry=self._registry)
        self._registry.register(_NodeCollector(self))

    def exposition(self, accept: str) -> tuple[bytes, str]:
        """
        Encode all metrics; return them with their content type.

        @param accept: the request's `Accept` header.
        """
        encode, content_type = choose_encoder(accept)
        return encode(self._registry), content_type


class _NodeCollector(Collector):
    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics

    def describe(self) -> Iterable[Metric]:
        """Not needed: no other collector of the registry can conflict."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Read all metrics."""
        yield from self._raft()
        yield from self._disk()
        yield from self._network()
        yield from self._watches()
        if self._metrics.site is not None:
            yield from self._http(self._metrics.site)

    def _raft(self) -> Iterator[Metric]:
        node = self._metrics.node
        pump = node.pump
        core, store, proposals = pump.raw_node.raft, pump.replica.store, pump.proposals
        build = GaugeMetricFamily(
            "kvdb_build_info",
            "Always 1; the label version has the release of kvdb.",
            labels=["version"],
        )
        build.add_metric([__version__], 1)
        yield build
        yield _gauge(
            "kvdb_server_has_leader",
            "Whether this member knows a leader: 1 or 0.",
            core.leader != NO_NODE,
        )
        yield _gauge(
            "kvdb_server_is_leader",
            "Whether this member is the leader: 1 or 0.",
            pump.leading,
        )
        yield _counter(
            "kvdb_server_leader_changes_seen",
            "Number of leader changes seen by this member.",
            pump.leader_changes,
        )
        yield _counter(
            "kvdb_server_proposals_committed",
            "Index of the last log entry that this member knows to be committed.",
            core.log.committed,
        )
        yield _counter(
            "kvdb_server_proposals_applied",
            "Index of the last log entry applied to this member's store.",
            store.applied_index,
        )
        yield _gauge(
            "kvdb_server_proposals_pending",
            "Number of writes on this member that wait for their outcome.",
            len(proposals),
        )
        failed = CounterMetricFamily(
            "kvdb_server_proposals_failed",
            "Number of writes on this member that were refused or timed out.",
            labels=["reason"],
        )
        for reason, count in proposals.failed.items():
            failed.add_metric([reason], count)
        yield failed
        yield _gauge(
            "kvdb_server_alarms",
            "Number of active alarms of this member; /_/status has their texts.",
            len(list(alarms(node.pump, node.reports))),
        )
        yield _gauge("kvdb_raft_term", "Current Raft term of this member.", core.term)
        yield _gauge(
            "kvdb_raft_last_index",
            "Index of the last entry in this member's log.",
            core.log.last_index(),
        )
        yield _gauge(
            "kvdb_raft_commit_index",
            "Index of the last log entry that this member knows to be committed.",
            core.log.committed,
        )
        yield _gauge(
            "kvdb_raft_applied_index",
            "Index of the last log entry applied to this member's store.",
            store.applied_index,
        )
        yield _histogram(
            "kvdb_commit_duration_seconds",
            "Seconds from the arrival of a write until it is applied, for a sample.",
            proposals.took,
        )
        match = GaugeMetricFamily(
            "kvdb_raft_peer_match_index",
            "Index of the last log entry that a member is known to hold (leader only).",
            labels=["peer"],
        )
        lag = GaugeMetricFamily(
            "kvdb_raft_peer_lag",
            "Number of log entries that a member is behind the leader (leader only).",
            labels=["peer"],
        )
        if pump.leading:
            for peer, progress in core.tracker.progress.items():
                if not progress.match:
                    continue  # unknown: it has not responded to this leader yet
                match.add_metric([str(peer)], progress.match)
                lag.add_metric([str(peer)], core.log.last_index() - progress.match)
        yield match
        yield lag

    def _disk(self) -> Iterator[Metric]:
        pump = self._metrics.node.pump
        store, log = pump.replica.store, pump.replica.log
        yield _histogram(
            "kvdb_disk_wal_fsync_duration_seconds",
            "Seconds to sync written log entries to the disk.",
            pump.writer.took,
        )
        yield _histogram(
            "kvdb_disk_backend_commit_duration_seconds",
            "Seconds to apply a batch of log entries to the store.",
            pump.applier.latency,
        )
        fullest = pump.disk.fullest()
        if fullest is not None:
            _, space = fullest
            yield _gauge(
                "kvdb_disk_free_bytes",
                "Free bytes on the disk of the data directory.",
                space.free,
            )
            yield _gauge(
                "kvdb_disk_size_bytes",
                "Size of the disk of the data directory in bytes.",
                space.total,
            )
        yield _gauge(
            "kvdb_store_size_bytes",
            "Approximate size of this member's store in bytes.",
            store.size_bytes,
        )
        yield _gauge(
            "kvdb_log_size_bytes",
            "Size of this member's Raft log in bytes.",
            log.size_bytes,
        )
        yield _gauge(
            "kvdb_store_revision",
            "Latest revision of this member's store.",
            store.revision,
        )
        yield _gauge(
            "kvdb_store_compacted_revision",
            "Revision before which this member's history is discarded.",
            store.compacted_revision,
        )
        yield _gauge(
            "kvdb_backups",
            "Number of backups that this member is sending.",
            self._metrics.node.backups.open,
        )

    def _network(self) -> Iterator[Metric]:
        peers = self._metrics.peers
        connected = GaugeMetricFamily(
            "kvdb_network_peer_connected",
            "Whether this member is connected to the peer: 1 or 0.",
            labels=["peer"],
        )
        sent = CounterMetricFamily(
            "kvdb_network_peer_sent_bytes",
            "Bytes of Raft messages sent to the peer.",
            labels=["peer"],
        )
        received = CounterMetricFamily(
            "kvdb_network_peer_received_bytes",
            "Bytes of Raft messages received from the peer.",
            labels=["peer"],
        )
        dropped = CounterMetricFamily(
            "kvdb_network_peer_dropped_messages",
            "Number of Raft messages to the peer that were dropped before sending.",
            labels=["peer"],
        )
        queued = GaugeMetricFamily(
            "kvdb_network_peer_queued_bytes",
            "Bytes of Raft messages that wait to be sent to the peer.",
            labels=["peer"],
        )
        round_trip = GaugeMetricFamily(
            "kvdb_network_peer_round_trip_time_seconds",
            "Round-trip time to the peer in seconds, measured by the kernel.",
            labels=["peer"],
        )
        for peer, status in peers.status().items():
            if status.is_member:
                label = [str(peer)]
                connected.add_metric(label, int(status.is_connected))
                sent.add_metric(label, status.bytes_sent)
                received.add_metric(label, status.bytes_received)
                dropped.add_metric(label, status.messages_dropped)
                queued.add_metric(label, status.queued_bytes)
                if status.round_trip_seconds is not None:
                    round_trip.add_metric(label, status.round_trip_seconds)
        yield from (connected, sent, received, dropped, queued, round_trip)
        expires = GaugeMetricFamily(
            "kvdb_tls_certificate_expiry_timestamp_seconds",
            "When the first certificate for the port expires, in seconds since 1970.",
            labels=["port"],
        )
        for port, time in self._metrics.expiries():
            expires.add_metric([port], time)
        yield expires
        snapshots = self._metrics.node.snapshots
        yield _counter(
            "kvdb_snapshots_sent",
            "Number of snapshots that this member sent to peers.",
            snapshots.count_sent,
        )
        yield _counter(
            "kvdb_snapshots_failed",
            "Number of snapshots that this member failed to send to peers.",
            snapshots.count_failed,
        )
        yield _counter(
            "kvdb_snapshots_received",
            "Number of snapshots that this member received and installed.",
            snapshots.count_installed,
        )
        yield _gauge(
            "kvdb_snapshots_sending",
            "Number of snapshots that this member is sending now.",
            len(peers.snapshots_sending),
        )
        yield _gauge(
            "kvdb_snapshots_receiving",
            "Number of snapshots that this member is receiving now: 0 or 1.",
            int(peers.snapshot_receiving is not None),
        )

    def _watches(self) -> Iterator[Metric]:
        watches = self._metrics.node.watches
        yield _gauge(
            "kvdb_watches", "Number of open watches on this member.", len(watches)
        )
        yield _gauge(
            "kvdb_watches_paused",
            "Number of watches paused because their client reads too slowly.",
            watches.paused,
        )
        yield _counter(
            "kvdb_watch_events",
            "Number of changes sent to watches, counted for each watch.",
            watches.told_events,
        )
        yield _counter(
            "kvdb_watches_ended_slow",
            "Number of watches ended because their client read too slowly.",
            watches.ended_slow,
        )

    def _http(self, site: Site) -> Iterator[Metric]:
        requests = CounterMetricFamily(
            "kvdb_http_requests",
            "Number of HTTP requests answered.",
            labels=["route", "method", "status"],
        )
        for (route, method, status), count in site.counted():
            requests.add_metric([route, method, str(status)], count)
        yield requests
        took = HistogramMetricFamily(
            "kvdb_http_request_duration_seconds",
            "Seconds to answer HTTP requests; of plain reads and writes 1 in 64.",
            labels=["route"],
        )
        for route, durations in site.took():
            took.add_metric([route], _buckets(durations), durations.total)
        yield took
        if site.calls is not None:
            yield from _grpc(site.calls)
        yield _gauge(
            "kvdb_http_connections",
            "Number of open client connections.",
            len(site.open),
        )


def _grpc(calls: Calls) -> Iterator[Metric]:
    ended = CounterMetricFamily(
        "kvdb_grpc_calls",
        "Number of gRPC calls that have ended.",
        labels=["method", "code"],
    )
    for (method, code), count in calls.counts.items():
        ended.add_metric([method, str(int(code))], count)
    yield ended
    took = HistogramMetricFamily(
        "kvdb_grpc_call_duration_seconds",
        "Seconds to answer gRPC calls that have one response.",
        labels=["method"],
    )
    for method, durations in calls.took():
        took.add_metric([method], _buckets(durations), durations.total)
    yield took


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=value)


def _counter(name: str, text: str, value: float) -> Metric:
    return CounterMetricFamily(name, text, value=value)


def _histogram(name: str, text: str, durations: Histogram) -> Metric:
    return HistogramMetricFamily(
        name, text, buckets=_buckets(durations), sum_value=durations.total
    )


def _buckets(durations: Histogram) -> list[Any]:
    bounds = [*(f"{bound:g}" for bound in BOUNDS), "+Inf"]
    return list(zip(bounds, accumulate(durations.counts), strict=True))
