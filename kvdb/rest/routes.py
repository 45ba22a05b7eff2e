"""
Routing: dispatches requests to the handlers in the table of endpoints, with Klein.

Rules: every request passes the same checks in `API.respond` before its handler is
called, even one that is not in the table, so that clients without access learn nothing.
Only for the renewal of a lease may a follower leave the check of access to its leader.
Every request is also reported there, to the audit log and `top` (`kvdb.activity`).
`OPTIONS` requires no permission, as its response depends on the table alone.  A browser
that gets no key at `/` is redirected to the dashboard; the fast path never serves `/`.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, Final
from urllib.parse import parse_qs

from attrs import evolve
from klein import Klein
from klein.resource import KleinResource
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure
from twisted.web.server import Request

from kvdb.access.guard import Guard
from kvdb.access.rights import Need
from kvdb.access.rules import UNRESTRICTED, Principal
from kvdb.activity.action import UNKNOWN_OPERATION, Action
from kvdb.etcd.transports.gateway import ETCD_PREFIXES
from kvdb.http.checks import (
    READS,
    check_expect,
    check_host,
    check_modifiers,
    check_plus,
)
from kvdb.http.compression import Compression
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Problem, Response, response_to, send, uncached
from kvdb.http.streaming import Sink, StreamingResponse
from kvdb.rest import actions
from kvdb.rest.authorization import (
    asks_for_stale_data,
    check_access,
    check_right,
    credentials_in,
)
from kvdb.rest.context import Context
from kvdb.rest.endpoints import (
    PROBES,
    Endpoint,
    Handled,
    allow,
    endpoint_of,
    methods_of,
)
from kvdb.rest.fast_path import KEY_ROUTE
from kvdb.rest.handlers import leases
from kvdb.rest.handlers.forwarded_renewal import renew_at_leader
from kvdb.rest.handlers.probes import is_etcd_probe
from kvdb.rest.over_http2 import StreamChannel
from kvdb.rest.parsing import is_reserved, target_path
from kvdb.telemetry.limits import LimitHits


class RawPathResource(KleinResource):
    """
    A web resource that sends every request to the one route `/` of Klein, the routing
    library.  Klein never sees the real path, which it would alter by decoding it and
    merging slashes.
    """

    def render(self, request: Any) -> Any:
        request.prepath, request.postpath = [], [b""]
        return super().render(request)


class API:
    """
    The HTTP API of one member: validates each request and calls its handler.

    @ivar guard: checks access; None without access control.
    """

    app = Klein()

    def __init__(self, context: Context, guard: Guard | None) -> None:
        self.context = context
        self.guard = guard
        self.hosts, self.origins = context.settings.hosts, context.settings.origins
        self.has_probes = context.settings.has_probes
        self.compression = Compression(context.turns)

    @app.route("/")
    def respond(self, request: Request) -> Deferred[bytes]:
        """Respond with the result of the request's handler, or with an error."""
        endpoint = self._endpoint_of(request)
        action = self._observe(request, endpoint)
        done = self._create_response(request, endpoint)
        channel: Any = request.channel
        if isinstance(channel, StreamChannel) and _is_repeatable(request):
            done.addCallback(self._reserve_memory, channel, request, endpoint)
        if request.uri == b"/" and request.method in READS:
            done.addErrback(_to_dashboard, request, self.context.limit_hits)
        done.addErrback(response_to, self.context.limit_hits)
        if action is not None:
            done.addCallback(_report, action)
        return done.addCallback(partial(_deliver, request))

    def report_refusal(self, request: Any, problem: Problem) -> None:
        """Report a request that was refused for its size, or for lack of resources."""
        action = self._observe(request, self._endpoint_of(request))
        if action is not None:
            actions.finish(action, problem.response())

    def _endpoint_of(self, request: Request) -> Endpoint | None:
        try:
            path = target_path(request.uri)
            return endpoint_of(request.method, path, self.has_probes)
        except Problem:
            return None  # `_handle` reports it

    def _observe(self, raw: Any, endpoint: Endpoint | None) -> Action | None:
        """Give a request its action and return that, if requests are observed."""
        activity = self.context.activity
        if not activity.is_observed:
            return None
        action = raw.action = Action(
            activity.finished,
            "http",
            UNKNOWN_OPERATION,
            _address_of(raw),
            size=raw.received,
            credentials=raw.getHeader(b"authorization"),
        )
        if endpoint is not None:
            actions.describe(action, endpoint, _target_of(raw, {}))
        return action

    def _create_response(
        self, request: Request, endpoint: Endpoint | None
    ) -> Deferred[Any]:
        done: Deferred[Any] = maybeDeferred(self._handle, request, endpoint)
        raw: Any = request
        if raw.action is not None:
            done.addCallback(_report, raw.action)  # before the body is compressed
        if endpoint is not None and endpoint.label != KEY_ROUTE:
            done.addCallback(self._compress, request)
        return done

    def _reserve_memory(
        self,
        response: Any,
        channel: StreamChannel,
        request: Any,
        endpoint: Endpoint | None,
    ) -> Any:
        """
        Reserve memory for a response on HTTP/2.  If the reservation has to wait, drop
        the response and run the handler again once memory is granted.  The handler must
        run first because the response's length is not known earlier.
        """
        if not isinstance(response, Response):
            return response
        room = channel.wait_for_room(len(response.body))
        if room is None:
            return response
        return room.addCallback(lambda _: self._create_response(request, endpoint))

    def _compress(self, response: Any, request: Any) -> Any:
        """Compress the response with gzip if it is long and the client accepts gzip."""
        accepted = request.requestHeaders.getRawHeaders(b"accept-encoding", [])
        if self.compression.pays_for(response, b",".join(accepted).decode("latin-1")):
            return self.compression.compress(response)
        return response

    def _handle(self, raw: Request, endpoint: Endpoint | None) -> Any:
        request = api_request(raw)
        host = request.header("host")
        check_expect(request.header("expect"))
        check_host(host)
        if endpoint is None or endpoint.label not in PROBES:
            # Probes are exempt, because load balancers send them with any Host.
            if host is None and raw.clientproto != b"HTTP/1.0":
                raise Problem(400, "HTTP/1.1 requires a Host header")
            restricts_hosts = self.context.settings.restricts_hosts
            if self.hosts is not None and restricts_hosts(raw.getHost()):
                self.hosts.check(host)
        self.origins.check(request)
        if request.method == b"OPTIONS":
            return self._options(request)
        if self.guard is not None and self.guard.certificates_are_optional:
            name = getattr(raw.transport, "certificate_name", None)
            if name is not None and self.origins.may_use_certificate(request):
                request = evolve(request, certificate_name=name)
                if request.action is not None:
                    request.action.certificate_name = name
        if endpoint is not None and endpoint.handler is leases.renew:
            # The leader checks access, since a check here would wait for this member's
            # log.  Without its response, the request is served like any other.
            return renew_at_leader(self.context, request, endpoint).addCallback(
                lambda response: response or self._serve(request, endpoint)
            )
        return self._serve(request, endpoint)

    def _serve(self, request: ApiRequest, endpoint: Endpoint | None) -> Any:
        """Check the client's access, and call the handler of `endpoint`."""
        refuse = partial(_refuse, self.has_probes)
        handle = refuse if endpoint is None else partial(self._call, endpoint)
        guard = self.guard
        if guard is None:
            return handle(request)
        is_read = request.method in (b"GET", b"HEAD")
        health = self.context.database.health
        generation = guard.generation
        principals: list[Principal] = []  # the last one is that of the current rules

        def require(need: Need) -> None:
            check_right(principals[-1], need)

        def check(response: Any) -> Any:
            """Check access again if the rules have changed while the request waited."""
            if guard.generation == generation:
                return response
            allowed: Deferred[Any] = check_access(guard, request, endpoint, health)
            return allowed.addCallback(principals.append).addCallback(
                lambda _: response
            )

        def check_response(response: Response | StreamingResponse) -> Any:
            if isinstance(response, Response) and not is_read:
                # The write has been applied, so it must not be reported as refused.
                return response
            checked = maybeDeferred(check, response)
            return checked.addErrback(_drop, response)

        def handle_as(principal: Principal) -> Any:
            principals.append(principal)
            authorized = evolve(
                request,
                read=lambda: request.read().addCallback(check),
                require=require,
                principal=principal,
                principal_now=partial(
                    guard.known, credentials_in(request), request.certificate_name
                ),
            )
            done: Deferred[Any] = maybeDeferred(handle, authorized)
            return done.addCallback(check_response)

        if guard.is_open:
            return handle_as(UNRESTRICTED)
        return check_access(guard, request, endpoint, health).addCallback(handle_as)

    def _call(self, endpoint: Endpoint, request: ApiRequest) -> Handled:
        """Refuse headers that `endpoint` does not support, then call its handler."""
        check_modifiers(request, endpoint.heeds)
        if asks_for_stale_data(request):
            self.context.database.begin_stale_read()
        return endpoint.handler(self.context, request)

    def _options(self, request: ApiRequest) -> Response:
        """
        Respond to `OPTIONS` with the HTTP methods that the requested path supports, and
        any CORS headers.
        """
        methods = allow(request.path, self.has_probes).encode()
        if not methods:
            raise Problem(404, "address not found")
        more = self.origins.preflight(request, methods)
        return Response(204, headers={b"allow": methods, **more})


