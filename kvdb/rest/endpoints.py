"""
The table of endpoints: everything that the API offers.

A row defines the method and path, the permission, the label in metrics, and the
handler.  `Allow` headers are derived from the rows.  docs/using/http-api.md and the
client library are checked against the table (tests/rest/test_endpoints.py).
The OpenAPI description is generated from it, so a new row also needs an entry in
`kvdb.rest.openapi.operations`.

Rules: a request that is not in the table is refused, and the reason is given only to
clients with `admin`; permissions are checked for the decoded key, not for the path as
it was sent.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache
from typing import Any, Final

from attrs import frozen
from twisted.internet.defer import Deferred

from kvdb.access.rights import Right
from kvdb.common.key_range import ALL_KEYS, KeyRange, one_key, with_prefix
from kvdb.etcd.transports.gateway import ETCD_PREFIXES
from kvdb.http.checks import (
    IDEMPOTENCY_KEY,
    IF_MATCH,
    IF_NONE_MATCH,
    check_query,
)
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Response, json_response
from kvdb.http.streaming import StreamingResponse
from kvdb.rest.context import Context
from kvdb.rest.handlers import (
    backup,
    compaction,
    history,
    keys,
    leases,
    listing,
    members,
    probes,
    top,
    transactions,
    usage,
    watch,
    whoami,
)
from kvdb.rest.handlers.leases import LEASES_PREFIX
from kvdb.rest.handlers.members import MEMBERS_PREFIX
from kvdb.rest.parsing import (
    KEY_PREFIX,
    KV_PREFIX,
    UI_PREFIX,
    is_reserved,
    key_of,
)

Handled = (
    Response
    | StreamingResponse
    | Deferred[Response]
    | Deferred[StreamingResponse]
    | Deferred[Response | StreamingResponse]
)
Handler = Callable[[Context, ApiRequest], Handled]

KEY: Final = "/KEY"
"""The placeholder that stands, in the list of the API's endpoints, for every URL path
that names a key, which is any path that kvdb does not reserve for its own use."""

_NO_LIMIT: Final = 1 << 30
"""A maximum key length that is never reached.  It is used when a key is parsed only to
check permissions, because refusing keys that are too long is left to the request's
handler."""


def _in_turn(handle: Callable[[Context, ApiRequest], Response]) -> Handler:
    """
    Wrap an expensive request handler so that it is postponed while the current
    iteration of the reactor's event loop has used up its time budget.
    """
    return lambda c, request: c.turns.turn().addCallback(lambda _: handle(c, request))


def _dashboard(context: Context, request: ApiRequest) -> Handled:
    return context.dashboard.get(request)


def _gateway(context: Context, request: ApiRequest) -> Handled:
    return context.gateway.post(request)


def openapi_document() -> dict[str, Any]:
    """Return the OpenAPI 3.1 document that describes all endpoints."""
    # Imported here, so that a member's start does not pay for the descriptions.
    from kvdb.rest.openapi.document import describe

    return describe(ENDPOINTS)


def get_openapi(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /_/openapi.json`: return the description of the HTTP API."""
    check_query(request.args, ())
    return _openapi_response()


@cache
def _openapi_response() -> Response:
    return json_response(200, openapi_document())


def key_in_path(request: ApiRequest) -> KeyRange:
    """Return the range that contains only the key named by the request's path."""
    return one_key(key_of(request.path, _NO_LIMIT))


