"""
The fast path: ordinary HTTP/1 requests on keys and leases, and the short calls of
etcd's JSON API, without twisted.web.

twisted.web and Klein cost ten times as much as the read of a key.  The fast path
replaces only their work: it parses a request's head (`kvdb.api.http.heads`), and
encodes the response.  All checks and handlers are those of every other request
(`Dispatcher`).

Rules:

* Whatever it cannot turn into a valid request goes to twisted.web, which refuses it.
* Its responses equal those of twisted.web, except for the order of the headers and for
  the date, which may be a second old.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import cycle
from types import MappingProxyType
from typing import Any, Final

from attrs import evolve
from twisted.web import http, server

from kvdb.api.etcd.transports.gateway import ETCD_PREFIXES, KEEP_ALIVE, PATHS
from kvdb.api.http.bounded_request import REFUSALS, WITH_BODY
from kvdb.api.http.checks import READS, check_plus
from kvdb.api.http.connection import HTTPConnection
from kvdb.api.http.direct_stream import DirectStream
from kvdb.api.http.heads import Fields, parse_head
from kvdb.api.http.request import ApiRequest, no_body
from kvdb.api.http.responses import Problem, encode_response, error_response
from kvdb.api.http.streaming import StreamingResponse
from kvdb.api.rest.body_limits import body_limit_of
from kvdb.api.rest.dispatch import Dispatcher
from kvdb.api.rest.endpoints import (
    ENDPOINTS,
    ETCD_ROUTE,
    KEY_ROUTE,
    LASTING_CALLS,
    Endpoint,
)
from kvdb.api.rest.handlers import keys
from kvdb.api.rest.parsing import PERCENT, query_args, target_path
from kvdb.api.rest.routes import endpoint_of
from kvdb.common.tasks import Task, detach, ready
from kvdb.core.access.rights import Right

HOT_ROUTES: Final = frozenset({KEY_ROUTE, "add", "list", "txn", "leases", ETCD_ROUTE})
"""The names, as in the metrics' route label, of the endpoints that the fast path
serves.  Of etcd's JSON API it serves only the `HOT_CALLS`."""

HOT_CALLS: Final = frozenset(
    prefix + path.encode()
    for prefix in ETCD_PREFIXES
    for path, method in PATHS.items()
    if (method is KEEP_ALIVE or not method.server_streaming)
    and method.name.rpartition("/")[2] not in LASTING_CALLS
)
"""The paths of etcd's JSON API that the fast path serves.  The other calls may occupy
their connection indefinitely, which only twisted.web's requests account for."""

MAX_BATCH_BYTES: Final = 1 << 20
"""The most bytes of the fast path's responses that are collected to be sent together
while the member completes several requests in a row.  Beyond this amount they are sent
at once."""

MAX_ENCODED_TARGET_BYTES: Final = 512
"""The longest target with a query or a percent sign that the fast path serves.  It
decodes a target outside any lane, and the longest would take milliseconds."""

SAMPLE_EVERY: Final = 64
"""Of the fast path's GETs of one key, one in this many has its duration measured, under
the route label `SAMPLED_ROUTE`.  Measuring all would add too much to their CPU time."""

SAMPLED_ROUTE: Final = "key, plain"

_NO_ARGS: Final[Mapping[bytes, Sequence[bytes]]] = MappingProxyType({})
_QUESTION_MARK: Final = ord("?")
_NO_CACHE: Final = b"Cache-Control: no-cache\r\n"