_RANGES: Final = frozenset(prefix + b"kv/range" for prefix in ETCD_PREFIXES)


def _is_repeatable(request: Request) -> bool:
    """Whether a request only reads, so that it may be handled twice."""
    return request.method == b"GET" or request.uri in _RANGES


def _refuse(has_probes: bool, request: ApiRequest) -> Handled:
    """
    Raise the error for a request that matches no endpoint: 409 for a write to a path
    that kvdb reserves, 404 for an unknown path, or 405 for an unsupported method.
    """
    path, method = request.path, request.method.decode("latin-1")
    allowed = allow(path, has_probes)
    is_write = method in ("PUT", "DELETE")
    is_known = bool(allowed) and (method == "DELETE" or path.startswith(b"/_/ui"))
    is_own_address = is_reserved(path) or (has_probes and is_etcd_probe(path))
    if is_own_address and is_write and not is_known:
        raise Problem(
            409,
            "this address is reserved by kvdb",
            "Use /_/kv/KEY for a key of this name.",
        )
    if not methods_of(path):
        raise Problem(404, "address not found")
    raise Problem(
        405,
        f"{method} is not allowed at this address",
        "",
        {b"allow": allowed.encode()},
    )


_JAVA_ACCEPTS: Final = b"text/html, image/gif, image/jpeg,"
"""The start of the default `Accept` header of Java's `HttpURLConnection`.  That client
asks for HTML but is no browser, so it must not be redirected to the dashboard."""


