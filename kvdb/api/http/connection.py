"""
A client's HTTP/1.1 connection: ordinary requests on keys and leases are handled by the
fast path, all others by twisted.web.

::

              request of the fast path complete        response written
    READING ------------------------------------> ASKED -----------------------+
      ^  |                                                                     |
      |  |  any other request                                                  |
      |  +-----------> DELEGATED --- request complete -------> HANDLING --+    |
      |                                                                   |    |
      +--------------------------- response written ----------------------+----+

    loseConnection() changes any state to CLOSING, in which received data is discarded.

In every state, no request is taken while the transport holds more unsent data than its
bound (`_is_transport_full`), the connection waits for its turn (`_waits_for_turn`), or
a body waits to be admitted (`waiting`).

Rules:

* One request at a time, in order.  Pipelined requests are buffered up to
  `MAX_PIPELINED_BYTES`; beyond that the connection is not read.
* The fast path gets a request only in READING, with its complete head; twisted.web gets
  all other bytes unchanged.
* Unsent data of a connection is at most its transport's bound (64 KiB, Twisted's
  `bufferSize`) and one response.
* In one turn of the reactor a connection gets at most `TURN_BYTES` and one response, or
  `TURN_SECONDS` of twisted.web's time and one request.  Then it waits for its next turn
  (`kvdb.common.lanes`).
* A request waits while its lane has no time, unless the fast path serves it for one
  key.
* A long body is read once it is admitted (`kvdb.api.http.body_quota`); the time until
  then does not count against the client's time limit.
* A connection that begins with the preface of HTTP/2 is passed on (`Site.switch`).
* No timestamps are taken for each request: `Site` checks periodically whether a
  connection is still in the same activity (`seconds_in_activity`).
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable
from functools import cached_property
from typing import Any, Final, Protocol

from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web import http

from kvdb.api.http.body_quota import SHORT_BODY_BYTES, BodyQuota
from kvdb.api.http.responses import Problem, plain_response
from kvdb.api.http.unsent import UnsentQuota
from kvdb.common.lanes import TURN_SECONDS, Lane, Turns
from kvdb.common.large_reads import SMALL_READ_BYTES
from kvdb.core.telemetry.histogram import Histogram
from kvdb.core.telemetry.limits import Limit, LimitHits

log = Logger(namespace="kvdb.http")

_TLS_RECORD: Final = b"\x16\x03"
"""The first bytes of a TLS handshake.  No HTTP request begins with these bytes."""

_NO_TLS: Final = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n"
"""The response to a client that begins a TLS handshake on a plain HTTP port."""

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The bytes that a client sends first on an HTTP/2 connection (RFC 9113, 3.4)."""

MAX_REQUEST_LINE_BYTES: Final = 52 << 10
"""The longest request line.  A list request needs this much for its `prefix` and
`start` if both are keys of the maximum length with every byte percent-encoded."""

MAX_LENGTH_DIGITS: Final = 100
"""The most digits of a `Content-Length`.  Twisted passes it to `int`, which raises an
exception for a very long number."""

_LONG_LENGTH: Final = re.compile(
    rb"content-length:[ \t]*[0-9]{%d}" % (MAX_LENGTH_DIGITS + 1), re.IGNORECASE
)

MAX_PIPELINED_BYTES: Final = 1 << 16
"""Bytes of pipelined requests that a connection buffers before it stops reading its
socket.  One read of the socket may exceed the limit."""

TURN_BYTES: Final = 2 << 20
"""Bytes of responses that one connection may send in one iteration of the reactor's
event loop.  Its further requests wait for a later iteration, so that other connections
are served too.  The last response may exceed the limit."""

Counted = tuple[str, str, int]
"""The labels under which metrics count a request: route, method and status."""


