"""
The table of endpoints: everything that the API offers.

A row defines the method and path, the required right, the label in metrics, and the
handler; the `Allow` header is derived from it.  docs/using/http-api.md and the client
library are checked against the table (tests/rest/test_endpoints.py).

Rules: a request that is not in the table is refused, and the reason is given only to
clients with `admin`; rights are checked for the decoded key, not for the path as it was
sent.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from attrs import frozen
from twisted.internet.defer import Deferred

from kvdb.access.rights import Right
from kvdb.dashboard.resource import Dashboard
from kvdb.etcd.gateway import ETCD_PREFIXES, Gateway
from kvdb.http.checks import (
    IDEMPOTENCY_KEY,
    IF_MATCH,
    IF_NONE_MATCH,
    check_query,
)
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Problem, Response, json_response
from kvdb.http.streaming import StreamingResponse
from kvdb.http.turns import Turns
from kvdb.key_range import ALL_KEYS, KeyRange, one_key, with_prefix
from kvdb.rest.backup import BackupResource
from kvdb.rest.compaction import CompactionResource
from kvdb.rest.history import HistoryResource
from kvdb.rest.keys import KeyResource
from kvdb.rest.leases import PREFIX as LEASES_PREFIX
from kvdb.rest.leases import LeaseResource
from kvdb.rest.listing import ListResource
from kvdb.rest.members import MEMBERS_PREFIX, MemberResource
from kvdb.rest.parsing import (
    KEY_PREFIX,
    KV_PREFIX,
    UI_PREFIX,
    is_reserved,
    key_of,
)
from kvdb.rest.transactions import TransactionResource
from kvdb.rest.watch import WatchResource
from kvdb.rest.whoami import whoami

Exposition = Callable[[str], tuple[bytes, str]]
"""Returns the metrics and their content type for an `Accept` header."""

Rates = Callable[[], Mapping[str, Sequence[float | None]]]
"""Returns the rates and latencies of the last hour, by name; `age` has the times."""

Handled = (
    Response
    | StreamingResponse
    | Deferred[Response]
    | Deferred[StreamingResponse]
    | Deferred[Response | StreamingResponse]
)
Handler = Callable[[ApiRequest], Handled]

KEY: Final = "/KEY"
"""Any path that is not reserved by kvdb."""

_NO_LIMIT: Final = 1 << 30
"""No limit: the handlers refuse keys that are too long."""


@frozen(slots=True)
class Resources:
    """
    The handlers of one node.

    @ivar exposition: returns its metrics; None if it has none.
    @ivar rates: likewise.
    """

    keys: KeyResource
    members: MemberResource
    listing: ListResource
    transactions: TransactionResource
    leases: LeaseResource
    compaction: CompactionResource
    watch: WatchResource
    history: HistoryResource
    backup: BackupResource
    dashboard: Dashboard
    etcd: Gateway
    turns: Turns
    exposition: Exposition | None = None
    rates: Rates | None = None

    def in_turn(self, handle: Callable[[ApiRequest], Response]) -> Handler:
        """Have `handle` wait for its turn, as it is expensive (`kvdb.http.turns`)."""
        return lambda request: self.turns.turn().addCallback(lambda _: handle(request))

    def metrics(self, request: ApiRequest) -> Response:
        """`GET /metrics`."""
        if self.exposition is None:
            raise Problem(404, "address not found")
        check_query(request.args, ())
        text, content_type = self.exposition(request.header("accept") or "")
        return Response(200, text, {b"content-type": content_type.encode()})

    def recent_rates(self, request: ApiRequest) -> Response:
        """`GET /_/rates`."""
        if self.rates is None:
            raise Problem(404, "address not found")
        check_query(request.args, ())
        return json_response(200, self.rates())


def key_in_path(request: ApiRequest) -> KeyRange:
    """The key in the path."""
    return one_key(key_of(request.path, _NO_LIMIT))


def keys_in_query(request: ApiRequest) -> KeyRange:
    """All keys that the query selects, or more if it is ambiguous."""
    args = request.args
    prefixes, keys = args.get(b"prefix", ()), args.get(b"key", ())
    if len(keys) == 1 and not prefixes:
        return one_key(keys[0])
    chosen = [*prefixes, *keys] or [b""]
    # If several are given, the handler refuses that, but all must be allowed.
    first, last = min(chosen), max(chosen)
    length = next(
        (i for i, (a, b) in enumerate(zip(first, last, strict=False)) if a != b),
        len(first),
    )
    return with_prefix(first[:length])


@frozen(slots=True)
class Endpoint:
    """
    A row of the table.

    @ivar method: GET includes HEAD.
    @ivar path: an address or a pattern, see `address_of`.
    @ivar label: the route in metrics.
    @ivar scope: returns the keys to read or write, if the right is READ or WRITE;
        by default, all keys.
    @ivar heeds: of the headers that change what a request does, those that have their
        effect here; the others are refused (`kvdb.http.checks`).
    """

    method: str
    path: str
    right: Right
    label: str
    handler: Callable[[Resources], Handler]
    scope: Callable[[ApiRequest], KeyRange] = lambda _: ALL_KEYS
    heeds: Collection[str] = (IDEMPOTENCY_KEY,)


_ONE_KEY: Final = key_in_path, (IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY_KEY)
"""Scope and headers of a request for one key."""

_NOTHING, _ROLE, _ADMIN = Right.NOTHING, Right.ANY_ROLE, Right.ADMIN
_READ, _WRITE = Right.READ, Right.WRITE

ENDPOINTS: Final[Sequence[Endpoint]] = (
    Endpoint("GET", KEY, _READ, "key", lambda r: r.keys.get, *_ONE_KEY),
    Endpoint("PUT", KEY, _WRITE, "key", lambda r: r.keys.put, *_ONE_KEY),
    Endpoint("DELETE", KEY, _WRITE, "key", lambda r: r.keys.delete, *_ONE_KEY),
    Endpoint("POST", KEY, _ADMIN, "key", lambda r: r.members.post_root),
    Endpoint("POST", "/ID", _ADMIN, "key", lambda r: r.members.post_root),
    Endpoint("DELETE", "/ID", _ADMIN, "key", lambda r: r.members.delete_root),
    Endpoint("GET", "/_/kv/KEY", _READ, "key", lambda r: r.keys.get, *_ONE_KEY),
    Endpoint("PUT", "/_/kv/KEY", _WRITE, "key", lambda r: r.keys.put, *_ONE_KEY),
    Endpoint("DELETE", "/_/kv/KEY", _WRITE, "key", lambda r: r.keys.delete, *_ONE_KEY),
    Endpoint("GET", "/_/key/KEY", _READ, "key", lambda r: r.keys.get, *_ONE_KEY),
    Endpoint("PUT", "/_/key/KEY", _WRITE, "key", lambda r: r.keys.put, *_ONE_KEY),
    Endpoint("DELETE", "/_/key/KEY", _WRITE, "key", lambda r: r.keys.delete, *_ONE_KEY),
    Endpoint("GET", "/_/kv", _READ, "list", lambda r: r.listing.get, keys_in_query),
    Endpoint(
        "DELETE", "/_/kv", _WRITE, "list", lambda r: r.listing.delete, keys_in_query
    ),
    # The handler requires the rights to the keys in the body.
    Endpoint("POST", "/_/txn", _ROLE, "txn", lambda r: r.transactions.post),
    Endpoint("GET", "/_/leases", _READ, "leases", lambda r: r.leases.list),
    Endpoint("POST", "/_/leases", Right.WRITE_ANY, "leases", lambda r: r.leases.create),
    # The handlers require the rights to the keys of the lease.
    Endpoint("GET", "/_/leases/ID", _ROLE, "leases", lambda r: r.leases.show),
    Endpoint("POST", "/_/leases/ID", _ROLE, "leases", lambda r: r.leases.renew),
    Endpoint("DELETE", "/_/leases/ID", _ROLE, "leases", lambda r: r.leases.end),
    Endpoint("POST", "/_/compact", _ADMIN, "compact", lambda r: r.compaction.post),
    Endpoint("GET", "/_/watch", _READ, "watch", lambda r: r.watch.get, keys_in_query),
    Endpoint(
        "GET", "/_/history", _READ, "history", lambda r: r.history.get, keys_in_query
    ),
    Endpoint("GET", "/_/snapshot", _ADMIN, "snapshot", lambda r: r.backup.get),
    Endpoint(
        "GET", "/_/members", _ROLE, "members", lambda r: r.in_turn(r.members.list)
    ),
    Endpoint("POST", "/_/members", _ADMIN, "members", lambda r: r.members.post),
    Endpoint("PUT", "/_/members/ID", _ADMIN, "members", lambda r: r.members.put),
    Endpoint("DELETE", "/_/members/ID", _ADMIN, "members", lambda r: r.members.delete),
    Endpoint("POST", "/_/leader", _ADMIN, "leader", lambda r: r.members.lead),
    Endpoint(
        "GET", "/_/status", _ROLE, "status", lambda r: r.in_turn(r.members.status)
    ),
    Endpoint("GET", "/_/whoami", _ROLE, "whoami", lambda _: whoami),
    Endpoint("GET", "/_/live", _NOTHING, "live", lambda r: r.members.live),
    Endpoint("GET", "/_/ready", _NOTHING, "ready", lambda r: r.members.ready),
    Endpoint("GET", "/health", _NOTHING, "health", lambda r: r.members.health),
    Endpoint("GET", "/version", _NOTHING, "version", lambda r: r.members.version),
    Endpoint(
        "GET", "/metrics", Right.METRICS, "metrics", lambda r: r.in_turn(r.metrics)
    ),
    Endpoint(
        "GET", "/_/rates", Right.METRICS, "rates", lambda r: r.in_turn(r.recent_rates)
    ),
    Endpoint("GET", "/_/ui", _NOTHING, "ui", lambda r: r.dashboard.get),
    Endpoint("GET", "/_/ui/", _NOTHING, "ui", lambda r: r.dashboard.get),
    Endpoint("GET", "/_/ui/FILE", _NOTHING, "ui", lambda r: r.dashboard.get),
    # The services check rights themselves, for JSON and gRPC alike.
    Endpoint("POST", "/v3/CALL", _NOTHING, "etcd", lambda r: r.etcd.post, heeds=()),
)

STREAMS: Final = frozenset({"watch", "snapshot", "etcd"})
"""Labels of streams: responses that last as long as the client reads."""

PROBES: Final = frozenset({"health", "live", "ready"})
"""Labels of health checks, which balancers send with any Host."""

LOCAL: Final = frozenset({"members", "metrics", "rates", "status", "whoami"})
"""Labels of reads that concern this member, and need no leader."""

URGENT: Final = PROBES | LOCAL | {"leader", "snapshot", "version"}
URGENT_CALLS: Final = (
    b"/grpc.health.v1.Health/Check",
    b"/etcdserverpb.Auth/Authenticate",
    b"/etcdserverpb.Cluster/",
    b"/etcdserverpb.Maintenance/",
)
"""Labels, and methods of gRPC, that are served beyond `--max-connections`."""


def _by_path() -> Mapping[str, Mapping[str, Endpoint]]:
    found: dict[str, dict[str, Endpoint]] = {}
    for row in ENDPOINTS:
        found.setdefault(row.path, {})[row.method] = row
        if row.method == "GET":
            found[row.path]["HEAD"] = row
    return found


_PATHS: Final = _by_path()


def address_of(path: bytes) -> str:
    """The pattern in the table for a path; a reserved path may have no row."""
    if path.startswith(KV_PREFIX):
        return "/_/kv/KEY"
    if path.startswith(KEY_PREFIX):
        return "/_/key/KEY"
    if path.startswith(MEMBERS_PREFIX) and path != MEMBERS_PREFIX:
        return "/_/members/ID"
    if path.startswith(LEASES_PREFIX) and path != LEASES_PREFIX:
        return "/_/leases/ID"
    if path.startswith(UI_PREFIX) and path != UI_PREFIX:
        return "/_/ui/FILE"
    if path.startswith(ETCD_PREFIXES) and is_reserved(path):
        return "/v3/CALL"
    if is_reserved(path):
        name = path.decode("latin-1")
        return name if name in _PATHS else name.removesuffix("/")
    return KEY


def methods_of(path: bytes) -> Mapping[str, Endpoint]:
    """The rows of a path, by method; empty if there is no such address."""
    return _PATHS.get(address_of(path), {})


def endpoint_of(method: bytes, path: bytes) -> Endpoint | None:
    """The row of a request, or None."""
    name = method.decode("latin-1")
    if name == "POST" and path.startswith(ETCD_PREFIXES):
        return _PATHS["/v3/CALL"][name]  # also for a call that it does not know
    if path[1:].isdigit():
        member = _PATHS["/ID"].get(name)
        if member is not None:
            return member
    return methods_of(path).get(name)


def allow(path: bytes) -> str:
    """The value of `Allow` for a path; empty if there is no such address."""
    methods = methods_of(path)
    return ", ".join(sorted([*methods, "OPTIONS"])) if methods else ""
