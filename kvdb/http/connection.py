"""
A client's HTTP/1.1 connection: plain requests are handled by the fast path, all others
by twisted.web.

::

              plain request complete                   response written
    READING --------------------------> ASKED ---------------------------------+
      ^  |                                |  a read, but the turn is over      |
      |  |                                +--------> DUE ---- next turn -------+
      |  |  any other request                                                  |
      |  +-----------> DELEGATED --- request complete -------> HANDLING --+    |
      |                                                                   |    |
      +--------------------------- response written ----------------------+----+

    loseConnection() changes any state to CLOSING, in which received data is discarded.

In every state, no request is taken while the transport holds more unsent data than its
bound (`_full`), the connection waits for its turn (`_queued`), or a body waits to be
admitted (`waiting`).

Rules:

* One request at a time, in order.  Pipelined requests are buffered up to
  `MAX_PIPELINED_BYTES`; beyond that the connection is not read.
* The fast path gets a request only in READING, with its complete head; twisted.web gets
  all other bytes unchanged.
* Unsent data of a connection is at most its transport's bound (64 KiB, Twisted's
  `bufferSize`) and one response.
* In one turn of the reactor a connection gets at most `TURN_BYTES` and one response, or
  `TURN_SECONDS` of twisted.web's time and one request.  Then it waits for its next turn
  (`kvdb.http.turns`); so do reads once a long value was sent.
* A long body is read once it is admitted (`kvdb.http.body_quota`); the time until then
  does not count against the client's time limit.
* A connection that begins with the preface of HTTP/2 is passed on (`Site.switch`).
* No timestamps are taken for each request: `Site` checks periodically whether a
  connection still does the same (`doing_so_for`).
"""

from __future__ import annotations

import enum
import re
from collections import Counter
from collections.abc import Callable
from typing import Any, Final, Protocol

from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web import http

from kvdb.http.body_quota import SHORT_BODY_BYTES
from kvdb.http.responses import Problem, plain_response
from kvdb.http.turns import TURN_SECONDS
from kvdb.telemetry.histogram import Histogram
from kvdb.telemetry.limits import Limit

log = Logger(namespace="kvdb.http")

_TLS_RECORD: Final = b"\x16\x03"
"""The first bytes of a TLS connection; no request begins with them."""

