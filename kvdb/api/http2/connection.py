"""
A client's HTTP/2 connection.

::

    transport --bytes--> HTTP2Connection --> Engine --events--> ServedStream
        ^                                      |                     |
        +--- one write for all streams --------+ <--respond, send----+

Writing to the socket is most of what a request costs in this layer, so the streams of a
connection share each write.

Rules:

* The output of all streams is written together: at the end of a read, of a batch of
  outcomes, or of the reactor's turn (`kvdb.api.http2.server`).
* Input waits while the lane of HTTP/2 has no time left (`kvdb.common.lanes`).  It is
  processed in pieces of `INPUT_PIECE_BYTES`, the rest in later turns.  That also
  bounds the headers that exist at the same time, however well they were compressed.
* While reads pile up, the connection reads ahead, and skips those that their callers
  have cancelled (`kvdb.api.http2.read_ahead`).
* A connection whose transport is full is neither read nor written.  It then holds what
  its streams send; `Stream.is_full` asks them to stop.
* What clients make the server hold is counted, and bounded for all connections
  together: `HTTP2Server.hold` bounds buffered input, and the site's quotas bound long
  messages and unsent responses.
* Large responses are counted apart (`kvdb.api.http2.held`), and others overtake them.
* The acknowledgement of a PING waits for other output, up to `ACKNOWLEDGE_SECONDS`, and
  follows it.  Clients made with gRPC's library for Go send a PING for each response
  that arrives while none is in flight, to measure the bandwidth.
* A stream beyond the limits is refused alone, with the reason.
* A connection with a response in progress stays open however long its client reads
  nothing: the handler decides how long to wait, and a watch waits indefinitely.
* A connection is idle if it has no streams to serve, and nothing arrives.  What is
  unsent then is dropped with it.
* The GOAWAY for a refused client waits until the connection is quiet, unless the
  refusals go on.  Python's h2, and so grpclib and httpx, accept no frame after it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cached_property
from itertools import islice
from typing import Any, Final

from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.api.http2.engine import CONNECTION_WINDOW, STREAM_WINDOW, Engine
from kvdb.api.http2.held import HeldResponses
from kvdb.api.http2.read_ahead import MAX_READ_AHEAD_BYTES, ReadAhead
from kvdb.api.http2.server import HTTP2Server
from kvdb.api.http2.stream import (
    CANCEL,
    CONNECTION_FULL_BYTES,
    ENHANCE_YOUR_CALM,
    FULL_BYTES,
    NO_ERROR,
    REFUSED_STREAM,
    Headers,
    StreamHandler,
    is_grpc,
)
from kvdb.common.large_reads import SMALL_READ_BYTES
from kvdb.common.unread_input import UnreadInput, has_input
from kvdb.core.telemetry.limits import Limit

log = Logger(namespace="kvdb.http2")

INPUT_PIECE_BYTES: Final = 8 << 10
"""Bytes of an HTTP/2 connection's input that are processed in one step.  Between steps,
the rest is postponed if the reactor should first run other work."""

WRITE_BYTES: Final = 64 << 10
"""The most bytes that an HTTP/2 connection passes to its transport in one write."""

MAX_HTTP2_UNSENT_BYTES: Final = 32 << 20
"""Bytes of unsent responses above which an HTTP/2 connection is aborted.  The handlers
of its requests normally stop writing much earlier, at `CONNECTION_FULL_BYTES`."""

CROWDED_BYTES: Final = 1 << 20
"""Unsent bytes of an HTTP/2 connection above which even responses of medium size are
held like large ones.  Thousands of them would exceed the quota for unsent responses."""

SPARING_BYTES: Final = FULL_BYTES // 4
"""Unsent bytes of an HTTP/2 connection above which its streams wait while the quota for
unsent responses is scarce.  With one more piece, it still does not count there."""

TINY_BYTES: Final = 1 << 10
"""The longest response that is never held.  The limits on streams bound their sum."""

MAX_SERVED_STREAMS: Final = 24_000
"""The most open streams on one HTTP/2 connection; further ones are refused.  Some
clients open a stream for each watch, so this is more than the number of watches that a
member accepts."""

MAX_COUNTED_STREAMS: Final = 48_000
"""The most open streams on all HTTP/2 connections together; further ones are refused.
Each takes about 2 KiB, besides what the handler of its request holds."""

UNCOUNTED_STREAMS: Final = 64
"""How many streams each HTTP/2 connection may open regardless of the limit for all
connections (`MAX_COUNTED_STREAMS`), so that a few clients cannot lock out the
others."""

MAX_CHECKED: Final = 32
"""The most HTTP/2 streams that are examined at a time among those whose response ended
while the client was still sending its request.  Each is reset once its response has
been sent completely."""

SHORT_BYTES: Final = STREAM_WINDOW
"""The longest gRPC message or request body that an HTTP/2 client may send at once.  A
longer one must first get its share of the memory that a member allows for request
bodies."""

REQUEST_SECONDS: Final = 60.0
"""How long an HTTP/2 stream may stay open before it is reset, if the client has not
ended its request, is not in the middle of sending a gRPC message or a body, and no
response has begun."""

ARRIVE_SECONDS: Final = 20.0
"""How long a gRPC message or a request's body may take to arrive on an HTTP/2 stream
before the stream is reset.  Each `ARRIVE_BYTES` received add one second."""

ARRIVE_BYTES: Final = 16 << 10

ROOM_SECONDS: Final = 10.0
"""How long a long gRPC message or request body may wait for other requests to free
memory before its HTTP/2 stream is reset."""

UNREAD_SECONDS: Final = 60.0
"""How long an HTTP/2 client may leave output unread, or its flow-control windows
closed, before its connection is closed.  The limit does not apply while a response,
such as a watch, is still in progress."""

DRAIN_QUIET_SECONDS: Final = 0.15
"""How long the HTTP/2 connection of a refused client must be without streams before it
gets GOAWAY.  grpclib and httpx drop responses that they read together with a GOAWAY."""

DRAIN_SECONDS: Final = 2.0
"""Time from the first refusal on an HTTP/2 connection after which a further refusal is
followed by GOAWAY at once, even if streams are open."""

DRAINED_SECONDS: Final = 10.0
"""How long an HTTP/2 connection without streams stays open after the GOAWAY for a
refusal.  httpx reuses a connection for 5 s, and reads the GOAWAY only after it has
written its next request, which would fail on a closed socket."""

PING_BYTES: Final = 17
"""Length of a PING frame (RFC 9113, section 6.7)."""

PING: Final = 6
"""The frame type of PING in HTTP/2 (RFC 9113, section 6.7)."""

_RANGE_PATH: Final = re.compile(rb"/etcdserverpb\.KV/Range|/v3\w*/kv/range")

_EXHAUSTED: Final[Headers] = [
    (b":status", b"200"),
    (b"content-type", b"application/grpc"),
    (b"grpc-status", b"8"),
]
"""The headers that refuse a gRPC call with RESOURCE_EXHAUSTED.  They are used instead
of a reset of the stream, which could not carry a reason."""

_UNAVAILABLE: Final[Headers] = [
    (b":status", b"503"),
    (b"content-type", b"application/problem+json"),
    (b"retry-after", b"5"),
]
"""The headers (status 503) that refuse an HTTP/2 request other than a gRPC call when
too many streams are open.  A gRPC refusal has the HTTP status 200, which other clients
would take for a success."""

_UNAVAILABLE_BODY: Final = (
    b'{"type": "about:blank", "title": "Service Unavailable", "status": 503,'
    b' "detail": "%b; nothing was done", "reason": "unavailable"}\n'
)


class _Closed:
    """The handler of streams that are closed.  It ignores all events."""

    def received(self, data: bytes) -> None: ...

    def half_closed(self) -> None: ...

    def gone(self) -> None: ...

    def writable(self) -> None: ...

    def stopping(self) -> None: ...


_CLOSED: Final = _Closed()


class ServedStream:
    """
    One request and its response on an HTTP/2 connection, with the accounting of their
    memory and time.  It implements `kvdb.api.http2.stream.Stream`.

    @ivar is_plain: whether received data can go directly to the request's handler,
        because the stream is not paused and no partly received message is being
        tracked.
    @ivar has_response: whether the response has begun.
    @ivar is_counted: whether the stream counts against `MAX_COUNTED_STREAMS`.
    """

    handler: StreamHandler = _CLOSED
    is_plain = True
    has_response = False
    is_counted = False
    has_trailers = False
    _half_closed = False
    _is_closed = False
    _since = 0.0  # when the stream or its current message began
    _paused = False
    _held: list[bytes] | None = None  # arrived while paused
    _half_close_pending = False  # the client has half closed while paused
    _missing_bytes = 0  # of the message that is arriving
    _arrived_bytes = 0  # of the arriving message, since `expect`
    _waits = False  # the arriving message waits for admission to the quota
    _admitted = False
    _window = STREAM_WINDOW
    _held_bytes = 0  # charged to `HTTP2Server.hold`
    _message_bytes = 0  # the arriving message's part of `_held_bytes`

    def __init__(
        self, connection: HTTP2Connection, number: int, headers: Headers
    ) -> None:
        self.connection = connection
        self.number = number
        self.headers = headers
        self._since = connection.server.now

    @property
    def local_address(self) -> Any:
        return self.connection.local_address

    @property
    def address(self) -> str:
        return self.connection.address

    @property
    def certificate_name(self) -> str | None:
        return self.connection.certificate_name

    @property
    def has_certificate(self) -> bool | None:
        return getattr(self.connection.transport, "has_certificate", None)

    # The response.

    @property
    def is_full(self) -> bool:
        return self._has_more_than(FULL_BYTES)

    @property
    def is_half_full(self) -> bool:
        return self._has_more_than(FULL_BYTES // 2)

    def _has_more_than(self, most: int) -> bool:
        connection = self.connection
        if self._is_closed or not (
            connection.is_full_for(self.number, most) or connection.must_spare_quota
        ):
            return False
        connection.full_streams[self] = None
        return True

    @property
    def is_congested(self) -> bool:
        if self._is_closed or not self.connection.is_congested:
            return False
        self.connection.full_streams[self] = None
        return True

    @property
    def is_queued(self) -> bool:
        return self.connection.held.is_queued(self.number)

    def hold(self, length: int) -> bool:
        connection = self.connection
        if length <= SMALL_READ_BYTES and not (
            length > TINY_BYTES and connection.is_crowded
        ):
            return False
        return not self._is_closed and connection.held.add(self.number, length)

    def inform(self, headers: Headers) -> None:
        if not self._is_closed:
            self.connection.engine.inform(self.number, headers)
            self.connection.written(0)

    def respond(self, headers: Headers) -> None:
        if not self._is_closed:
            self.has_response = True
            if self._message_bytes:
                self.count_message(-self._message_bytes)
            self.connection.engine.respond(self.number, headers, False)
            self.connection.written(0)

    def send(self, data: bytes) -> None:
        if not self._is_closed:
            self.connection.engine.send(self.number, data)
            self.connection.written(len(data))

    def end(self, trailers: Headers) -> None:
        if self._is_closed:
            return
        connection = self.connection
        if self.has_response:
            connection.engine.end(self.number, trailers)
        else:
            connection.engine.respond(self.number, trailers, True)
        if not self._half_closed:
            connection.ended_early[self.number] = None
        self.close()
        connection.written(0)

    def respond_whole(self, headers: Headers, body: bytes, trailers: Headers) -> None:
        if self._is_closed:
            return
        connection = self.connection
        if len(body) > TINY_BYTES:
            self.hold(len(body))
        connection.engine.respond_whole(self.number, headers, body, trailers)
        if not self._half_closed:
            connection.ended_early[self.number] = None
        self.close()
        connection.written(len(body))

    def reset(self, code: int) -> None:
        if not self._is_closed:
            self.connection.engine.reset(self.number, code)
            self.close()
            self.connection.written(0)

    def drain(self) -> None:
        self.connection.drain(self.number)

    def close(self) -> StreamHandler:
        """
        Remove the stream from its connection, and release its share of all quotas.

        @return: the stream's handler, which gets no further calls.  The stream drops
            its reference, because a cycle would leave both to the garbage collector.
        """
        self._is_closed = True
        connection = self.connection
        connection.streams.pop(self.number, None)
        if connection.full_streams:
            connection.full_streams.pop(self, None)
        if self._waits or self._admitted:
            connection.server.intake.release(self)
        if self.is_counted:
            self.is_counted = False
            connection.server.counted_streams -= 1
        if self._held_bytes:
            self.count(-self._held_bytes)
        self._held = None
        handler, self.handler = self.handler, _CLOSED
        return handler

    def count(self, change: int) -> None:
        """
        Add `change` to the bytes of request data that this stream buffers, which count
        against a memory limit for all HTTP/2 connections.
        """
        self._held_bytes += change
        self.connection.server.hold(self.connection, change)

    # The request.

    def receive(self, data: bytes) -> None:
        """
        Take the next part of the request's body.  Buffer it if the stream is paused;
        otherwise update the memory accounting and pass it to the request's handler.
        """
        if self._paused:
            if self._held is None:
                self._held = []
            self._held.append(data)
            self.count(len(data))
            return
        if self._missing_bytes:
            self._arrived_bytes += len(data)
            self._missing_bytes = max(self._missing_bytes - len(data), 0)
            self.is_plain = not self._missing_bytes
            if self._waits:
                self.count_message(len(data))
        elif not self.has_response:
            self.count_message(len(data))
        self.handler.received(data)

    def half_close(self) -> None:
        """
        Notify the request's handler that the client has sent the whole request.  If the
        stream is paused, do so when it resumes.
        """
        if self._paused:
            self._half_close_pending = True
        else:
            self._half_closed = True
            if self._message_bytes:
                self.count_message(-self._message_bytes)
            self.handler.half_closed()

    def pause(self) -> None:
        if not (self._is_closed or self._paused):
            self._paused = True
            self._regulate()

    def resume(self) -> None:
        if self._is_closed or not self._paused:
            return
        self._paused = False
        self._since = self.connection.server.now
        held, self._held = self._held or [], None
        for place, data in enumerate(held):
            self.count(-len(data))
            self.receive(data)
            if self._is_closed:
                return
            if self._paused:
                self._held = held[place + 1 :]
                return
        self._regulate()
        if self._half_close_pending:
            self.half_close()

    def expect(self, length: int, arrived: int = 0) -> None:
        if self._is_closed:
            return
        self._since = self.connection.server.now
        self._missing_bytes, self._arrived_bytes = length - arrived, 0
        if self._message_bytes:
            self.count_message(-self._message_bytes)
        intake = self.connection.server.intake
        if self._waits or self._admitted:
            self._waits = self._admitted = False
            intake.release(self)
        if length > SHORT_BYTES:
            self._admitted = intake.admit(self, length)
            self._waits = not self._admitted
        if length and not self._admitted:
            self.count_message(arrived if self._waits else length)
        self._regulate()

    def admitted(self) -> None:
        """
        Reopen the stream's flow-control window, because the long message that the
        client is sending has now been granted memory.
        """
        self._waits, self._admitted = False, True
        self.count_message(-self._message_bytes)
        self._since = self.connection.server.now
        self._regulate()

    def count_message(self, change: int) -> None:
        """
        Add `change` to the bytes that the partly received request message counts
        against the memory limit for all HTTP/2 connections.
        """
        self._message_bytes += change
        self.count(change)

    def _regulate(self) -> None:
        """
        Set the stream's flow-control window: zero while the stream is paused or waits
        for memory, and otherwise wide enough for the arriving message.
        """
        self.is_plain = not (self._paused or self._missing_bytes)
        window = min(max(self._missing_bytes, STREAM_WINDOW), CONNECTION_WINDOW)
        if self._paused or self._waits:
            window = 0
        if window != self._window:
            self._window = window
            self.connection.engine.window(self.number, window)
            self.connection.written(0)

    def check(self, now: float) -> None:
        """
        Reset the stream if its request takes too long to arrive, or has waited too long
        for memory.
        """
        seconds = now - self._since
        if seconds < ROOM_SECONDS or self._paused or self._half_closed:
            return
        if self._waits:
            self._abort(ENHANCE_YOUR_CALM, Limit.BODY_MEMORY)
        elif self._missing_bytes:
            if seconds >= ARRIVE_SECONDS + self._arrived_bytes / ARRIVE_BYTES:
                self._abort(CANCEL, Limit.ARRIVAL_TIME)
        elif not self.has_response and seconds >= REQUEST_SECONDS:
            self._abort(CANCEL, Limit.ARRIVAL_TIME)

    def _abort(self, code: int, limit: Limit) -> None:
        self.connection.server.limit_hits.hit(limit)
        handler = self.handler
        self.reset(code)
        handler.gone()


def _may_write(headers: Headers) -> bool:
    """Whether a request is anything but an ordinary read of either API."""
    fields = dict(headers)
    if fields.get(b":method") == b"POST":
        return not _RANGE_PATH.fullmatch(fields.get(b":path", b""))
    return fields.get(b":method") not in (b"GET", b"HEAD")


class HTTP2Connection(Protocol):
    """
    One client's HTTP/2 connection.  It moves bytes between the transport and the
    protocol state machine (`Engine`), and gives each request a `ServedStream` with a
    handler.

    @ivar streams: the streams that are being served, by their number.
    @ivar full_streams: the streams whose handlers have stopped writing because too much
        is unsent, and wait to be told to continue.
    @ivar ended_early: the numbers of streams whose response ended before their request.
        Each is reset once its response is sent.
    @ivar unsent: bytes of response bodies that are queued in the state machine.
    @ivar held: the large responses among them.
    @ivar held_bytes: bytes of request data that the connection's streams buffer.
    @ivar closing: whether the connection is closing, and ignores what it receives.
    @ivar is_cut: whether the connection was aborted, and will be lost soon.
    """

    transport: Any
    address = ""
    local_address: Any = None
    unsent = 0
    write_count = 0
    held_bytes = 0
    closing = False
    waiting = arriving = unread = False  # `Site` reads these; only HTTP/1 sets them
    is_cut = False
    _is_reading_paused = False
    _full = False  # the transport holds more than its bound
    _dirty = False  # there may be output, and it will be flushed
    _unprocessed = b""  # received, and not processed yet
    _last_begun = 0  # the number of the newest stream
    _queued = False  # the connection waits for a later turn
    _is_in_unsent_quota = False
    _flushed_unsent = 0  # what the last flush has left, without the held responses
    _has_received = True  # something was received since the last check
    _since = 0.0  # when the connection became idle, full or closing
    refuses: Callable[[bytes], bool] | None = None  # see `kvdb.api.http.site.Site`
    _acknowledgement = b""  # of a PING, not sent yet
    _refused_at: float | None = None  # the first refusal, while GOAWAY is pending
    _goaway_after = 0  # the stream whose response GOAWAY follows at once
    _quiet_call: IDelayedCall | None = None
    _is_drained = False  # the last frame was sent, and the client should close

    def __init__(self, server: HTTP2Server[HTTP2Connection]) -> None:
        self.server = server
        self.engine = Engine(self)
        self.held = HeldResponses(server.turns.large_reads, self, self.engine)
        self.streams: dict[int, ServedStream] = {}
        self.full_streams: dict[ServedStream, None] = {}
        self.ended_early: dict[int, None] = {}
        self._has_sent_goaway = False
        self._unread = UnreadInput(server.clock, server.turns.note_pile_up)
        self._ahead = ReadAhead()

    def connectionMade(self) -> None:
        """
        Note the addresses, register for flow control, and queue the SETTINGS frame.
        """
        self._since = self.server.now
        self.address = str(getattr(self.transport.getPeer(), "host", ""))
        self.local_address = self.transport.getHost()
        self.transport.registerProducer(self, True)
        self.written(0)

    @cached_property
    def certificate_name(self) -> str | None:
        """The common name in the client's certificate, if it has one."""
        name = getattr(self.transport, "certificate_name", None)
        return None if name is None else str(name)

    @property
    def is_congested(self) -> bool:
        """Whether the transport's buffer is full, so that no stream can send now."""
        return self._full

    @property
    def is_crowded(self) -> bool:
        """Whether responses of medium size should be held, and there is room for it."""
        return (
            self._small_unsent > CROWDED_BYTES or self.server.unsent.is_scarce
        ) and self.server.turns.large_reads.has_spare_room(self)

    @property
    def _small_unsent(self) -> int:
        return self.unsent - self.held.unsent

    @property
    def busy(self) -> bool:
        """Whether a stream is open, a response is unsent, or input is unprocessed."""
        return bool(self.streams or self.unsent or self._unprocessed)

    # Receiving.

    def dataReceived(self, data: bytes) -> None:
        if self.closing or self._is_drained:
            return
        self._has_received = True
        if self._ahead.size or (self._unprocessed and self._unread.is_pile_of_reads):
            self._read_ahead(data)
            return
        self._ahead.follow(data)
        self._dirty = True
        # For speed, the socket is not asked after a short read.
        is_long = len(data) > INPUT_PIECE_BYTES
        self._unread.was_read(has_more=is_long and has_input(self.transport))
        if self.server.turns.streams.is_over():
            self._wait_for_turn()
        if self._queued or self._unprocessed or len(data) > INPUT_PIECE_BYTES:
            self._unprocessed += data
            self._process_input()
        else:
            self.engine.receive(data)
        self._flush()

    def _process_input(self) -> None:
        """
        Feed buffered input to the HTTP/2 state machine piece by piece.  Postpone the
        rest if this iteration of the reactor's event loop has used up its time, or the
        transport's send buffer is full.
        """
        data, start = self._unprocessed, 0
        while start < len(data) and not (self._queued or self._full or self.closing):
            self.engine.receive(data[start : start + INPUT_PIECE_BYTES])
            start += INPUT_PIECE_BYTES
            while start >= len(data) and self._ahead.size:
                data, start = self._take_piece(), 0
            if start < len(data) and self.server.turns.streams.is_over():
                self._unread.was_postponed()
                self._wait_for_turn()
        self._unprocessed = data[start:]
        if not self._unprocessed:
            self._ahead.cancelled.clear()  # streams that the engine has refused
        self._regulate()

    def _wait_for_turn(self) -> None:
        # Not in the queue of bulk work, which would hold up the short calls that share
        # this connection.
        self._queued = True
        self.server.turns.streams.wait(self)

    def _regulate(self) -> None:
        """
        Pause reading the socket while the transport's send buffer is full or received
        data is still unprocessed, unless the connection reads ahead.
        """
        stop = self._full or (bool(self._unprocessed) and not self._may_read_ahead())
        if stop == self._is_reading_paused or self.closing:
            return
        self._is_reading_paused = stop
        if stop:
            self.transport.pauseProducing()
        else:
            self.transport.resumeProducing()

    def _read_ahead(self, data: bytes) -> None:
        before = self._ahead.size
        for start in range(0, len(data), INPUT_PIECE_BYTES):
            self._ahead.add(data[start : start + INPUT_PIECE_BYTES], self._last_begun)
        self.server.read_ahead_bytes += self._ahead.size - before
        self._regulate()

    def _take_piece(self) -> bytes:
        """Return the next piece of the input that was read ahead."""
        before, data = self._ahead.size, self._ahead.take()
        self.server.read_ahead_bytes += self._ahead.size - before
        self._unread.was_read(has_more=self._ahead.size > 0)
        return data

    def _may_read_ahead(self) -> bool:
        return (
            self._unread.is_pile_of_reads
            and self._ahead.size < MAX_READ_AHEAD_BYTES
            and self.server.read_ahead_bytes < self.server.max_held_bytes
        )

    def next_turn(self) -> None:
        """
        Continue the input and output that were postponed because an earlier iteration
        of the reactor's event loop had used up its time.
        """
        self._queued = False
        self._dirty = True
        try:
            self._process_input()
            self._flush()
        except Exception:
            # As Twisted does if a protocol raises an exception.
            log.failure("a connection failed unexpectedly")
            self.transport.abortConnection()

    # Events of the engine.

    def begun(self, number: int, headers: Headers) -> None:
        self._last_begun = number
        if number in self._ahead.cancelled:
            self._ahead.cancelled.remove(number)
            if not _may_write(headers):  # a write may be the release of a lock
                return
        stream = ServedStream(self, number, headers)
        self.streams[number] = stream
        if len(self.streams) > UNCOUNTED_STREAMS and not self._admit(stream):
            return
        if self.refuses is not None and self.refuses(dict(headers).get(b":path", b"")):
            stream.reset(REFUSED_STREAM)
            self.server.clock.callLater(0, self.loseConnection)
            return
        if self._unread.is_behind:
            self._unread.count_request(may_write=_may_write(headers))
        handler = self.server.service(stream)
        if number in self.streams:  # not ended yet
            stream.handler = handler
        # A stream can stay open for long, and its headers count against no quota.
        stream.headers = ()

    def _admit(self, stream: ServedStream) -> bool:
        """
        Count a new stream against the limits on open streams, and return true.  If a
        limit is reached, respond with an error instead, and return false.
        """
        if len(self.streams) > MAX_SERVED_STREAMS:
            reason = b"a connection can have at most %d open calls" % MAX_SERVED_STREAMS
        elif self.server.counted_streams >= MAX_COUNTED_STREAMS:
            reason = b"a member can have at most %d open calls" % MAX_COUNTED_STREAMS
        else:
            stream.is_counted = True
            self.server.counted_streams += 1
            return True
        self.server.limit_hits.hit(Limit.HTTP2_STREAMS)
        if is_grpc(stream.headers):
            stream.end([*_EXHAUSTED, (b"grpc-message", reason)])
        else:
            stream.respond(_UNAVAILABLE)
            if dict(stream.headers).get(b":method") != b"HEAD":
                stream.send(_UNAVAILABLE_BODY % reason)
            stream.end(())
        return False

    def data(self, number: int, data: bytes, is_last: bool) -> None:
        stream = self.streams.get(number)
        if stream is not None:
            if stream.is_plain:
                # For speed, the usual case bypasses `ServedStream.receive`.
                if not (is_last or stream.has_response):
                    stream.count_message(len(data))
                stream.handler.received(data)
            else:
                stream.receive(data)

    def trailers(self, number: int) -> None:
        stream = self.streams.get(number)
        if stream is not None:
            stream.has_trailers = True

    def half_closed(self, number: int) -> None:
        stream = self.streams.get(number)
        if stream is not None:
            stream.half_close()
        elif self.ended_early:
            self.ended_early.pop(number, None)

    def gone(self, number: int) -> None:
        stream = self.streams.get(number)
        if stream is not None:
            stream.close().gone()
        elif self.ended_early:
            self.ended_early.pop(number, None)

    # Sending.

    def written(self, length: int) -> None:
        """
        Note that a stream has queued output, including `length` bytes of response body,
        and schedule writing it to the transport.
        """
        self.unsent += length
        if not self._dirty:
            self._dirty = True
            self.server.flush_later(self)

    def flush(self) -> None:
        """
        Write the connection's queued HTTP/2 frames to the transport, if there may be
        any.
        """
        if self._dirty:
            self._flush()

    def _flush(self) -> None:
        self._dirty = False
        if self.closing:
            return
        engine = self.engine
        while not (self._full or self.closing):
            data = engine.to_send(WRITE_BYTES)
            if data and len(data) < WRITE_BYTES:  # it ends with a frame
                data = self._delay_ping_reply(data)
            if data:
                self.write_count += 1
                self.transport.write(data)
            if len(data) < WRITE_BYTES and not (
                self.ended_early and self._reset_finished_streams()
            ):
                break
        if before := self.unsent:
            self.unsent = engine.unsent()
            if self.held.unsent and self.unsent != before:
                self.held.recount()
        self._flushed_unsent = self.unsent - self.held.unsent
        if self.unsent > FULL_BYTES or self._is_in_unsent_quota:
            self._count_unsent()
        if self.full_streams:
            self._wake_handlers()
        if engine.is_closed and not self._is_drained:
            if engine.is_flooded:
                self.server.limit_hits.hit(Limit.HTTP2_FRAMES)
            self._close()
        elif self._refused_at is not None:
            self._continue_drain()

    def _delay_ping_reply(self, data: bytes) -> bytes:
        """
        Return the bytes to write now, given `data`, the last of the connection's
        pending HTTP/2 frames.

        A lone reply to a PING is held back and appended to the next output.  That saves
        a write, and Go's gRPC clients send no further PING in the meantime.
        """
        held = self._acknowledgement
        if held:
            self._acknowledgement = b""
            return data + held
        if len(data) == PING_BYTES and data[3] == PING:
            self._acknowledgement = data
            self.server.acknowledge_later(self)
            return b""
        return data

    def acknowledge(self) -> None:
        """
        Send the reply to a client's PING.  The reply was delayed so that it could share
        a write with other output, but none came in time.
        """
        if self._full:  # the output so far may end in the middle of a frame
            self.server.acknowledge_later(self)
        elif self._acknowledgement and not self.closing:
            self.transport.write(self._acknowledgement)
            self._acknowledgement = b""

    def _reset_finished_streams(self) -> bool:
        """
        Reset streams whose response is sent but whose request has not ended, so that
        the client stops sending (RFC 9113, section 8.1).  Return whether any was reset.
        """
        found = False
        for number in list(islice(self.ended_early, MAX_CHECKED)):
            del self.ended_early[number]
            if self.engine.is_sent(number):
                # An earlier reset would have dropped the unsent part of the response.
                self.engine.reset(number, NO_ERROR)
                found = True
            else:
                self.ended_early[number] = None  # the last one to be checked again
        return found

    def _count_unsent(self) -> None:
        quota, unsent = self.server.unsent, self._small_unsent
        if unsent > MAX_HTTP2_UNSENT_BYTES:
            self.server.cut(self, Limit.UNSENT_MEMORY)
        elif unsent > FULL_BYTES:
            self._is_in_unsent_quota = True
            quota.recount(self, unsent)
        else:
            self._is_in_unsent_quota = False
            quota.release(self)

    @property
    def must_spare_quota(self) -> bool:
        """
        Whether long responses must wait, because the quota for unsent responses is
        scarce, and no stream can send now or it is not known yet whether one can.  The
        streams' own bounds do not suffice: enough of them would exceed the quota,
        although their clients read.
        """
        if self.unsent <= SPARING_BYTES or not self.server.unsent.is_scarce:
            return False
        return self._small_unsent - self._flushed_unsent > SPARING_BYTES or (
            self._small_unsent > SPARING_BYTES
            and (self._full or self.engine.is_window_used_up)
        )

    def is_full_for(self, number: int, most: int) -> bool:
        """
        Whether stream `number` has more than `most` unsent bytes, or the connection has
        more than `CONNECTION_FULL_BYTES`.
        """
        return self.unsent > most and (
            self._small_unsent > CONNECTION_FULL_BYTES
            or self.engine.unsent(number) > most
        )

    def _wake_handlers(self) -> None:
        """
        Tell handlers that stopped writing because their stream had too much unsent data
        to continue, if enough has been sent.  The remaining handlers are postponed once
        this iteration of the reactor's event loop has used up its time.
        """
        if self.must_spare_quota:
            return  # the client's next read or window update leads here again
        for stream in list(self.full_streams):
            if self._small_unsent > CONNECTION_FULL_BYTES or self.closing:
                return
            if stream not in self.full_streams:
                continue  # an earlier handler has ended it
            if not self.is_full_for(stream.number, FULL_BYTES // 2):
                # Waiting until half is sent lets the handler write more than a little.
                del self.full_streams[stream]
                stream.handler.writable()
                if self.full_streams and self.server.turns.is_over():
                    self._wait_for_turn()
                    return

    # The transport.

    def pauseProducing(self) -> None:
        """Stop reading and writing, because the transport's buffer is full."""
        self._full = True
        self._since = self.server.now
        self._regulate()

    def resumeProducing(self) -> None:
        """Resume reading and writing, because the transport has sent its buffer."""
        self._full = False
        self._since = self.server.now
        self._dirty = True
        self._process_input()
        self._flush()

    def stopProducing(self) -> None:
        """Do nothing: `connectionLost` cleans up after a lost connection."""

    def loseConnection(self) -> None:
        """Close the connection once the written data was sent."""
        self.go_away()
        self._close()

    def drain(self, number: int) -> None:
        """
        Arrange for a GOAWAY, because the request on stream `number` is being refused.
        """
        if self._has_sent_goaway or self._goaway_after:
            return
        now = self.server.clock.seconds()
        if self._refused_at is None:
            self._refused_at = now
        elif now - self._refused_at >= DRAIN_SECONDS:
            self._goaway_after = number

    def _continue_drain(self) -> None:
        """After a flush, send the pending GOAWAY or restart the wait for quiet."""
        self._cancel_quiet_call()
        if self._full or self.closing:
            return
        number = self._goaway_after
        if number and number not in self.streams and not self.engine.unsent(number):
            self._send_away()
        elif not self.busy:
            self._quiet_call = self.server.clock.callLater(
                DRAIN_QUIET_SECONDS, self._send_away
            )

    def _cancel_quiet_call(self) -> None:
        call, self._quiet_call = self._quiet_call, None
        if call is not None and call.active():
            call.cancel()

    def _send_away(self) -> None:
        """Send a refused client its GOAWAY, and let its open streams go on."""
        self._refused_at, self._has_sent_goaway = None, True
        self.acknowledge()  # or the reply to a PING would follow the GOAWAY
        if self.busy:
            self.engine.announce_goaway()
        else:
            # Only if GOAWAY names the last stream does httpx repeat its next request on
            # a new connection, instead of failing it.
            self.engine.goaway()
            self._is_drained = True
        self._flush()

    def go_away(self) -> None:
        """
        Send GOAWAY so that the client sends no new requests, and ask the handlers of
        open-ended streams, such as watches, to end them.
        """
        self._refused_at, self._has_sent_goaway = None, True
        self._cancel_quiet_call()
        if self._is_drained:
            self._close()
        elif not self.closing:
            self.engine.goaway()
            for stream in list(self.streams.values()):
                if stream.number in self.streams:  # no earlier handler has ended it
                    stream.handler.stopping()
            self._flush()

    def _close(self) -> None:
        if self.closing:
            return
        self.closing = True
        self._since = self.server.now
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def cut(self) -> None:
        """Abort the connection, discarding its unsent output."""
        self.closing = self.is_cut = True
        self.server.held_bytes -= self.held_bytes
        self.held.drop()
        self.transport.abortConnection()

    def cut_stalled(self) -> None:
        """Abort the connection, because its unread responses keep others waiting."""
        self.server.cut(self, Limit.RESPONSE_MEMORY)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.closing = True
        self._unprocessed = b""
        self.server.read_ahead_bytes -= self._ahead.size
        self._ahead = ReadAhead()
        self._cancel_quiet_call()
        self.server.forget(self)
        for stream in list(self.streams.values()):
            if stream.number in self.streams:  # no earlier handler has ended it
                stream.close().gone()
        self.engine.discard()
        self.held.drop()

    # Periodic checks.

    def seconds_in_activity(self, now: float) -> float:
        """Return for how many seconds the connection has been idle, or closing."""
        return 0.0 if self._has_received and not self.closing else now - self._since

    def check(self, now: float) -> None:
        """Close the connection or reset its streams if they exceed a time limit."""
        if self.closing:
            return
        if unread := self.held.check(now, UNREAD_SECONDS):
            self._end_unread(unread)
            if self.closing:
                return
        if self._full:
            if now - self._since < UNREAD_SECONDS:
                return
            if not any(stream.has_response for stream in self.streams.values()):
                # With a response in progress, its handler decides how long to wait.
                self.server.cut(self, Limit.UNREAD_TIME)
                return
        elif self._has_received or self.streams:
            self._has_received = False
            self._since = now
        else:
            longest = UNREAD_SECONDS if self.unsent else self.server.idle_seconds
            if self._is_drained:
                longest = min(longest, DRAINED_SECONDS)
            if now - self._since >= longest:
                if self.unsent:
                    self.server.limit_hits.hit(Limit.UNREAD_TIME)
                self.loseConnection()
                return
        for stream in list(self.streams.values()):
            stream.check(now)

    def _end_unread(self, streams: list[int]) -> None:
        """Drop the large responses that the client does not read."""
        if self._full and self.server.now - self._since >= UNREAD_SECONDS / 2:
            # Not even a reset could be sent.
            self.server.cut(self, Limit.UNREAD_TIME)
            return
        self.server.limit_hits.hit(Limit.UNREAD_TIME)
        for number in streams:
            self.engine.reset(number, CANCEL)
        self._flush()