def _to_dashboard(
    failure: Failure, request: Request, limit_hits: LimitHits
) -> Response | Failure:
    """
    Redirect a browser to the dashboard if its GET of the key `/` failed because the key
    is missing, there is no leader, or credentials are required.
    """
    accepted = (request.getHeader(b"accept") or b"").lower()
    if not accepted.startswith(b"text/html") or accepted.startswith(_JAVA_ACCEPTS):
        return failure
    response = response_to(failure, limit_hits)
    if response.status not in (401, 404, 503):
        return response
    # Relative, so that it holds behind a proxy's prefix.
    return Response(302, headers={b"location": b"_/ui/"})


def _drop(failure: Failure, response: Response | StreamingResponse) -> Failure:
    """Release a response that is not sent because access was revoked meanwhile."""
    if isinstance(response, StreamingResponse):
        response.drop()
    return failure


_SINGLE_HEADERS: Final = frozenset(
    {
        "authorization",
        "host",
        "idempotency-key",
        "if-match",
        "last-event-id",
        "origin",
    }
)
"""Headers that may be given only once, as two would be ambiguous."""


def api_request(request: Any) -> ApiRequest:
    """
    Convert a twisted.web request to an `ApiRequest`.  Refuse an ambiguous request, such
    as one with two `Authorization` headers.
    """
    headers = {}
    for raw, values in request.requestHeaders.getAllRawHeaders():
        name = raw.decode("latin-1").lower()
        if name in _SINGLE_HEADERS and len(values) > 1:
            raise Problem(400, f"the header {name} is given {len(values)} times")
        # RFC 9110, section 5.3.
        headers[name] = b", ".join(values).decode("latin-1")
    check_plus(request.method, request.uri.partition(b"?")[2])
    return _target_of(request, headers)


def _target_of(request: Any, headers: Mapping[str, str]) -> ApiRequest:
    """Return the `ApiRequest` for a twisted.web request, without validating it."""
    query = request.uri.partition(b"?")[2]
    # Twisted's parser drops a parameter without "=".
    args = {
        name.encode("latin-1"): [value.encode("latin-1") for value in values]
        for name, values in parse_qs(
            query.decode("latin-1"), keep_blank_values=True, encoding="latin-1"
        ).items()
    }
    return ApiRequest(
        request.method,
        target_path(request.uri),
        args,
        headers,
        request.read_body,
        _address_of(request),
        action=getattr(request, "action", None),
    )


def _address_of(request: Any) -> str:
    return str(getattr(request.getClientAddress(), "host", ""))


def _report(response: Any, action: Action) -> Any:
    """Finish a request's action with its response, and pass the response on."""
    actions.finish(action, response)
    return response


def _deliver(
    request: Any, response: Response | StreamingResponse
) -> bytes | Deferred[bytes]:
    if isinstance(response, Response):
        return send(
            request, uncached(response) if request.method in READS else response
        )
    request.setResponseCode(200)
    for name, value in response.headers.items():
        request.setHeader(name, value)
    request.setHeader(b"x-content-type-options", b"nosniff")
    # A stream ends with its connection, so that an aborted one is recognized.
    request.setHeader(b"connection", b"close")
    request.channel.persistent = False
    if request.method == b"HEAD":
        response.drop()
        return b""
    return Sink(request, response.clock).start(response)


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