def keys_in_query(request: ApiRequest) -> KeyRange:
    """
    Return the range of keys that the query parameter `key` or `prefix` selects, for the
    check of permissions.  If the query has several of these parameters, the range
    covers all of them.
    """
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
    One HTTP method at one URL path of the API, with the permission that it requires and
    its handler.

    @ivar method: the HTTP method; GET includes HEAD.
    @ivar path: a URL path, or a pattern with a placeholder such as `/_/kv/KEY`.
    @ivar label: the name under which metrics count the endpoint's requests.
    @ivar scope: returns the keys for which the request needs READ or WRITE permission;
        by default, all keys.
    @ivar heeds: the supported headers among those that change a request's meaning, such
        as If-Match.  The others are refused (`kvdb.http.checks`).
    """

    method: str
    path: str
    right: Right
    label: str
    handler: Handler
    scope: Callable[[ApiRequest], KeyRange] = lambda _: ALL_KEYS
    heeds: Collection[str] = (IDEMPOTENCY_KEY,)


_ONE_KEY: Final = key_in_path, (IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY_KEY)
"""The last two arguments of an `Endpoint` for a single key: the function that finds the
key whose permission is checked, and the supported headers for conditions and
retries."""

_NOTHING, _ROLE, _ADMIN = Right.NOTHING, Right.ANY_ROLE, Right.ADMIN
_READ, _WRITE = Right.READ, Right.WRITE

ENDPOINTS: Final[Sequence[Endpoint]] = (
    Endpoint("GET", KEY, _READ, "key", keys.get, *_ONE_KEY),
    Endpoint("PUT", KEY, _WRITE, "key", keys.put, *_ONE_KEY),
    Endpoint("DELETE", KEY, _WRITE, "key", keys.delete, *_ONE_KEY),
    Endpoint("POST", KEY, _ADMIN, "key", members.post_root),
    Endpoint("POST", "/ID", _ADMIN, "key", members.post_root),
    Endpoint("DELETE", "/ID", _ADMIN, "key", members.delete_root),
    Endpoint("GET", "/_/kv/KEY", _READ, "key", keys.get, *_ONE_KEY),
    Endpoint("PUT", "/_/kv/KEY", _WRITE, "key", keys.put, *_ONE_KEY),
    Endpoint("DELETE", "/_/kv/KEY", _WRITE, "key", keys.delete, *_ONE_KEY),
    Endpoint("GET", "/_/key/KEY", _READ, "key", keys.get, *_ONE_KEY),
    Endpoint("PUT", "/_/key/KEY", _WRITE, "key", keys.put, *_ONE_KEY),
    Endpoint("DELETE", "/_/key/KEY", _WRITE, "key", keys.delete, *_ONE_KEY),
    Endpoint("GET", "/_/kv", _READ, "list", listing.get, keys_in_query),
    Endpoint("DELETE", "/_/kv", _WRITE, "list", listing.delete, keys_in_query),
    # The handler requires the permissions for the keys in the body.
    Endpoint("POST", "/_/txn", _ROLE, "txn", transactions.post),
    Endpoint("GET", "/_/leases", _READ, "leases", leases.list_all),
    Endpoint("POST", "/_/leases", Right.WRITE_ANY, "leases", leases.create),
    # The handlers require the permissions for the keys of the lease.
    Endpoint("GET", "/_/leases/ID", _ROLE, "leases", leases.show),
    Endpoint("POST", "/_/leases/ID", _ROLE, "leases", leases.renew),
    Endpoint("DELETE", "/_/leases/ID", _ROLE, "leases", leases.end),
    Endpoint("POST", "/_/compact", _ADMIN, "compact", compaction.post),
    Endpoint("GET", "/_/watch", _READ, "watch", watch.get, keys_in_query),
    Endpoint("GET", "/_/history", _READ, "history", history.get, keys_in_query),
    Endpoint("GET", "/_/revision", _ROLE, "history", history.revision_at),
    Endpoint("GET", "/_/usage", _READ, "usage", usage.get, keys_in_query),
    Endpoint("GET", "/_/snapshot", _ADMIN, "snapshot", backup.get),
    Endpoint("GET", "/_/members", _ROLE, "members", _in_turn(members.list_all)),
    Endpoint("POST", "/_/members", _ADMIN, "members", members.post),
    Endpoint("PUT", "/_/members/ID", _ADMIN, "members", members.put),
    Endpoint("DELETE", "/_/members/ID", _ADMIN, "members", members.delete),
    Endpoint("POST", "/_/leader", _ADMIN, "leader", members.lead),
    Endpoint("GET", "/_/status", _ROLE, "status", _in_turn(members.status)),
    Endpoint("GET", "/_/top", _ROLE, "top", _in_turn(top.get)),
    Endpoint("GET", "/_/whoami", _ROLE, "whoami", whoami.get),
    Endpoint("GET", "/_/live", _NOTHING, "live", probes.live),
    Endpoint("GET", "/_/ready", _NOTHING, "ready", probes.ready),
    Endpoint("GET", "/health", _NOTHING, "health", probes.health),
    Endpoint("GET", "/version", _NOTHING, "version", members.version),
    Endpoint("GET", "/metrics", Right.METRICS, "metrics", _in_turn(members.metrics)),
    Endpoint("GET", "/_/rates", Right.METRICS, "rates", _in_turn(members.rates)),
    Endpoint("GET", "/_/openapi.json", _NOTHING, "openapi", get_openapi),
    Endpoint("GET", "/_/ui", _NOTHING, "ui", _dashboard),
    Endpoint("GET", "/_/ui/", _NOTHING, "ui", _dashboard),
    Endpoint("GET", "/_/ui/FILE", _NOTHING, "ui", _dashboard),
    # The services check permissions themselves, for JSON and gRPC alike.
    Endpoint("POST", "/v3/CALL", _NOTHING, "etcd", _gateway, heeds=()),
)

_ETCD_PROBE: Final = Endpoint("GET", "/PROBE", _NOTHING, "health", probes.run_checks)
"""The endpoint for `/livez`, `/readyz` and their subpaths.  These paths are ordinary
keys unless the server runs with `--etcd-probes`."""

STREAMS: Final = frozenset({"watch", "snapshot", "etcd"})
"""The names, as in the metrics' route label, of the endpoints whose responses may last
as long as the client reads."""

PROBES: Final = frozenset({"health", "live", "ready"})
"""The names, as in the metrics' route label, of the health check endpoints.  Their Host
header is not restricted, because load balancers may send any."""

LOCAL: Final = frozenset({"members", "metrics", "rates", "status", "top", "whoami"})
"""The names, as in the metrics' route label, of the endpoints whose GETs describe this
member, and so need no leader."""

URGENT: Final = PROBES | LOCAL | {"leader", "snapshot", "version"}
"""The names, as in the metrics' route label, of the endpoints that are served even on
connections beyond `--max-connections`."""
URGENT_CALLS: Final = (
    b"/grpc.health.v1.Health/Check",
    b"/etcdserverpb.Auth/Authenticate",
    b"/etcdserverpb.Cluster/",
    b"/etcdserverpb.Maintenance/",
)
"""Path prefixes of the gRPC methods that are served even beyond `--max-connections`."""


def _by_path() -> Mapping[str, Mapping[str, Endpoint]]:
    found: dict[str, dict[str, Endpoint]] = {}
    for row in ENDPOINTS:
        found.setdefault(row.path, {})[row.method] = row
        if row.method == "GET":
            found[row.path]["HEAD"] = row
    return found


_PATHS: Final = _by_path()


def address_of(path: bytes) -> str:
    """
    Return the pattern, such as `/_/kv/KEY`, under which `ENDPOINTS` lists the URL path
    `path`.  For a path that kvdb reserves for its own use but does not serve, the
    result is not in `ENDPOINTS`.
    """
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


def methods_of(path: bytes, has_probes: bool = False) -> Mapping[str, Endpoint]:
    """
    Return the API's endpoints at the URL path `path`, by HTTP method; empty for an
    unknown path.  `has_probes` says whether `/livez` and `/readyz` are health checks,
    and not keys.
    """
    if has_probes and probes.is_etcd_probe(path):
        return {"GET": _ETCD_PROBE, "HEAD": _ETCD_PROBE}
    return _PATHS.get(address_of(path), {})


def endpoint_of(
    method: bytes, path: bytes, has_probes: bool = False
) -> Endpoint | None:
    """Return the endpoint that serves `method` at `path`, or None if there is none."""
    name = method.decode("latin-1")
    if name == "POST" and path.startswith(ETCD_PREFIXES):
        return _PATHS["/v3/CALL"][name]  # also for a call that it does not know
    if path[1:].isdigit():
        member = _PATHS["/ID"].get(name)
        if member is not None:
            return member
    return methods_of(path, has_probes).get(name)


def allow(path: bytes, has_probes: bool = False) -> str:
    """
    Return the `Allow` header for `path`: its methods, or "" for an unknown address.
    """
    methods = methods_of(path, has_probes)
    return ", ".join(sorted([*methods, "OPTIONS"])) if methods else ""
