"""
Metrics under the names and labels that etcd's alerts and dashboards use
(`--etcd-metrics`).

Rule: every metric here is measured; none is faked with a constant.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import evolve

from kvdb.api.etcd.backend import shown_id
from kvdb.api.etcd.calls import ROTATE_KEY
from kvdb.api.etcd.messages import METHODS
from kvdb.core.peer.peers import PeerStatus
from kvdb.server.metrics.table import COUNTER, GAUGE, HISTOGRAM, METRICS, Row, Scrape

_OWN: Final = {row.name.removeprefix("kvdb_"): row for row in METRICS}
_GRPC: Final = ("grpc_type", "grpc_service", "grpc_method")
_TYPES: Final = ("unary", "server_stream", "client_stream", "bidi_stream")


def _renamed_row(own: str, name: str = "", **changes: Any) -> Row:
    return evolve(_OWN[own], name=f"etcd_{name or own}", **changes)


def _per_peer(read: Callable[[PeerStatus], Any]) -> Callable[[Scrape], Any]:
    return lambda s: {
        f"{shown_id(node, s.node.store.id_rotation):x}": read(peer)
        for node, peer in s.links.items()
    }


def _grpc_labels(name: str) -> tuple[str, ...]:
    method = ROTATE_KEY if name == ROTATE_KEY.name else METHODS.get(name)
    if method is None:
        return (name,) * 3
    kind = _TYPES[method.server_streaming + 2 * method.client_streaming]
    return kind, *name.split("/")


def _handled(s: Scrape) -> dict[tuple[str, ...], int]:
    """
    Count the finished gRPC calls by method and status code.  A method with only
    unfinished calls gets a zero, because dashboards subtract these counts from the
    started calls.
    """
    ended = s.calls.counts.items()
    zeros = {(*_grpc_labels(name), "OK"): 0 for name in s.calls.started}
    return zeros | {(*_grpc_labels(name), code.go_name): n for (name, code), n in ended}


def _server_id(s: Scrape) -> dict[str, int]:
    member = s.node.position().member_id
    return {f"{shown_id(member, s.node.store.id_rotation):x}": 1}


def _reads(s: Scrape) -> int:
    """Count the requests that have read keys, in etcd's API and in the HTTP API."""
    calls = s.calls.started
    ranges = calls["etcdserverpb.KV/Range"] + calls["etcdserverpb.KV/RangeStream"]
    return ranges + sum(
        count
        for (route, method, _), count in s.site.counted()
        if route in ("key", "list") and method in ("GET", "HEAD")
    )


def _transactions(s: Scrape) -> int:
    """Count the requests for transactions, in etcd's API and in the HTTP API."""
    own = sum(count for (route, _, _), count in s.site.counted() if route == "txn")
    return own + s.calls.started["etcdserverpb.KV/Txn"]


ETCD_METRICS: Final = (
    Row(
        "etcd_server_id",
        GAUGE,
        _server_id,
        "Always 1; the label server_id has this member's id in etcd's API.",
        ["server_id"],
    ),
    _renamed_row("server_is_learner"),
    _renamed_row("server_has_leader"),
    _renamed_row("server_is_leader"),
    _renamed_row("server_leader_changes_seen"),
    _renamed_row("server_proposals_committed"),
    _renamed_row("server_proposals_applied"),
    _renamed_row("server_proposals_pending"),
    _renamed_row(
        "server_proposals_failed",
        read=lambda s: sum(s.node.proposals.failed.values()),
        labels=(),
    ),
    _renamed_row("disk_wal_fsync_duration_seconds"),
    _renamed_row("disk_backend_commit_duration_seconds"),
    _renamed_row("store_size_bytes", "mvcc_db_total_size_in_bytes"),
    _renamed_row("store_size_bytes", "mvcc_db_total_size_in_use_in_bytes"),
    _renamed_row("store_keys", "debugging_mvcc_keys_total"),
    _renamed_row("store_revision", "debugging_mvcc_current_revision"),
    _renamed_row("store_compacted_revision", "debugging_mvcc_compact_revision"),
    Row(
        "etcd_mvcc_put",
        COUNTER,
        lambda s: s.node.store.count_changes()[0],
        "Number of puts that this member has applied, also within transactions.",
    ),
    Row(
        "etcd_mvcc_delete",
        COUNTER,
        lambda s: s.node.store.count_changes()[1],
        "Number of keys that this member has deleted from its store.",
    ),
    Row(
        "etcd_mvcc_range",
        COUNTER,
        _reads,
        "Number of requests to this member that read a key or a range.",
    ),
    Row(
        "etcd_mvcc_txn",
        COUNTER,
        _transactions,
        "Number of requests to this member for a transaction.",
    ),
    _renamed_row("watches", "debugging_mvcc_watcher_total"),
    Row(
        "etcd_debugging_mvcc_slow_watcher_total",
        GAUGE,
        lambda s: sum(1 for _ in s.node.watches.slow()),
        "Number of watches that are catching up, or wait for their clients to read.",
    ),
    _renamed_row("watch_events", "debugging_mvcc_events"),
    # etcd has no gauge of leases: dashboards subtract one of these from the other.
    Row(
        "etcd_debugging_lease_granted",
        COUNTER,
        lambda s: len(s.node.store.leases.by_id) + s.node.store.leases.removed,
        "Number of leases that this member has held since it opened its store.",
    ),
    Row(
        "etcd_debugging_lease_revoked",
        COUNTER,
        lambda s: s.node.store.leases.removed,
        "Number of leases that have ended since this member opened its store.",
    ),
    Row(
        "etcd_server_quota_backend_bytes",
        GAUGE,
        lambda s: s.node.quota_bytes() or None,
        "Bytes to which this member's store can grow on its disk.",
    ),
    _renamed_row(
        "network_peer_sent_bytes",
        read=_per_peer(lambda peer: peer.bytes_sent),
        labels=["To"],
    ),
    _renamed_row(
        "network_peer_received_bytes",
        read=_per_peer(lambda peer: peer.bytes_received),
        labels=["From"],
    ),
    _renamed_row(
        "network_peer_dropped_messages",
        "network_peer_sent_failures",
        read=_per_peer(lambda peer: peer.messages_dropped),
        labels=["To"],
    ),
    _renamed_row(
        "network_peer_round_trip_time_seconds",
        kind=HISTOGRAM,
        read=_per_peer(lambda peer: peer.round_trips),
        labels=["To"],
    ),
    Row(
        "etcd_network_client_grpc_received_bytes",
        COUNTER,
        lambda s: s.calls.received_bytes,
        "Bytes of messages received from clients of etcd's API.",
    ),
    Row(
        "etcd_network_client_grpc_sent_bytes",
        COUNTER,
        lambda s: s.calls.sent_bytes,
        "Bytes of messages sent to clients of etcd's API.",
    ),
    Row(
        "grpc_server_started",
        COUNTER,
        lambda s: {
            _grpc_labels(name): count for name, count in s.calls.started.items()
        },
        "Number of calls that have begun, over gRPC or as JSON.",
        _GRPC,
    ),
    evolve(
        _OWN["grpc_calls"],
        name="grpc_server_handled",
        read=_handled,
        help="Number of completed calls, over gRPC or as JSON.",
        labels=(*_GRPC, "grpc_code"),
    ),
    evolve(
        _OWN["grpc_call_duration_seconds"],
        name="grpc_server_handling_seconds",
        read=lambda s: {_grpc_labels(name): one for name, one in s.calls.durations()},
        labels=_GRPC,
    ),
)