class Exchange(Protocol):
    """
    A request that the fast path has recognized by its head.

    @ivar body_start, body_end: offsets in the data that begins with the request.
    @ivar is_light: whether postponing the request would cost about as much as serving
        it.
    """

    body_start: int
    body_end: int
    is_light: bool

    def start(self, data: bytes) -> None:
        """
        Serve the request, which is complete in `data`.  The connection's `respond` is
        called with the response, perhaps immediately.
        """

    def hang_up(self) -> None:
        """Stop serving the request, because its connection was lost."""


class FastPath(Protocol):
    """Serves the most frequent requests without twisted.web, which saves CPU time."""

    def match(self, data: bytes, connection: HTTPConnection) -> Exchange | None:
        """
        Return the request at the start of `data`, whose body may be incomplete, or None
        if it must be left to twisted.web.
        """

    def send(self, transport: Any, response: bytes) -> None:
        """
        Write an encoded response to `transport`.  While the member is completing
        several requests in a row, postpone the write until the last of them is
        complete.
        """


class HTTP2(Protocol):
    """
    The server for HTTP/2 connections (`kvdb.api.http2.server`), as seen by the HTTP/1.1
    server (`Site`), which accepts all connections and hands over those that use HTTP/2.
    """

    def accept(self) -> Any:
        """
        Return the Twisted protocol object for a new HTTP/2 connection.  It has the same
        attributes and methods as `HTTPConnection` for enforcing time limits and
        closing.
        """

    def check(self) -> None:
        """Enforce the time limits of all HTTP/2 connections, every `SWEEP_SECONDS`."""

    def stop(self) -> None:
        """Make all HTTP/2 connections refuse new requests, because the server stops."""


class ConnectionSite(Protocol):
    """
    The parts of the HTTP server (`kvdb.api.http.site.Site`) that each HTTP/1.1
    connection uses: the sharing of time and memory between connections, the metrics,
    and the switch to HTTP/2.
    """

    turns: Turns
    intake: BodyQuota
    unsent: UnsentQuota
    limit_hits: LimitHits
    counts: dict[Counted, int]
    histograms: dict[str, Histogram]
    http2: HTTP2 | None

    def full_lane(self, method: bytes, target: bytes) -> Lane | None:
        """Return the lane in which a request for `target` must wait, if it must."""

    def speaks_tls(self, peer: Any) -> None:
        """Log that the client at `peer` began a TLS handshake on a plain HTTP port."""

    def switch(self, channel: HTTPConnection, data: bytes) -> None:
        """Pass the connection `channel` to HTTP/2, with the data received so far."""


class State(enum.Enum):
    """
    What an HTTP/1.1 connection is doing with its current request.

    @ivar READING: the connection waits for a request, or for the body of one that the
        fast path has recognized.
    @ivar ASKED: the fast path has a complete request, and has not responded yet.
    @ivar DELEGATED: twisted.web is receiving a request.
    @ivar HANDLING: twisted.web has a complete request, and has not responded yet.
    @ivar CLOSING: the connection is closing, and discards what it receives.
    """

    READING = enum.auto()
    ASKED = enum.auto()
    DELEGATED = enum.auto()
    HANDLING = enum.auto()
    CLOSING = enum.auto()


READING: Final = State.READING
ASKED: Final = State.ASKED
DELEGATED: Final = State.DELEGATED
HANDLING: Final = State.HANDLING
CLOSING: Final = State.CLOSING

_TAKES_MORE: Final = (READING, DELEGATED, HANDLING)


def _method_and_target(data: bytes) -> tuple[bytes, bytes]:
    """The method and the target that begin `data`; empty until they have arrived."""
    words = data[:MAX_REQUEST_LINE_BYTES].split(b" ", 2)
    return (words[0], words[1]) if len(words) > 2 else (b"", b"")


