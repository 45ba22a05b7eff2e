"""
The suites that compare kvdb's rates with etcd's for docs/reference/performance.md.

* B{tls} uses a cluster as programs do: TLS on every connection, a user with one role,
  requests to all members, values of 2 KB, and seven shapes of request.
* B{tls-open} is the same without accounts, as Kubernetes runs.
* B{small-pages} reads the pages of the suite tls-open with small values, where the cost
  per key matters more than the cost per byte.
* B{http} sends the puts and gets of the suite tls as kvdb's Python client does, with a
  token.  etcd gets them over gRPC, its faster API, with a token too.
* B{renewals} renews leases on the leader as fast as it responds.

One cluster of each store runs for a whole table, and every key is first written 16
times.  New clusters would flatter kvdb, whose rates are about a tenth lower after those
writes, whereas etcd's hardly change.  In the suite tls, 32 callers share eight clients,
and a page is 500 keys from a random key on.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from attrs import evolve

from benchmarks.load import Kind, Load
from benchmarks.rounds import Point
from benchmarks.run import Run
from benchmarks.settings import Settings
from benchmarks.systems.etcd import EtcdGrpc
from benchmarks.systems.kvdb import Kvdb, KvdbGrpc

OVER_GRPC: Final = (KvdbGrpc.name, EtcdGrpc.name)
TLS_VALUE_BYTES: Final = 2000
SMALL_VALUE_BYTES: Final = 64
TLS_KEYS: Final = 5000
TLS_CALLERS: Final = (1, 32)
UPDATE_WATCHERS: Final = 3
PAGE_KEYS: Final = 500

FEW_CONNECTIONS: Final = 8
"""The most connections that the callers of a load share."""

STREAMS: Final = 128
"""The streams of renewals in the suite renewals, each with eight leases."""

TLS_REQUESTS: Final = {
    Kind.PUT: "put",
    Kind.GET: "get",
    Kind.UPDATE: f"Kubernetes' update, with {UPDATE_WATCHERS} watchers",
    Kind.PAGE: f"page of {PAGE_KEYS} out of {TLS_KEYS:,} keys",
    Kind.LOCK: "Mutex lock and unlock",
    Kind.REGISTER: "grant, put with lease, revoke",
    Kind.THREE_PUTS: "transaction of three puts",
}
"""The kinds of request in the suite tls, with their names in the report."""


def tls(run: Run) -> None:
    """Run the suite tls: both stores over gRPC with TLS, through all members."""
    points = list(map(_logging_in, _all_tls_points(run.settings)))
    run.rounds_on_one_cluster("tls", points, OVER_GRPC, tls=True)


def tls_open(run: Run) -> None:
    """Run the suite tls-open: the suite tls without accounts."""
    points = list(_all_tls_points(run.settings))
    run.rounds_on_one_cluster("tls-open", points, OVER_GRPC, tls=True)


def _all_tls_points(settings: Settings) -> Iterator[Point]:
    for kind, name in TLS_REQUESTS.items():
        yield from _tls_points(settings, kind, name, TLS_VALUE_BYTES)


def _logging_in(point: Point) -> Point:
    return evolve(point, load=evolve(point.load, logs_in=True))


def small_pages(run: Run) -> None:
    """Run the suite small-pages: the pages of the suite tls, with small values."""
    name = f"{TLS_REQUESTS[Kind.PAGE]} of {SMALL_VALUE_BYTES} B"
    points = list(_tls_points(run.settings, Kind.PAGE, name, SMALL_VALUE_BYTES))
    run.rounds_on_one_cluster("small-pages", points, OVER_GRPC, tls=True)


def _tls_points(
    settings: Settings, kind: Kind, name: str, value_bytes: int
) -> Iterator[Point]:
    """Yield the points of one kind of request, one for each number of callers."""
    for callers in TLS_CALLERS:
        load = Load(
            kind,
            min(callers, FEW_CONNECTIONS),
            value_bytes,
            TLS_KEYS,
            settings.skew,
            settings.seed,
            callers=callers,
            span=PAGE_KEYS if kind is Kind.PAGE else 0,
            watchers=UPDATE_WATCHERS if kind is Kind.UPDATE else 0,
            all_members=True,
        )
        who = "1 caller" if callers == 1 else f"{callers} callers"
        yield Point(f"{name}, {who}", load)


def http(run: Run) -> None:
    """Run the suite http: kvdb's HTTP API against etcd's gRPC, with TLS and tokens."""
    points = [
        _logging_in(point)
        for kind in (Kind.PUT, Kind.GET)
        for point in _tls_points(run.settings, kind, kind.value, TLS_VALUE_BYTES)
    ]
    run.rounds_on_one_cluster("http", points, (Kvdb.name, EtcdGrpc.name), tls=True)


def renewals(run: Run) -> None:
    """Run the suite renewals: streams of lease renewals to the leader."""
    settings = run.settings
    size = SMALL_VALUE_BYTES
    load = Load(Kind.RENEW, STREAMS, size, settings.keys, settings.skew, settings.seed)
    point = Point(f"lease renewals, {STREAMS} streams", load)
    run.rounds_on_one_cluster("renewals", [point], OVER_GRPC)