class KeyFastPath:
    """
    Serves ordinary requests on keys and leases without twisted.web.  All connections of
    a server share one instance.

    @ivar is_sampled: yields for each GET of a key whether its duration is measured.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.dispatcher = dispatcher
        self.context = context = dispatcher.context
        self.origins = context.settings.origins
        self._has_probes = context.settings.has_probes
        self._max_bodies = {
            row: body_limit_of(context.settings, row).max_bytes
            if row.method.encode() in WITH_BODY
            else 0
            for row in ENDPOINTS
            if row.label in HOT_ROUTES and row.right is not Right.ADMIN
        }
        self.is_sampled = cycle([False] * (SAMPLE_EVERY - 1) + [True])
        self._first_headers = b"", b""
        self._date_created_at = -1.0
        self._responses: list[tuple[Any, bytes]] | None = None
        self._responses_bytes = 0
        context.database.add_batch_listener(self)

    def match(self, data: bytes, connection: HTTPConnection) -> _Exchange | None:
        """
        Return the request at the start of `data`, or None if it must be left to
        twisted.web.
        """
        head = parse_head(data)
        if head is None:
            return None
        method, target, fields, size = head
        path, args = target, _NO_ARGS
        if _QUESTION_MARK in target or PERCENT in target:
            if len(target) > MAX_ENCODED_TARGET_BYTES:
                return None
            query = target.partition(b"?")[2]
            try:
                check_plus(method, query)
            except Problem:
                return None
            path, args = target_path(target), query_args(query)
        endpoint = endpoint_of(method, path, self._has_probes)
        if endpoint is None or fields.length > self._max_bodies.get(endpoint, -1):
            return None
        if endpoint.label == ETCD_ROUTE and path not in HOT_CALLS:
            return None
        # `bytes` returns the empty body, and `start` replaces it if there is one.
        request = ApiRequest(
            method, path, args, fields.headers, no_body, connection.address
        )
        return _Exchange(self, connection, request, endpoint, fields, size)

    def first_headers(self, with_no_cache: bool) -> bytes:
        """
        Return the encoded headers with which every response begins.  For speed they are
        encoded at most once a second.
        """
        now = self.context.clock.seconds()
        if not 0 <= now - self._date_created_at < 1:
            date = b"Server: %b\r\nDate: %b\r\n" % (
                server.version,
                http.datetimeToString(),
            )
            self._date_created_at, self._first_headers = now, (date, date + _NO_CACHE)
        return self._first_headers[with_no_cache]

    # Batches.

    def begin_batch(self) -> None:
        """
        Start collecting responses, because the member is about to complete several
        requests in a row.  `end_batch` sends the responses together, so that a client
        with many of them wakes up once, not for each.
        """
        self._responses = []

    def end_batch(self) -> None:
        self._send_batch()
        self._responses = None

    def _send_batch(self) -> None:
        responses, self._responses = self._responses or (), []
        self._responses_bytes = 0
        for transport, response in responses:
            transport.write(response)

    def send(self, transport: Any, response: bytes) -> None:
        if self._responses is None:
            transport.write(response)
        else:
            self._responses.append((transport, response))
            self._responses_bytes += len(response)
            if self._responses_bytes > MAX_BATCH_BYTES:
                self._send_batch()


class _Exchange(Task[Any]):
    """One request of the fast path, from its head to its response."""

    __slots__ = (
        *("_begun", "_connection", "_endpoint", "_fast_path", "_fields", "_request"),
        *("body_end", "body_start", "is_light", "_stream"),
    )

    def __init__(
        self,
        fast_path: KeyFastPath,
        connection: HTTPConnection,
        request: ApiRequest,
        endpoint: Endpoint,
        fields: Fields,
        body_start: int,
    ) -> None:
        Task.__init__(self)
        self._begun: float | None = None  # when it was complete, if it is measured
        self._stream: DirectStream | None = None  # writes a streaming response
        self._fast_path = fast_path
        self._connection = connection
        self._request = request
        self._endpoint = endpoint
        self._fields = fields
        self.body_start = body_start
        self.body_end = body_start + fields.length
        self.is_light = endpoint.label in (KEY_ROUTE, "add")

    def start(self, data: bytes) -> None:
        fast_path, request, endpoint = self._fast_path, self._request, self._endpoint
        if length := self._fields.length:
            request.read = partial(ready, data[self.body_start : self.body_end])
        dispatcher = fast_path.dispatcher
        if fast_path.context.activity.is_observed:
            dispatcher.observe(request, endpoint, length)
        # The durations of etcd's calls are measured by method, in their ledger.
        if (
            next(fast_path.is_sampled)
            if endpoint.handler is keys.get
            else endpoint.label != ETCD_ROUTE
        ):
            self._begun = fast_path.context.clock.seconds()
        transport = self._connection.transport
        self.coroutine = dispatcher.serve(request, endpoint, transport, False)
        self.callback(None)

    def hang_up(self) -> None:
        if self._request.action is not None:
            self._request.action.has_hung_up = True
        self.cancel()
        self._request.read = no_body  # a read barrier keeps this task, but not the body
        if self._stream is not None:
            self._stream.hang_up()

    def succeeded(self, result: Any) -> None:
        """Count the request in the metrics, and send its response, `result`."""
        if type(result) is StreamingResponse:
            self._send_stream(result)
            return
        if self._is_cancelled:
            return
        fast_path, fields, connection = self._fast_path, self._fields, self._connection
        method, label = self._request.method, self._endpoint.label
        connection.site.counts[label, method.decode(), result.status] += 1
        if self._begun is not None:
            if self._endpoint.handler is keys.get:
                label = SAMPLED_ROUTE
            seconds = fast_path.context.clock.seconds() - self._begun
            connection.site.histograms[label].observe(seconds)
        if fast_path.origins.names:
            cors = fast_path.origins.headers(fields.headers.get("origin"))
            result = evolve(result, headers={**cors, **result.headers})
        first = fast_path.first_headers(
            method in READS and b"cache-control" not in result.headers
        )
        closes = fields.closes or (
            result.status in REFUSALS
            and not connection.has_pipelined
            and fast_path.context.database.health.turns_clients_away()
        )
        if closes and fields.version == b"HTTP/1.1":
            first += b"Connection: close\r\n"
        encoded = encode_response(result, first, fields.version, method != b"HEAD")
        connection.respond(encoded, closes)

    def _send_stream(self, response: StreamingResponse) -> None:
        """Send a response that is too long to be held in memory, such as a range."""
        if self._is_cancelled:
            response.drop()
            return
        fast_path, fields, connection = self._fast_path, self._fields, self._connection
        cors = fast_path.origins.headers(fields.headers.get("origin"))
        response = evolve(response, headers={**cors, **response.headers})
        counted = self._endpoint.label, self._request.method.decode(), 200

        def count(_: object) -> None:
            connection.site.counts[counted] += 1

        self._stream = DirectStream(connection, fields.version)
        sending = self._stream.start(response, fast_path.first_headers(False))
        detach(sending.addCallback(count))

    def failed(self, error: BaseException) -> None:
        self.succeeded(error_response(error, self._fast_path.context.limit_hits))
