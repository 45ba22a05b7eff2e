"""
The table of endpoints: everything that the API offers.

A row defines the method, the route in Klein's notation, the permission, the label in
metrics, and the handler.  Klein's routes (`kvdb.api.rest.routes`), the `Allow` headers
and the OpenAPI description are all made from the rows, the last with the prose in
`kvdb.api.rest.openapi.operations`.  docs/reference/http-api.md is generated from both,
and the client library is checked against the table (tests/api/rest/test_endpoints.py).

Rules: a request that is not in the table is refused, and the reason is given only to
clients with `admin`; permissions are checked for the decoded key, not for the path as
it was sent.

To add an endpoint, write its handler in `handlers`, where it waits with `context.wait`,
which checks permissions again, and proposes with `writes.commit`.  Describe it in
`openapi.operations`, and unless it is a GET, name it in `actions`.  Add a request to
tests/api/rest/test_access.py, tests/releases/surface.py and tests/year/http_work.py.
If it reads and then writes, use one command for both: another write could come between
them, and a retry with an idempotency key would build a different command.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from functools import cache, partial
from typing import Any, Final

from attrs import field, frozen

from kvdb.api.http.checks import (
    IDEMPOTENCY_KEY,
    IF_MATCH,
    IF_NONE_MATCH,
    check_query,
)
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Response, json_response
from kvdb.api.http.streaming import StreamingResponse
from kvdb.api.rest.context import Context
from kvdb.api.rest.handlers import (
    addition,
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
from kvdb.api.rest.parsing import key_of
from kvdb.common.key_range import ALL_KEYS, KeyRange, one_key, with_prefix
from kvdb.common.tasks import Wait
from kvdb.core.access.rights import Right

Handled = Response | StreamingResponse | Wait[Response | StreamingResponse]
Handler = Callable[[Context, ApiRequest], Handled]

KEY: Final = "/KEY"
"""The placeholder that stands, in the list of the API's endpoints, for every URL path
that names a key, which is any path that kvdb does not reserve for its own use."""

KEY_ROUTE: Final = "key"
"""The route label in metrics for requests that read or write a single key."""

ETCD_ROUTE: Final = "etcd"
"""The route label in metrics for the calls of etcd's JSON API."""

_NO_LIMIT: Final = 1 << 30
"""A maximum key length that is never reached.  It is used when a key is parsed only to
check permissions, because refusing keys that are too long is left to the request's
handler."""


def _in_turn(handle: Callable[[Context, ApiRequest], Response]) -> Handler:
    """
    Wrap an expensive request handler so that it is postponed while the current
    iteration of the reactor's event loop has used up its time budget.
    """

    async def handle_in_turn(context: Context, request: ApiRequest) -> Response:
        await context.turns.turn()
        return handle(context, request)

    return handle_in_turn


def _dashboard(context: Context, request: ApiRequest) -> Handled:
    return context.dashboard.get(request)


def _gateway(context: Context, request: ApiRequest) -> Handled:
    return context.gateway.post(request)


def openapi_document() -> dict[str, Any]:
    """Return the OpenAPI 3.1 document that describes all endpoints."""
    # Imported here, so that a member's start does not pay for the descriptions.
    from kvdb.api.rest.openapi.document import describe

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


@frozen(slots=True, eq=False)
class Endpoint:
    """
    One HTTP method at one URL path of the API, with the permission that it requires and
    its handler.

    @ivar method: the HTTP method; GET includes HEAD.
    @ivar rule: the route, as Klein takes it.  A variable such as `<rest:id>` matches
        the rest of a path, and one such as `<id>` a single segment.
    @ivar path: the route as the manual writes it, such as `/_/members/ID`.
    @ivar label: the name under which metrics count the endpoint's requests.
    @ivar scope: returns the keys for which the request needs READ or WRITE permission;
        by default, all keys.
    @ivar heeds: the supported headers among those that change a request's meaning, such
        as If-Match.  The others are refused (`kvdb.api.http.checks`).  The default
        accepts Idempotency-Key, which has no effect unless the handler puts it in its
        command.
    @ivar has_permits: whether the handler may be called before a read barrier.  It must
        then check further permissions with `kvdb.api.rest.writes.require`, and read the
        store only after `commit` or `Context.barrier`.
    """

    method: str
    rule: str
    right: Right
    label: str
    handler: Handler
    scope: Callable[[ApiRequest], KeyRange] = lambda _: ALL_KEYS
    heeds: Collection[str] = (IDEMPOTENCY_KEY,)
    has_permits: bool = field(default=False, kw_only=True)
    path: str = field(init=False)

    @path.default
    def _path_of_rule(self) -> str:
        return re.sub(r"<(?:rest:)?(\w+)>", lambda found: found[1].upper(), self.rule)