class HTTPConnection(http.HTTPChannel):
    """
    One client's HTTP/1.1 connection.  It serves one request at a time: ordinary ones on
    keys and leases through the fast path, which bypasses twisted.web to save CPU time,
    and all others through twisted.web.

    @ivar fast_path: None if the fast path is disabled, or the connection was accepted
        beyond `--max-connections`.
    @ivar refuses: on a connection beyond `--max-connections`, returns whether a request
        for a given URL is refused; otherwise None.
    @ivar held_bytes: length of the received data that was not processed yet.
    @ivar waiting: whether reading is paused until there is memory for a request's body.
    """

    MAX_LENGTH = MAX_REQUEST_LINE_BYTES

    transport: Any
    requests: list[Any]
    site: ConnectionSite  # set by twisted.web, which creates the connection
    fast_path: FastPath | None = None
    refuses: Callable[[bytes], bool] | None = None
    state = READING
    waiting = False
    held_bytes = 0
    write_count = 0  # of the writes to a full transport
    _held: list[bytes]
    _needed_bytes = 0  # the length of the fast path's request that is arriving
    _exchange: Exchange | None = None  # the request that the fast path is serving
    _is_transport_full = False  # the transport holds more than its bound
    _waits_for_turn = False  # the next request waits for a later turn
    _has_turn = False  # the next input has waited for its turn already
    _is_taking_held = False  # keeps `_take_held` from recursing
    _uses_body_quota = False  # a body is admitted to the quota, or waits for admission
    _discards_next_body = False  # the body of the next request is to be discarded
    _has_unread_input = False  # the last response preceded the end of its request
    _turn_bytes_used = 0.0  # how much of this turn's `TURN_BYTES` is used
    _request_line = b"", b""  # the method and the target, which choose the lane
    _header_count = 0  # of the request that twisted.web is reading
    _last_write_bytes = 0
    _plain_count = 0  # requests that the fast path has responded to
    _plain_count_at_timeout = 0
    # The site limits the time for closing, and Twisted's own limit is shorter.
    abortTimeout = None  # type: ignore[assignment]
    _delegated_count = 0  # complete requests that twisted.web got
    _activity: tuple[bool, bool, bool, int] = (False, False, False, 0)
    _activity_since = 0.0

    def __init__(self) -> None:
        super().__init__()
        self._held = []

    @cached_property
    def address(self) -> str:
        """The client's IP address; empty on a Unix socket."""
        return str(getattr(self.transport.getPeer(), "host", ""))

    @property
    def busy(self) -> bool:
        """Whether a request is arriving or being handled."""
        return self.state is ASKED or bool(self._held) or bool(self.requests)

    @property
    def closing(self) -> bool:
        """Whether the connection is closing, and so discards what it receives."""
        return self.state is CLOSING

    @property
    def arriving(self) -> bool:
        """
        Whether a part of a request has arrived, and the server is waiting for the
        client to send the rest.  False if the rest is a body that the handler ignores,
        or if the server itself is postponing the request, because of unread responses
        or to serve others first.
        """
        if self.state is READING:
            return bool(self._held) and not (
                self._is_transport_full or self._waits_for_turn
            )
        return self.state is DELEGATED and not (
            self._ignores_body or self._waits_for_turn
        )

    @property
    def unread(self) -> bool:
        """Whether the next request must wait until the client reads its responses."""
        return self._is_transport_full and self.state is READING

    @property
    def _ignores_body(self) -> bool:
        """Whether a body is arriving that will be discarded."""
        return bool(self.requests) and bool(self.requests[-1].ignores_body)

    def seconds_in_activity(self, now: float) -> float:
        """
        Return for how many seconds the connection has been in its current activity:
        being idle, receiving or handling one request, waiting for memory for a
        request's body, or closing.

        The time counts from the first periodic call that saw the activity, so that
        requests need not read the clock.
        """
        finished = self._plain_count + self._delegated_count
        activity = (self.arriving, self.waiting, self.state is CLOSING, finished)
        if activity != self._activity:
            self._activity, self._activity_since = activity, now
        return now - self._activity_since

    @property
    def arrived_bytes(self) -> int:
        """Bytes received of the current request's body, capped at the body's limit."""
        if not self.requests:
            return self.held_bytes
        request = self.requests[-1]
        return int(min(request.received, request.max_body))

    @property
    def has_pipelined(self) -> bool:
        """Whether a part of a request after the current one has arrived."""
        return bool(self._held or self._buffer or any(self._dataBuffer))

    def drain(self) -> None:
        """
        Close the connection after twisted.web's current response, unless further
        requests have arrived, which would be lost.
        """
        if not self.has_pipelined:
            self.persistent = False

    def reject(self, response: bytes) -> None:
        """Write `response` and close the connection, in any state."""
        self.transport.write(response)
        self.loseConnection()

    # Receiving.

    def dataReceived(self, data: bytes) -> None:
        state = self.state
        if state is READING:
            if self._is_transport_full or self._waits_for_turn:
                self._hold_pipelined(data)
            elif self._held:
                self._hold(data)
                self._take_held()
                self._pause_if_body_waits()
            else:
                self._turn_bytes_used = 0.0  # a socket is read once in a turn
                self._process(data)
        elif state is DELEGATED:
            if self._waits_for_turn:
                self._hold_pipelined(data)
            elif not self._postpone(data):
                super().dataReceived(data)
                self._pause_if_body_waits()
        elif state is not CLOSING:
            self._hold_pipelined(data)

    def _hold(self, data: bytes) -> None:
        self._held.append(data)
        self.held_bytes += len(data)

    def _hold_pipelined(self, data: bytes) -> None:
        """Buffer data that arrives before the connection can take another request."""
        self._hold(data)
        self._regulate_reading()

    def _regulate_reading(self) -> None:
        """
        Pause reading the socket while too many pipelined requests are buffered, or a
        request's body waits for memory.  Otherwise resume reading, unless the
        transport's send buffer is full.
        """
        if self.state is CLOSING:
            return
        # The rest of an admitted body must be read, or the request would never end.
        ahead = self.held_bytes - self._needed_bytes
        if ahead > MAX_PIPELINED_BYTES or self.waiting:
            self.transport.pauseProducing()
        elif not self._is_transport_full:
            self.transport.resumeProducing()

    def _take_held(self) -> None:
        """Process buffered requests until one is incomplete or has to wait."""
        self._is_taking_held = True
        while (
            self._held
            and self.state is READING
            and not self._is_transport_full
            and not self._waits_for_turn
            and self.held_bytes >= self._needed_bytes
        ):
            data = b"".join(self._held)
            self._held.clear()
            self.held_bytes = self._needed_bytes = 0
            self._process(data)
            if self._held and self.state in _TAKES_MORE and self.site.turns.is_over():
                self._wait_for_turn()
        self._is_taking_held = False

    def _process(self, data: bytes) -> None:
        """
        Start serving the request at the start of `data`, through the fast path if that
        recognizes it, and otherwise through twisted.web.
        """
        fast_path = self.fast_path
        exchange = None if fast_path is None else fast_path.match(data, self)
        if exchange is None:
            # HTTP/2 has a lane of its own.
            is_http2 = PREFACE.startswith(data[: len(PREFACE)])
            if is_http2 or not self._postpone(data):
                self._delegate(data)
            return
        end = exchange.body_end
        if len(data) < end:
            # The body is incomplete.  Remember the request's length, so that the buffer
            # is not joined and parsed again for every piece that arrives.
            self._hold(data)
            self._needed_bytes = end
            self._admit(end - exchange.body_start)
            return
        if not exchange.is_light and self._postpone(data):
            return
        if len(data) > end:
            self._hold(data[end:])
        self.state = ASKED
        self._exchange = exchange
        exchange.start(data)

    # Turns.

    def _postpone(self, data: bytes) -> bool:
        """
        Keep `data` until a later turn of the reactor, if the lane of its request has
        no time left.  Return whether it was postponed.
        """
        if self._has_turn:
            self._has_turn = False
            return False
        if self.state is READING:
            self._request_line = _method_and_target(data)
        lane = self.site.full_lane(*self._request_line)
        if lane is None:
            return False
        self._waits_for_turn = True
        lane.wait(self)
        self._hold_pipelined(data)
        return True

    def _wait_for_turn(self) -> None:
        """
        Postpone this connection's pipelined requests, if it has any, to a later turn of
        the reactor, so that other connections are served first.
        """
        if self._held and not self._waits_for_turn and self.state is not CLOSING:
            self._waits_for_turn = True
            self.site.turns.wait(self)

    def next_turn(self) -> None:
        self._waits_for_turn = False
        self._turn_bytes_used = 0.0
        self._has_turn = True
        try:
            if self.state is DELEGATED and self._held:
                data = b"".join(self._held)
                self._held.clear()
                self.held_bytes = 0
                self.dataReceived(data)
            else:
                self._take_held()
            self._regulate_reading()
        except Exception:
            # As Twisted does if a protocol raises an exception.
            log.failure("a connection failed unexpectedly")
            self.transport.abortConnection()
        self._has_turn = False

    # Admission of long bodies.

    def _admit(self, length: int) -> None:
        """
        Reserve memory for a long request body of `length` bytes.  If other requests'
        bodies hold too much, pause reading the socket until the memory is granted.
        """
        if length > SHORT_BODY_BYTES:
            # Short bodies skip the quota: they are no longer than one read of the
            # socket, so pausing would save no memory.
            self._uses_body_quota = True
            self.waiting = not self.site.intake.admit(self, length)
            self._pause_if_body_waits()

    def _pause_if_body_waits(self) -> None:
        if self.waiting:
            self.transport.pauseProducing()

    def admitted(self) -> None:
        self.waiting = False
        if not self._is_transport_full:
            self.transport.resumeProducing()

    def not_admitted(self) -> None:
        """
        Give up on a body that waited too long for memory: discard the body as it
        arrives, and then respond with 503.
        """
        self._release()
        if self.state is READING:
            held = b"".join(self._held)
            self._held.clear()
            self.held_bytes = self._needed_bytes = 0
            self._discards_next_body = True
            self._delegate(held)
            self._discards_next_body = False
        elif self.state is DELEGATED:
            self.requests[-1].drop_body()
        # Else the body has arrived nevertheless, and its request is being handled.
        if not self._is_transport_full:
            self.transport.resumeProducing()

    def _release(self) -> None:
        """
        Give up the memory reserved for the current request's body, so that other
        requests can use it.
        """
        self._uses_body_quota = self.waiting = False
        self.site.intake.release(self)

    # Responses of the fast path.

    def respond(self, response: bytes, closes: bool) -> None:
        """
        Send the encoded response to the request that the fast path is serving.

        @param closes: whether the connection ends with it.
        """
        self._exchange = None
        if self.state is not ASKED:
            return  # the connection is closing
        self.state = READING
        self._plain_count += 1
        if self._uses_body_quota:
            self._release()
        size = self._last_write_bytes = len(response)
        self._turn_bytes_used += size
        try:
            if closes:
                self.reject(response)
                return
            if self._held:
                # Bypass the batch: the response to the next pipelined request may be
                # written directly, and must not overtake this one.
                self.transport.write(response)
            else:
                assert self.fast_path is not None, "a response without a fast path"
                self.fast_path.send(self.transport, response)
            if self._turn_bytes_used > TURN_BYTES:
                self._wait_for_turn()
            if self._held and not self._is_taking_held:
                self._take_held()
                self._regulate_reading()
        except Exception:
            # As Twisted does if a protocol raises an exception.
            log.failure("a connection failed unexpectedly")
            self.transport.abortConnection()

    # Responses of twisted.web.

    def _delegate(self, data: bytes) -> None:
        """
        Let twisted.web parse and serve the request at the start of `data`.  If `data`
        begins a TLS handshake or an HTTP/2 connection instead, refuse it or switch to
        HTTP/2.
        """
        if data.startswith(_TLS_RECORD):
            # Log the cause, which the client's own TLS error does not explain.
            self.site.speaks_tls(self.transport.getPeer())
            self.reject(_NO_TLS)
            return
        if self.site.http2 is not None and not (
            self._plain_count or self._delegated_count
        ):
            if data.startswith(PREFACE):
                # The HTTP/2 connection has its own timeouts and flow control.
                self.setTimeout(None)
                self.transport.unregisterProducer()
                self.site.switch(self, data)
                return
            if PREFACE.startswith(data):
                # Too few bytes have arrived to distinguish HTTP/2 from HTTP/1.1.
                self._hold(data)
                self._needed_bytes = len(data) + 1
                return
        self.state = DELEGATED
        super().dataReceived(data)

    # Twisted enforces its limits on the head of a request with a bare 400, or by
    # closing the connection.  The next methods refuse first, and name the limit.

    def lineReceived(self, line: bytes) -> None:
        if self.state is CLOSING:
            return  # the rest of a head that was refused
        if not self.requests:  # the request line has a limit of its own
            self._receivedHeaderSize -= len(line)
            self._header_count = 0
        elif self._receivedHeaderSize + len(line) > self.totalHeadersSize:
            self.lineLengthExceeded(line)
            return
        super().lineReceived(line)

    def lineLengthExceeded(self, line: bytes) -> None:
        """Refuse a request whose request line or headers are too long."""
        if self.requests:
            detail = f"the headers are longer than {self.totalHeadersSize} bytes"
            self._refuse_head(Problem(400, detail, limit=Limit.HEADERS))
        else:
            detail = f"the request line is longer than {MAX_REQUEST_LINE_BYTES} bytes"
            self._refuse_head(Problem(414, detail, limit=Limit.REQUEST_LINE_SIZE))

    def headerReceived(self, line: bytes) -> bool:
        """Process a header line, and return false if the request was refused for it."""
        self._header_count += 1
        if self._header_count > self.maxHeaders:
            detail = f"the request has more than {self.maxHeaders} headers"
        elif _LONG_LENGTH.match(line):
            detail = f"Content-Length has more than {MAX_LENGTH_DIGITS} digits"
        else:
            return bool(super().headerReceived(line))
        self._refuse_head(Problem(400, detail, limit=Limit.HEADERS))
        return False

    def _refuse_head(self, problem: Problem) -> None:
        if self.state is not CLOSING:
            self.site.limit_hits.hit(problem.limit)
            self._has_unread_input = True
            self.reject(plain_response(problem.response()))

    def allHeadersReceived(self) -> None:
        """Decide from a request's head whether to read, postpone or drop its body."""
        super().allHeadersReceived()
        request = self.requests[-1]
        expects = request.requestHeaders.hasHeader(b"expect")
        if self._discards_next_body:
            request.drop_body()
        elif self.length != 0 and (expects or request.claims_too_much):
            # Validate the head now: the client waits for `100 Continue`, or announces a
            # body that is too long to read and discard.
            request.begin_early()
        if self.requests and not self._discards_next_body:
            self._admit(request.longest_held)

    def _send100Continue(self) -> None:
        """
        Note that the client expects `100 Continue`.  `ask_for_body` sends it after the
        head was validated, so that a refused client does not upload its body.
        """
        self.requests[-1].expects_continue = True

    def ask_for_body(self) -> None:
        """Send `100 Continue`, so that the client begins to send the request's body."""
        super()._send100Continue()

    def rawDataReceived(self, data: bytes) -> None:
        if self.state is not CLOSING:
            super().rawDataReceived(data)

    def allContentReceived(self) -> None:
        """
        Let twisted.web handle a request that has arrived completely.  The time this
        takes counts against the connection's share of the current event loop iteration;
        beyond that share, its next request waits for a later iteration.
        """
        if not self.requests:
            return  # the request got its response before its body ended
        self._delegated_count += 1
        # Twisted reads the fields after a chunked body, and offers them nowhere.
        if getattr(self._transferDecoder, "_trailerHeaders", None):
            self.requests[-1].has_trailer = True
        if self.state is DELEGATED:
            self.state = HANDLING
        clock = self.site.turns.clock
        begun = clock.seconds()
        super().allContentReceived()
        self._turn_bytes_used += TURN_BYTES * (clock.seconds() - begun) / TURN_SECONDS
        if self._turn_bytes_used > TURN_BYTES:
            self._wait_for_turn()

    def requestDone(self, request: Any) -> None:
        """
        Prepare for the connection's next request, now that twisted.web has finished the
        response to `request`.  Pipelined requests that are already buffered come next.
        """
        self._has_unread_input = request.is_early
        if self._uses_body_quota:
            self._release()
        # Data that follows the request.
        rest = b"".join(self._dataBuffer) + self.clearLineBuffer()
        self._dataBuffer.clear()
        super().requestDone(request)
        if not self.persistent or self.state is CLOSING:
            return
        self.state = READING
        if rest:
            self._held.insert(0, rest)
            self.held_bytes += len(rest)
        if self._turn_bytes_used > TURN_BYTES or (
            self._held and self.site.turns.is_over()
        ):
            self._wait_for_turn()
        if self._held:
            if not self._is_taking_held:
                self._take_held()
            self._regulate_reading()

    def write(self, data: bytes) -> None:
        self._last_write_bytes = len(data)
        self._turn_bytes_used += self._last_write_bytes
        super().write(data)

    def writeSequence(self, iovec: Any) -> None:
        self._last_write_bytes = sum(map(len, iovec))
        self._turn_bytes_used += self._last_write_bytes
        super().writeSequence(iovec)

    # The transport: flow control and closing.

    def pauseProducing(self) -> None:
        self._is_transport_full = True
        size, self._last_write_bytes = self._last_write_bytes, 0
        self.write_count += 1
        sink: Any = self._requestProducer
        is_read = size > SMALL_READ_BYTES if sink is None else sink.is_large_read
        if size and not (is_read and self.site.turns.large_reads.hold(self, size)):
            self.site.unsent.hold(self, size)
        super().pauseProducing()

    def cut_stalled(self) -> None:
        """Abort the connection, because its unread response keeps others waiting."""
        self.site.limit_hits.hit(Limit.RESPONSE_MEMORY)
        self.site.turns.large_reads.release(self)
        self.transport.abortConnection()

    def resumeProducing(self) -> None:
        was_full, self._is_transport_full = self._is_transport_full, False
        self.site.unsent.release(self)
        self.site.turns.large_reads.release(self)
        super().resumeProducing()
        self._regulate_reading()
        if was_full and self._held and self.state in (READING, DELEGATED):
            # Pipelined requests were left in the buffer while the transport was full.
            # No further data may arrive to trigger their processing.
            self._wait_for_turn()

    def loseConnection(self) -> Any:
        """Close the connection once the written data was sent."""
        self.state = CLOSING
        if self._has_unread_input:
            # Closing a socket with unread data resets the connection, and the client
            # may lose the response: close only our half.  In-memory transports (tests)
            # cannot.
            self._has_unread_input = False
            half = getattr(self.transport, "loseWriteConnection", None)
            if half is not None:
                self.transport.unregisterProducer()
                return half()
        return super().loseConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.state = CLOSING
        if self._uses_body_quota:
            self._release()
        self._held.clear()
        self.held_bytes = 0
        self.site.turns.forget(self)
        self.site.unsent.release(self)
        self.site.turns.large_reads.release(self)
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            exchange.hang_up()
        super().connectionLost(reason)

    def timeoutConnection(self) -> None:
        """
        Close the connection if it was idle for the whole timeout.

        For speed, the requests of the fast path do not reset Twisted's timer.  So the
        timer is restarted here if the connection is busy, or has served such a request
        since the timer last fired.
        """
        busy = self.state is ASKED or self.waiting or self._ignores_body
        # A client that has responses to read is not idle, and has its own time limit.
        busy = busy or self.unread
        if busy or self._plain_count != self._plain_count_at_timeout:
            self._plain_count_at_timeout = self._plain_count
            self.setTimeout(self.timeOut)
        else:
            super().timeoutConnection()
