"""
The HTTP API over HTTP/2.

A `StreamChannel` takes the place of the HTTP/1.1 connection for one stream.  It feeds
the same request class and resource, so handlers, checks and metrics are shared::

    Stream --headers, body--> StreamChannel --> BoundedRequest --> API.respond
       ^                           |                                   |
       +--pieces, as there is room-+ <---------------write-------------+

Rules:

* Where HTTP/1.1 closes or aborts the connection, only the stream ends: a proxy carries
  the requests of many clients on one connection.
* A complete request waits while the reactor's turn is over or the connection is full.
* A long response to a read needs a reservation (`kvdb.http.response_room`).
* The head of a request counts as held until its stream ends, and a long body is
  admitted like a long message of gRPC.
* What the stream has no room for waits here and counts in `Site.unsent_streams`.
  The producer of a streaming response is paused meanwhile.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import wraps
from typing import Any, Final

from attrs import field, frozen
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.http.body_quota import SHORT_BODY_BYTES
from kvdb.http.response_room import Reservation, ResponseRoom
from kvdb.http.site import HTTP_UNREAD_SECONDS, Site
from kvdb.http2.stream import (
    FULL_BYTES,
    INTERNAL_ERROR,
    Stream,
    StreamHandler,
    StreamService,
    is_grpc,
)
from kvdb.telemetry.limits import Limit

log = Logger(namespace="kvdb.rest")

_BACKLOG_BYTES: Final = 8 << 20
"""Unsent responses of the site, beyond which a congested connection begins no requests.
Otherwise a client that asks for many long values at once would exhaust the quota."""

_SHORT_HEAD_BYTES: Final = 2 << 10
"""The longest head that does not count as held: the limits on streams bound these."""

_SHORT_RESPONSE_BYTES: Final = 1 << 10
"""The longest response that needs no reservation even on a full connection."""


@frozen(slots=True)
class BothAPIs:
    """A `StreamService` that passes gRPC calls to `calls`, and the rest to `site`."""

    _calls: StreamService
    _site: Site
    _room: ResponseRoom = field(factory=ResponseRoom)

    def __call__(self, stream: Stream) -> StreamHandler:
        if is_grpc(stream.headers):
            return self._calls(stream)
        channel = StreamChannel(self._site, stream, self._room)
        channel.begin()
        return channel


@frozen(slots=True)
class _Address:
    """As much of an address as requests use."""

    host: str


def _contained(method: Callable[..., None]) -> Callable[..., None]:
    """Make an unexpected error end the stream, instead of its whole connection."""

    @wraps(method)
    def contained(channel: StreamChannel, *args: Any) -> None:
        try:
            method(channel, *args)
        except Exception:
            log.failure("a request failed unexpectedly")
            channel.abortConnection()

    return contained


class StreamChannel:
    """
    One request: the `StreamHandler` of its stream, and the channel and the transport of
    its `BoundedRequest`.

    @ivar factory: the site, under the name by which twisted.web has it count requests.
    @ivar transport: the channel itself, until the stream has ended.
    @ivar persistent: set by requests, and meaningless for a stream.
    @ivar refuses: always None, as a spare connection refuses streams by itself.
    """

    persistent = True
    refuses = None
    _version = b"HTTP/2"
    _request: Any = None  # until it is answered or the client is gone
    _producer: Any = None
    _unread: IDelayedCall | None = None
    _reservation: Reservation | None = None
    _announced = False  # the stream knows how long the body may be
    _due = False  # the request is complete, and waits to be handled
    _paused = False  # the producer
    _over = False  # the stream has ended
    _unsent_bytes = 0

    def __init__(self, site: Site, stream: Stream, room: ResponseRoom) -> None:
        self._room = room
        self.site = self.factory = site
        self.transport: Any = self
        self._stream = stream
        self._unsent: deque[memoryview] = deque()
        head = dict(stream.headers)
        # `BoundedRequest` reads these.  CONNECT has an authority instead of a path.
        self._command = head[b":method"]
        self._path = head.get(b":path") or head.get(b":authority", b"")

    # The request.

    @_contained
    def begin(self) -> None:
        """Read the head."""
        stream = self._stream
        factory: Any = self.site.requestFactory
        request = self._request = factory(self)
        headers = request.requestHeaders
        authority, size = None, 0
        for name, value in stream.headers:
            size += len(name) + len(value)
            if name == b":authority":
                authority = value
            elif not name.startswith(b":"):
                headers.addRawHeader(name, value)
        # A Host that differs from the authority is refused as a second Host.
        if authority is not None and request.getHeader(b"host") != authority:
            headers.addRawHeader(b"host", authority)
        if size > _SHORT_HEAD_BYTES:
            stream.count(size)
        claimed = request.getHeader(b"content-length")  # the engine has checked it
        length = None if claimed is None else int(claimed)
        request.gotLength(length)
        if length is not None and length > request.max_body:
            request.begin_early()
            return
        if length:
            self._announced = True
            stream.expect(length)
        if length != 0 and headers.hasHeader(b"expect"):
            request.expects_continue = True
            request.begin_early()

    def ask_for_body(self) -> None:
        """Send `100 Continue`: the head was checked."""
        self._stream.inform([(b":status", b"100")])

    @_contained
    def received(self, data: bytes) -> None:
        request = self._request
        if request is None:
            return
        request.handleContentChunk(data)
        if request.received > request.max_body:
            if not request.is_early:
                request.begin_early()
        elif not self._announced and request.received > SHORT_BODY_BYTES:
            self._announced = True
            self._stream.expect(request.max_body, request.received)

    def half_closed(self) -> None:
        if self._request is not None:
            self._request.has_trailer = self._stream.has_trailers
            self._due = True
            if self.site.turns.is_over():
                self.site.turns.wait(self)
            else:
                self.next_turn()

    @_contained
    def next_turn(self) -> None:
        """Handle the complete request, unless there is no room for its response."""
        if self._due and self._request is not None and self._has_room():
            self._due = False
            self._request.requestReceived(self._command, self._path, self._version)

    def _has_room(self) -> bool:
        """Whether to make another response.  If not, `writable` is called later."""
        is_scarce = self.site.unsent_streams.held_bytes > _BACKLOG_BYTES
        return not (self._stream.is_full or (is_scarce and self._stream.is_congested))

    def getPeer(self) -> _Address:
        return _Address(self._stream.address)

    def getHost(self) -> Any:
        """The listener's address, which decides whether the Host is checked."""
        return self._stream.local_address

    def isSecure(self) -> bool:
        """Only the router asks, and nothing depends on it."""
        return False

    # The response.

    def wait_for_room(self, length: int) -> Deferred[None] | None:
        """
        Reserve room for a response of `length` bytes; to be called at most once.

        @return: None if the response can be written now, else what fires when it can.
        """
        longest = _SHORT_RESPONSE_BYTES if self._stream.is_full else FULL_BYTES
        if self._over or length <= longest:
            return None
        self._reservation = self._room.reserve(self._stream.connection, length)
        granted = self._reservation.granted
        if granted.called:
            return None
        # Room is granted while another stream is sending, which must finish first.
        return granted.addCallback(self._in_next_turn)

    def _in_next_turn(self, _: None) -> Deferred[None]:
        return deferLater(self.site.turns.clock, 0)

    def writeHeaders(
        self, version: bytes, code: bytes, reason: bytes, headers: Any
    ) -> None:
        fields = [(b":status", code)]
        for name, values in headers.getAllRawHeaders():
            if name.lower() != b"connection":  # RFC 9113, section 8.2.2
                fields += [(name.lower(), value) for value in values]
        self._stream.respond(fields)

    def write(self, data: bytes) -> None:
        if not self._over:
            self._unsent.append(memoryview(data))
            self._unsent_bytes += len(data)
            self._send()

    def requestDone(self, request: Any) -> None:
        """The whole response was written."""
        self._request = None
        self._send()

    @_contained
    def writable(self) -> None:
        if self._due:
            self.site.turns.wait(self)
        self._send()

    def _send(self) -> None:
        """Pass on what the stream has room for, and hold back the producer if full."""
        if self._over:
            return
        stream, unsent = self._stream, self._unsent
        while unsent and not stream.is_full:
            piece = unsent.popleft()
            if len(piece) > FULL_BYTES:
                unsent.appendleft(piece[FULL_BYTES:])
                piece = piece[:FULL_BYTES]
            self._unsent_bytes -= len(piece)
            stream.send(bytes(piece))
        if unsent:
            self.site.unsent_streams.recount(self, self._unsent_bytes)
        else:
            self.site.unsent_streams.release(self)
        if self._request is not None:
            self._regulate()
        elif not unsent:
            self._release()
            stream.end(())
        elif self._unread is None:
            clock = self.site.turns.clock
            self._unread = clock.callLater(HTTP_UNREAD_SECONDS, self._end_unread)

    def _end_unread(self) -> None:
        self.site.limit_hits.hit(Limit.UNREAD_TIME)
        self.abortConnection()

    def _regulate(self) -> None:
        if self._producer is None or self._paused == self._stream.is_full:
            return
        self._paused = not self._paused
        if self._paused:
            self._producer.pauseProducing()
        else:
            self._producer.resumeProducing()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self._producer = producer

    def unregisterProducer(self) -> None:
        self._producer = None

    # The end.

    def abortConnection(self) -> None:
        """Reset the stream.  As with a socket, the request is told in a later turn."""
        if not self._over:
            self._release()
            self._stream.reset(INTERNAL_ERROR)
            self.site.turns.clock.callLater(0, self.gone)

    loseConnection = abortConnection  # twisted.web's way to end a failed response

    @_contained
    def gone(self) -> None:
        self._release()
        request, self._request, self._producer = self._request, None, None
        if request is not None:
            request.connectionLost(Failure(ConnectionLost("the stream was reset")))

    def stopping(self) -> None:
        """Requests get the same time to finish as over HTTP/1.1 (`Site.finish`)."""

    def _release(self) -> None:
        self._over = True
        self.transport = None  # a cycle would be left to the garbage collector
        self._unsent.clear()
        reservation, self._reservation = self._reservation, None
        if reservation is not None:
            self._room.release(reservation)
        self.site.unsent_streams.release(self)
        if self._due:
            self._due = False
            self.site.turns.forget(self)
        if self._unread is not None and self._unread.active():
            self._unread.cancel()
        self._unread = None