_ONE_KEY: Final = key_in_path, (IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY_KEY)
"""The last two arguments of an `Endpoint` for a single key: the function that finds the
key whose permission is checked, and the supported headers for conditions and
retries."""

_NOTHING, _ROLE, _ADMIN = Right.NOTHING, Right.ANY_ROLE, Right.ADMIN
_READ, _WRITE = Right.READ, Right.WRITE

_permitted: Final = partial(Endpoint, has_permits=True)

ENDPOINTS: Final[Sequence[Endpoint]] = (
    Endpoint("GET", "/<rest:key>", _READ, "key", keys.get, *_ONE_KEY),
    _permitted("PUT", "/<rest:key>", _WRITE, "key", keys.put, *_ONE_KEY),
    _permitted("DELETE", "/<rest:key>", _WRITE, "key", keys.delete, *_ONE_KEY),
    Endpoint("POST", "/<rest:key>", _ADMIN, "key", members.post_root),
    Endpoint("POST", "/<rest:id>", _ADMIN, "key", members.post_root),
    Endpoint("DELETE", "/<rest:id>", _ADMIN, "key", members.delete_root),
    Endpoint("GET", "/_/kv/<rest:key>", _READ, "key", keys.get, *_ONE_KEY),
    _permitted("PUT", "/_/kv/<rest:key>", _WRITE, "key", keys.put, *_ONE_KEY),
    _permitted("DELETE", "/_/kv/<rest:key>", _WRITE, "key", keys.delete, *_ONE_KEY),
    Endpoint("GET", "/_/key/<rest:key>", _READ, "key", keys.get, *_ONE_KEY),
    _permitted("PUT", "/_/key/<rest:key>", _WRITE, "key", keys.put, *_ONE_KEY),
    _permitted("DELETE", "/_/key/<rest:key>", _WRITE, "key", keys.delete, *_ONE_KEY),
    Endpoint("GET", "/_/kv", _READ, "list", listing.get, keys_in_query),
    Endpoint("DELETE", "/_/kv", _WRITE, "list", listing.delete, keys_in_query),
    # The handler also requires the permission to read the key.
    _permitted("POST", "/_/add", _WRITE, "add", addition.post, keys_in_query),
    # The handler requires the permissions for the keys in the body.
    _permitted("POST", "/_/txn", _ROLE, "txn", transactions.post),
    Endpoint("GET", "/_/leases", _READ, "leases", leases.list_all),
    _permitted("POST", "/_/leases", Right.WRITE_ANY, "leases", leases.create),
    # The handlers require the permissions for the keys of the lease.
    Endpoint("GET", "/_/leases/<rest:id>", _ROLE, "leases", leases.show),
    Endpoint("POST", "/_/leases/<rest:id>", _ROLE, "leases", leases.renew),
    _permitted("DELETE", "/_/leases/<rest:id>", _ROLE, "leases", leases.end),
    Endpoint("POST", "/_/compact", _ADMIN, "compact", compaction.post),
    Endpoint("GET", "/_/watch", _READ, "watch", watch.get, keys_in_query),
    Endpoint("GET", "/_/history", _READ, "history", history.get, keys_in_query),
    Endpoint("GET", "/_/revision", _ROLE, "history", history.revision_at),
    Endpoint("GET", "/_/usage", _READ, "usage", usage.get, keys_in_query),
    Endpoint("GET", "/_/snapshot", _ADMIN, "snapshot", backup.get),
    Endpoint("GET", "/_/members", _ROLE, "members", _in_turn(members.list_all)),
    Endpoint("POST", "/_/members", _ADMIN, "members", members.post),
    Endpoint("PUT", "/_/members/<rest:id>", _ADMIN, "members", members.put),
    Endpoint("DELETE", "/_/members/<rest:id>", _ADMIN, "members", members.delete),
    Endpoint("POST", "/_/members/<id>/promote", _ADMIN, "members", members.promote),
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
    Endpoint("GET", "/_/ui/<rest:file>", _NOTHING, "ui", _dashboard),
    # The services check permissions themselves, for JSON and gRPC alike.
    Endpoint("POST", "/v3/<rest:call>", _NOTHING, ETCD_ROUTE, _gateway, heeds=()),
)

ETCD_PROBE: Final = Endpoint(
    "GET", "/<rest:probe>", _NOTHING, "health", probes.run_checks
)
"""The endpoint for `/livez`, `/readyz` and their subpaths.  These paths are ordinary
keys unless the server runs with `--etcd-probes`."""

STREAMS: Final = frozenset({"watch", "snapshot", ETCD_ROUTE})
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

LASTING_CALLS: Final = frozenset({"Watch", "Lock", "Campaign", "Observe"})
"""The methods of etcd's API that may wait for changes indefinitely."""
