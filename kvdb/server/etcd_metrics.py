"""
Metrics under the names and labels that etcd's alerts and dashboards use
(`--etcd-metrics`).

Rule: each is measured; none stands in with a constant.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import evolve

from kvdb.etcd.backend import shown_id
from kvdb.etcd.messages import METHODS
from kvdb.peer.peers import PeerStatus
from kvdb.server.metric_table import COUNTER, GAUGE, HISTOGRAM, METRICS, Row, Scrape

_OWN: Final = {row.name.removeprefix("kvdb_"): row for row in METRICS}
_GRPC: Final = ("grpc_type", "grpc_service", "grpc_method")
_TYPES: Final = ("unary", "server_stream", "client_stream", "bidi_stream")


def _like(own: str, name: str = "", **changes: Any) -> Row:
    return evolve(_OWN[own], name=f"etcd_{name or own}", **changes)


def _of_peers(read: Callable[[PeerStatus], Any]) -> Callable[[Scrape], Any]:
    return lambda s: {
        f"{shown_id(node, s.node.store.id_rotation):x}": read(peer)
        for node, peer in s.links.items()
    }


def _grpc(name: str) -> tuple[str, ...]:
    method = METHODS.get(name)
    if method is None:
        return (name,) * 3
    kind = _TYPES[method.server_streaming + 2 * method.client_streaming]
    return kind, *name.split("/")


def _handled(s: Scrape) -> dict[tuple[str, ...], int]:
    """With zeros, as dashboards subtract these from the calls that have started."""
    ended = s.calls.counts.items()
    zeros = {(*_grpc(name), "OK"): 0 for name in s.calls.started}
    return zeros | {(*_grpc(name), code.go_name): n for (name, code), n in ended}


ETCD_METRICS: Final = (
    _like("server_has_leader"),
    _like("server_is_leader"),
    _like("server_leader_changes_seen"),
    _like("server_proposals_committed"),
    _like("server_proposals_applied"),
    _like("server_proposals_pending"),
    _like(
        "server_proposals_failed",
        read=lambda s: sum(s.pump.proposals.failed.values()),
        labels=(),
    ),
    _like("disk_wal_fsync_duration_seconds"),
    _like("disk_backend_commit_duration_seconds"),
    _like("store_size_bytes", "mvcc_db_total_size_in_bytes"),
    _like("store_size_bytes", "mvcc_db_total_size_in_use_in_bytes"),
    _like("store_keys", "debugging_mvcc_keys_total"),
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
        "Number of leases that were revoked or have expired since then.",
    ),
    Row(
        "etcd_server_quota_backend_bytes",
        GAUGE,
        lambda s: s.node.quota_bytes() or None,
        "Bytes to which this member's store can grow on its disk.",
    ),
    _like(
        "network_peer_sent_bytes",
        read=_of_peers(lambda peer: peer.bytes_sent),
        labels=["To"],
    ),
    _like(
        "network_peer_received_bytes",
        read=_of_peers(lambda peer: peer.bytes_received),
        labels=["From"],
    ),
    _like(
        "network_peer_dropped_messages",
        "network_peer_sent_failures",
        read=_of_peers(lambda peer: peer.messages_dropped),
        labels=["To"],
    ),
    _like(
        "network_peer_round_trip_time_seconds",
        kind=HISTOGRAM,
        read=_of_peers(lambda peer: peer.round_trips),
        labels=["To"],
    ),
    Row(
        "etcd_network_client_grpc_received_bytes",
        COUNTER,
        lambda s: s.calls.received_bytes,
        "Bytes of messages received from gRPC clients.",
    ),
    Row(
        "etcd_network_client_grpc_sent_bytes",
        COUNTER,
        lambda s: s.calls.sent_bytes,
        "Bytes of messages sent to gRPC clients.",
    ),
    Row(
        "grpc_server_started",
        COUNTER,
        lambda s: {_grpc(name): count for name, count in s.calls.started.items()},
        "Number of gRPC calls that have begun.",
        _GRPC,
    ),
    evolve(
        _OWN["grpc_calls"],
        name="grpc_server_handled",
        read=_handled,
        labels=(*_GRPC, "grpc_code"),
    ),
    evolve(
        _OWN["grpc_call_duration_seconds"],
        name="grpc_server_handling_seconds",
        read=lambda s: {_grpc(name): one for name, one in s.calls.durations()},
        labels=_GRPC,
    ),
)
