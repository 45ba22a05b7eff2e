"""
The resource tree: a Klein application with one route for each endpoint in the table.

Keys are the exception.  Their paths must keep their exact bytes, which Klein would
decode and normalize, and they are too frequent for its cost.  `address_of` recognizes
them by their prefixes, and asks Klein's routes about all other paths.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from klein import Klein
from twisted.python.failure import Failure
from twisted.web.iweb import IRequest
from werkzeug.exceptions import MethodNotAllowed, NotFound
from werkzeug.routing import BaseConverter

from kvdb.api.etcd.transports.gateway import ETCD_PREFIXES
from kvdb.api.http.responses import Problem
from kvdb.api.rest.endpoints import ENDPOINTS, ETCD_PROBE, KEY, KEY_ROUTE, Endpoint
from kvdb.api.rest.handlers.probes import is_etcd_probe
from kvdb.api.rest.parsing import KEY_PREFIX, KV_PREFIX, is_reserved, target_path


class _Rest(BaseConverter):
    """Matches the rest of a path.  Unlike Werkzeug's `path`, it may begin with `/`."""

    regex = "(?s:.+)"
    part_isolating = False


app = Klein()
"""The application.  The object to which it is bound must have a method
`respond(request, endpoint)`."""

app.url_map.converters["rest"] = _Rest
# A final slash is ignored, and no path is redirected to another spelling.
app.url_map.strict_slashes = app.url_map.merge_slashes = False

_ADDRESSES: Final[dict[str, str]] = {}
"""The address of the endpoint behind each of Klein's routes, by the route's name."""


def _route(endpoint: Endpoint) -> None:
    name = f"{endpoint.method} {endpoint.path}"
    _ADDRESSES[name] = endpoint.path

    @app.route(endpoint.rule, methods=[endpoint.method], endpoint=name)
    def respond(api: Any, request: IRequest, **_variables: str) -> Any:
        # Handlers take the variables from the path, whose bytes are exact.
        return api.respond(request, endpoint)


for _endpoint in ENDPOINTS:
    if _endpoint.label != KEY_ROUTE:
        _route(_endpoint)


@app.route("/")
def _key(api: Any, request: IRequest) -> Any:
    """Serve a request whose path is hidden from Klein (`routed_path`)."""
    return api.respond(request, None)


@app.handle_errors(NotFound, MethodNotAllowed)
def _no_route(self: Any, request: IRequest, failure: Failure) -> Any:
    """Refuse a request that has no route, but only after the check of access."""
    return self.respond(request, None)


_ROUTES: Final = app.url_map.bind("kvdb")


def _by_address() -> Mapping[str, Mapping[bytes, Endpoint]]:
    found: dict[str, dict[bytes, Endpoint]] = {}
    for row in ENDPOINTS:
        found.setdefault(row.path, {})[row.method.encode()] = row
        if row.method == "GET":
            found[row.path][b"HEAD"] = row
    return found


_ROWS: Final = _by_address()
_PROBE_ROWS: Final = {b"GET": ETCD_PROBE, b"HEAD": ETCD_PROBE}
_KEY_ROWS: Final = _ROWS[KEY]
_AMBIGUOUS: Final = frozenset({b"POST", b"DELETE"})
"""The methods with which the path of a key may mean a member or a call of etcd's
API."""


def routed_path(method: bytes, target: bytes) -> bytes:
    """
    Return the path by which Klein is to route a request, as UTF-8.  That is `/` for a
    key, and for whatever else Klein would misread.
    """
    try:
        path = target_path(target)
    except Problem:
        return b"/"
    is_key = not is_reserved(path) or path.startswith((KV_PREFIX, KEY_PREFIX))
    if is_key or not method.isupper():  # Klein ignores the case of a method
        return b"/"
    return path.decode("latin-1").encode()


def address_of(path: bytes, method: bytes = b"GET") -> str:
    """
    Return the pattern, such as `/_/kv/KEY`, under which `ENDPOINTS` lists the URL path
    `path`.  For a path that kvdb reserves for its own use but does not serve, the
    result is not in `ENDPOINTS`.

    @param method: a method that the path probably supports, which saves time.
    """
    if not is_reserved(path):
        return KEY
    if path.startswith(KEY_PREFIX):
        return "/_/key/KEY"
    if path.startswith(KV_PREFIX):
        return "/_/kv/KEY"
    if path.startswith(ETCD_PREFIXES):
        return "/v3/CALL"
    try:
        name, _ = _ROUTES.match(path.decode("latin-1"), method.decode("latin-1"))
    except MethodNotAllowed as error:
        assert error.valid_methods, "a route without a method"
        # `/_/members/ID/promote` also matches the routes of `/_/members/ID`, which have
        # no POST.
        valid = error.valid_methods
        return address_of(path, b"POST" if "POST" in valid else min(valid).encode())
    except NotFound:
        return ""
    return _ADDRESSES[name]


def methods_of(path: bytes, has_probes: bool = False) -> Mapping[str, Endpoint]:
    """
    Return the API's endpoints at the URL path `path`, by HTTP method; empty for an
    unknown path.  `has_probes` says whether `/livez` and `/readyz` are health checks,
    and not keys.
    """
    is_probe = has_probes and is_etcd_probe(path)
    rows = _PROBE_ROWS if is_probe else _ROWS.get(address_of(path), {})
    return {method.decode(): row for method, row in rows.items()}


def endpoint_of(
    method: bytes, path: bytes, has_probes: bool = False
) -> Endpoint | None:
    """Return the endpoint that serves `method` at `path`, or None if there is none."""
    if method in _AMBIGUOUS:
        if path[1:].isdigit():
            return _ROWS["/ID"][method]
        if method == b"POST" and path.startswith(ETCD_PREFIXES):
            return _ROWS["/v3/CALL"][method]  # also for a call that it does not know
    if has_probes and is_etcd_probe(path):
        return _PROBE_ROWS.get(method)
    if not is_reserved(path):
        return _KEY_ROWS.get(method)
    return _ROWS.get(address_of(path, method), {}).get(method)


def allow(path: bytes, has_probes: bool = False) -> str:
    """
    Return the `Allow` header for `path`: its methods, or "" for an unknown address.
    """
    methods = methods_of(path, has_probes)
    return ", ".join(sorted([*methods, "OPTIONS"])) if methods else ""


def label_of(uri: bytes, has_probes: bool = False) -> str:
    """
    Return the name under which metrics count a request for `uri`, such as `key` or
    `watch`.  The names are a fixed set, with `none` for an unknown path.
    """
    try:
        rows = methods_of(target_path(uri), has_probes)
    except Problem:
        return "none"
    return next((row.label for row in rows.values()), "none")