_NO_TLS: Final = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n"
"""The response to a client that speaks TLS."""

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""What an HTTP/2 connection begins with (RFC 9113, section 3.4)."""

MAX_REQUEST_LINE_BYTES: Final = 52 << 10
"""Room for two of the longest keys with every byte percent-encoded, as the prefix and
the start of a page, and for the rest of the line."""

MAX_LENGTH_DIGITS: Final = 100
"""The most digits of a `Content-Length`.  Twisted passes it to `int`, which raises an
exception for a very long number."""

_LONG_LENGTH: Final = re.compile(
    rb"content-length:[ \t]*[0-9]{%d}" % (MAX_LENGTH_DIGITS + 1), re.IGNORECASE
)

MAX_PIPELINED_BYTES: Final = 1 << 16
"""How much of pipelined requests is buffered, plus one read of the socket."""

TURN_BYTES: Final = 2 << 20
"""Responses to one connection in one turn of the reactor, not counting the last."""

Counted = tuple[str, str, int]
"""Labels by which requests are counted: route, method, status."""

PlainRequest = tuple[bool, bytes, bool, int, int, int]
"""Whether it is a write, its path, whether a read may be stale, the start and end of
its body in the data, and a number by which the fast path recognizes its access rules.
"""


class FastPath(Protocol):
    """
    Handles plain requests, which most are, without a request object.

    @ivar latency: of a sample of the requests, from their arrival to the response.
    """

    latency: Histogram

    def counts(self) -> Counter[Counted]:
        """The number of requests handled, by route, method and status."""

    def match(self, data: bytes) -> PlainRequest | None:
        """The plain request that `data` begins with, or None."""

    def start(self, request: PlainRequest, data: bytes, client: HTTPConnection) -> None:
        """
        Begin a write, or the read barrier of a linearizable read.  `client.callback` is
        called, perhaps immediately, with the outcome of the write, or None for a read.
        Sets `client.begun` if the latency is measured.
        """

    def read(self, request: PlainRequest) -> bytes:
        """The response to a read, from the local store."""

    def written(self, result: Any) -> bytes:
        """The response to a write."""

    def failed(self, error: BaseException, writes: bool) -> bytes:
        """The response to a request that failed."""

    def send(self, transport: Any, response: bytes) -> None:
        """Write a response, immediately or with its batch."""

    def observe(self, begun: float) -> None:
        """Record the latency of a request that began at `begun`."""


class HTTP2(Protocol):
    """Serves connections of HTTP/2, see `kvdb.http2.server`."""

    def accept(self) -> Any:
        """
        A protocol for a new connection, which begins with the preface.  It has what
        `Site` uses of `HTTPConnection`.
        """

    def check(self) -> None:
        """Apply the limits on time; called every `SWEEP_SECONDS`."""

    def stop(self) -> None:
        """Take no more requests."""


class State(enum.Enum):
    """The state of a connection; see the diagram above."""

    READING = enum.auto()
    ASKED = enum.auto()
    DUE = enum.auto()
    DELEGATED = enum.auto()
    HANDLING = enum.auto()
    CLOSING = enum.auto()


READING: Final = State.READING
ASKED: Final = State.ASKED
DUE: Final = State.DUE
DELEGATED: Final = State.DELEGATED
HANDLING: Final = State.HANDLING
CLOSING: Final = State.CLOSING

_TAKES_MORE: Final = (READING, DELEGATED, HANDLING)


class HTTPConnection(http.HTTPChannel):
    """
    See the module's docstring.

    @ivar fast_path: None if it is disabled.
    @ivar refuses: `Site.refuses`, if this is a spare connection.
    @ivar held_bytes: length of the received data that was not processed yet.
    @ivar begun: when the last plain request began, if its latency is measured; else 0.
    @ivar waiting: a body waits to be admitted, and is not read.
    """

    MAX_LENGTH = MAX_REQUEST_LINE_BYTES

    transport: Any
    requests: list[Any]
    site: Any
    fast_path: FastPath | None = None
    refuses: Callable[[bytes], bool] | None = None
    state = READING
    waiting = False
    held_bytes = 0
    begun = 0.0
    _held: list[bytes]
    _needed_bytes = 0  # until the current plain request is complete
    _plain: PlainRequest = (False, b"", False, 0, 0, 0)  # the last one
    _full = False  # the transport holds more than its bound
    _queued = False  # the next request waits for a later turn
    _taking = False  # `_take_held` is running
    _counted = False  # a body is admitted or waits for that
    _no_room = False  # the body of the next request is to be discarded
    _unread = False  # the last response preceded the end of its request
    _spent = 0.0  # of this turn's share, in bytes
    _header_count = 0  # of the request that twisted.web is reading
    _written = 0  # length of the last write
    _responded = 0  # plain requests answered
    _responded_before = 0
    _whole = 0  # complete requests that twisted.web got
    _doing: tuple[bool, bool, bool, int] = (False, False, False, 0)
    _since = 0.0

    def __init__(self) -> None:
        super().__init__()
        self._held = []

    @property
    def busy(self) -> bool:
        """Whether a request is arriving or being handled."""
        return self.state in (ASKED, DUE) or bool(self._held) or bool(self.requests)

    @property
    def closing(self) -> bool:
        """Whether nothing is received any more."""
        return self.state is CLOSING

    @property
    def arriving(self) -> bool:
        """Whether a part of a request has arrived, and the rest is awaited."""
        if self.state is READING:
            return bool(self._held) and not (self._full or self._queued)
        return self.state is DELEGATED and not self._ignores_body

    @property
    def unread(self) -> bool:
        """Whether it waits for the client to read, before it takes a request."""
        return self._full and self.state is READING

    @property
    def _ignores_body(self) -> bool:
        """Whether a body is arriving that will be discarded."""
        return bool(self.requests) and bool(self.requests[-1].ignores_body)

    def doing_so_for(self, now: float) -> float:
        """
        For how many seconds the connection has been doing the same, as far as periodic
        calls can tell: being idle, receiving or handling one request, waiting for a
        body to be admitted, or closing.
        """
        done = self._responded + self._whole
        doing = (self.arriving, self.waiting, self.state is CLOSING, done)
        if doing != self._doing:
            self._doing, self._since = doing, now
        return now - self._since

    @property
    def arrived_bytes(self) -> int:
        """How much has arrived of the current body, up to the longest accepted."""
        if not self.requests:
            return self.held_bytes
        request = self.requests[-1]
        return int(min(request.received, request.max_body))

    def reject(self, response: bytes) -> None:
        """Write `response` and close the connection, in any state."""
        self.transport.write(response)
        self.loseConnection()

    # Receiving.

    def dataReceived(self, data: bytes) -> None:
        state = self.state
        if state is READING:
            if self._full or self._queued:
                self._hold_ahead(data)
            elif self._held:
                self._hold(data)
                self._take_held()
                self._pause_without_room()
            else:
                self._process(data)
        elif state is DELEGATED:
            super().dataReceived(data)
            self._pause_without_room()
        elif state is not CLOSING:
            self._hold_ahead(data)

    def _hold(self, data: bytes) -> None:
        self._held.append(data)
        self.held_bytes += len(data)

    def _hold_ahead(self, data: bytes) -> None:
        """Buffer data that follows a request which is not answered yet."""
        self._hold(data)
        self._regulate()

    def _regulate(self) -> None:
        """Pause or resume reading from the socket."""
        if self.state is CLOSING:
            return
        # The rest of an admitted body must be read, or the request would never end.
        ahead = self.held_bytes - self._needed_bytes
        if ahead > MAX_PIPELINED_BYTES or self.waiting:
            self.transport.pauseProducing()
        elif not self._full:
            self.transport.resumeProducing()

    def _take_held(self) -> None:
        """Process buffered data, as far as possible now."""
        self._taking = True
        while (
            self._held
            and self.state is READING
            and not self._full
            and not self._queued
            and self.held_bytes >= self._needed_bytes
        ):
            data = b"".join(self._held)
            self._held.clear()
            self.held_bytes = self._needed_bytes = 0
            self._process(data)
            if self._held and self.state in _TAKES_MORE and self.site.turns.is_over():
                self._wait_for_turn()
        self._taking = False

    def _process(self, data: bytes) -> None:
        """Process data that begins with a request."""
        fast_path = self.fast_path
        plain = None if fast_path is None else fast_path.match(data)
        if plain is None:
            self._delegate(data)
            return
        assert fast_path is not None, "a plain request without a fast path"
        end = plain[4]
        if len(data) < end:
            self._hold(data)
            self._needed_bytes = end
            self._admit(end - plain[3])
            return
        if len(data) > end:
            self._hold(data[end:])
        self.state = ASKED
        self._plain = plain
        if plain[2]:
            self._read()
        else:
            fast_path.start(plain, data, self)

    # Turns.

    def _wait_for_turn(self) -> None:
        """Continue in a later turn."""
        if not self._queued and self.state is not CLOSING:
            self._queued = True
            self.site.turns.wait(self)

    def next_turn(self) -> None:
        self._queued = False
        self._spent = 0.0
        if self.state is DUE:
            self.state = ASKED
            self._read()
            return
        self._take_held()
        self._regulate()

    # Admission of long bodies.

    def _admit(self, length: int) -> None:
        """Ask for the admission of a body of `length` bytes."""
        if length > SHORT_BODY_BYTES:
            self._counted = True
            self.waiting = not self.site.intake.admit(self, length)
            self._pause_without_room()

    def _pause_without_room(self) -> None:
        if self.waiting:
            self.transport.pauseProducing()

    def admitted(self) -> None:
        self.waiting = False
        if not self._full:
            self.transport.resumeProducing()

    def not_admitted(self) -> None:
        """Not admitted in time: discard the body as it arrives, and then respond."""
        self._release()
        if self.state is READING:
            held = b"".join(self._held)
            self._held.clear()
            self.held_bytes = self._needed_bytes = 0
            self._no_room = True
            self._delegate(held)
            self._no_room = False
        elif self.state is DELEGATED:
            self.requests[-1].drop_body()
        # Else the body has arrived nevertheless, and its request is being handled.
        if not self._full:
            self.transport.resumeProducing()

    def _release(self) -> None:
        """Release the body's part of the quota."""
        self._counted = self.waiting = False
        self.site.intake.release(self)

    # Responses of the fast path: the connection is the `Completion` of its request.

    def callback(self, result: Any) -> None:
        if self.state is not ASKED:
            return  # the client has closed the connection
        if result is None:
            self._read()
        else:
            assert self.fast_path is not None, "a response without a fast path"
            self._respond(self.fast_path.written(result))

    def errback(self, error: BaseException) -> None:
        if self.state is ASKED:
            assert self.fast_path is not None, "a response without a fast path"
            self._respond(self.fast_path.failed(error, self._plain[0]))

    def _read(self) -> None:
        """Answer a read, now or in a later turn."""
        turns = self.site.turns
        if turns.measured and turns.is_over():
            self.state = DUE
            turns.wait(self)
        else:
            assert self.fast_path is not None, "a response without a fast path"
            self._respond(self.fast_path.read(self._plain))

    def _respond(self, response: bytes) -> None:
        self.state = READING
        self._responded += 1
        if self._counted:
            self._release()
        fast_path = self.fast_path
        assert fast_path is not None, "a response without a fast path"
        if self.begun:
            fast_path.observe(self.begun)
            self.begun = 0.0
        size = self._written = len(response)
        self._spent += size
        try:
            if self._held:
                # Not batched: the next response may follow immediately.
                self.transport.write(response)
            else:
                fast_path.send(self.transport, response)
            if size > SHORT_BODY_BYTES:
                self.site.turns.is_over()  # starts measuring this turn
            if self._spent > TURN_BYTES:
                self._wait_for_turn()
            if self._held and not self._taking:
                self._take_held()
                self._regulate()
        except Exception:
            # As Twisted does if a protocol raises an exception.
            log.failure("a connection failed unexpectedly")
            self.transport.abortConnection()

    # Responses of twisted.web.

    def _delegate(self, data: bytes) -> None:
        """Pass the connection to twisted.web until it has responded."""
        if data.startswith(_TLS_RECORD):
            self.site.speaks_tls(self.transport.getPeer())
            self.reject(_NO_TLS)
            return
        if self.site.http2 is not None and not (self._responded or self._whole):
            if data.startswith(PREFACE):
                self.setTimeout(None)
                self.transport.unregisterProducer()
                self.site.switch(self, data)
                return
            if PREFACE.startswith(data):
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
        """Take a header; return whether it is valid."""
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
            self._unread = True
            self.reject(plain_response(problem.response()))

    def allHeadersReceived(self) -> None:
        """The head of a request has arrived."""
        super().allHeadersReceived()
        request = self.requests[-1]
        expects = request.requestHeaders.hasHeader(b"expect")
        if self._no_room:
            request.drop_body()
        elif self.length != 0 and (expects or request.claims_too_much):
            request.begin_early()
        if self.requests and not self._no_room:
            self._admit(request.longest_held)

    def _send100Continue(self) -> None:
        """Postponed until the head was checked: `ask_for_body`."""
        self.requests[-1].expects_continue = True

    def ask_for_body(self) -> None:
        """Send `100 Continue`: the head was checked."""
        super()._send100Continue()

    def rawDataReceived(self, data: bytes) -> None:
        if self.state is not CLOSING:
            super().rawDataReceived(data)

    def allContentReceived(self) -> None:
        """A complete request has arrived."""
        if not self.requests:
            return  # it was already answered
        self._whole += 1
        # Twisted reads the fields after a chunked body, and offers them nowhere.
        if getattr(self._transferDecoder, "_trailerHeaders", None):
            self.requests[-1].has_trailer = True
        if self.state is DELEGATED:
            self.state = HANDLING
        clock = self.site.turns.clock
        begun = clock.seconds()
        super().allContentReceived()
        self._spent += TURN_BYTES * (clock.seconds() - begun) / TURN_SECONDS
        if self._spent > TURN_BYTES:
            self._wait_for_turn()

    def requestDone(self, request: Any) -> None:
        """twisted.web has responded: take the connection back."""
        self._unread = request.is_early
        if self._counted:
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
        if self._spent > TURN_BYTES or (self._held and self.site.turns.is_over()):
            self._wait_for_turn()
        if self._held:
            if not self._taking:
                self._take_held()
            self._regulate()

    def write(self, data: bytes) -> None:
        self._written = len(data)
        self._spent += self._written
        super().write(data)

    def writeSequence(self, iovec: Any) -> None:
        self._written = sum(map(len, iovec))
        self._spent += self._written
        super().writeSequence(iovec)

    # The transport: flow control and closing.

    def pauseProducing(self) -> None:
        self._full = True
        self.site.unsent.hold(self, self._written)
        self._written = 0
        super().pauseProducing()

    def resumeProducing(self) -> None:
        was_full, self._full = self._full, False
        self.site.unsent.release(self)
        super().resumeProducing()
        self._regulate()
        if was_full and self._held and self.state in (READING, DELEGATED):
            self._wait_for_turn()

    def loseConnection(self) -> Any:
        """Close the connection once the written data was sent."""
        self.state = CLOSING
        if self._unread:
            # Closing a socket with unread data resets the connection, and the client
            # may lose the response: close only our half.  In-memory transports (tests)
            # cannot.
            self._unread = False
            half = getattr(self.transport, "loseWriteConnection", None)
            if half is not None:
                self.transport.unregisterProducer()
                return half()
        return super().loseConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.state = CLOSING
        if self._counted:
            self._release()
        self._held.clear()
        self.held_bytes = 0
        self.site.turns.forget(self)
        self.site.unsent.release(self)
        super().connectionLost(reason)

    def timeoutConnection(self) -> None:
        """Close an idle connection; one with requests since then gets more time."""
        busy = self.state in (ASKED, DUE) or self.waiting or self._ignores_body
        if busy or self._responded != self._responded_before:
            self._responded_before = self._responded
            self.setTimeout(self.timeOut)
        else:
            super().timeoutConnection()
