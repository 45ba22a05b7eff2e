"""
gRPC: calls of services over the streams of HTTP/2 (grpc/doc/PROTOCOL-HTTP2.md).

::

    HTTP/2 stream -> GrpcService.begin -> UnaryCall or StreamingCall -> service
                                             <- respond, send, end <-

Rules:

* Each call ends once, and is counted then, by its method and status.
* A method that has one response costs one call on its stream; the header blocks are
  constants.
* A call says how much of a message is missing (`Stream.expect`), so that the stream can
  bound what clients make the server hold.
* The Deferred of a call that was cancelled, or whose deadline has passed, is cancelled.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, Final

from attrs import define, field, frozen
from google.protobuf.message import DecodeError, Message
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.etcd.calls import (
    UNREAD_SECONDS,
    Caller,
    LongResponse,
    Pending,
    Requests,
    Services,
    UnaryResponse,
)
from kvdb.etcd.errors import (
    Code,
    EtcdError,
    cancelled,
    deadline_exceeded,
    error_of,
    stopped,
    too_much_unsent,
)
from kvdb.etcd.framing import (
    MAX_MESSAGE_BYTES,
    PREFIX,
    MessageReader,
    encode_text,
    frame,
    timeout_of,
)
from kvdb.etcd.messages import METHODS, Method
from kvdb.http.turns import Turns
from kvdb.http2.stream import CANCEL, INTERNAL_ERROR, Headers, Stream, StreamHandler
from kvdb.telemetry.histogram import Histogram
from kvdb.telemetry.limits import Limit, LimitHits

log = Logger(namespace="kvdb.etcd")

DEADLINE_POLL_SECONDS: Final = 0.1
"""How often deadlines are checked: clients end calls at their deadlines themselves."""

UNKNOWN_METHOD: Final = "unknown"
"""Stands for methods that do not exist in metrics."""

WAITING_METHODS: Final = frozenset(
    {"v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign"}
)
"""Unary methods that wait for other clients.  Their durations are not reported, because
etcd's alert on slow requests covers every unary method."""

WHOLE_BYTES: Final = 1 << 20
"""Responses up to this length are written at once.  Several longer ones together would
exceed what may be unsent on a connection, so they are written as the client reads."""

RESPONSE_PIECE_BYTES: Final = 64 << 10
"""How much of them is written at once."""

MAX_HELD_RESPONSE_BYTES: Final = 128 << 20
"""How much of them is held for all clients.  Further ones are written at once, and
count as unsent; a connection that is full already gets an error instead."""

_TYPE: Final = b"application/grpc"
_HEADERS: Final[Headers] = [
    (b":status", b"200"),
    (b"content-type", _TYPE),
    (b"grpc-accept-encoding", b"identity,gzip"),
]
_NOTHING, _MISSING, _COMPLETE = "nothing", "missing", "complete"
"""What a call has told its stream about a message that did not arrive whole."""

_OK: Final[Headers] = [(b"grpc-status", b"0")]


@lru_cache(maxsize=256)
def _status(code: int, text: str) -> Headers:
    return [(b"grpc-status", b"%d" % code), (b"grpc-message", encode_text(text))]


class Metadata(Mapping[str, str]):
    """The headers of a call, decoded when they are read."""

    __slots__ = ("_raw",)

    def __init__(self, raw: Mapping[bytes, bytes]) -> None:
        self._raw = raw

    def __getitem__(self, name: str) -> str:
        return self._raw[name.encode()].decode("latin-1")

    def __iter__(self) -> Iterator[str]:
        return (name.decode("latin-1") for name in self._raw)

    def __len__(self) -> int:
        return len(self._raw)


@frozen(slots=True, eq=False)
class _Service:
    """A method, and the function that serves it."""

    method: Method
    call: Any
    durations: Histogram = field(factory=Histogram)


class GrpcService:
    """
    Serves calls; `begin` is a `StreamService`.

    @ivar counts: calls that have ended, by method and status.
    @ivar started: calls by method.
    @ivar received_bytes, sent_bytes: of all messages.
    @param turns: shares the time for long responses between calls.
    @param limit_hits: counts the calls that a limit ends; by default, a new counter.
    @param max_message_bytes: the longest accepted message, inflated.
    """

    def __init__(
        self,
        services: Services,
        clock: IReactorTime,
        turns: Turns,
        limit_hits: LimitHits | None = None,
        max_message_bytes: int = MAX_MESSAGE_BYTES,
    ) -> None:
        self._max_message_bytes = max_message_bytes
        self.limit_hits = limit_hits or LimitHits(clock)
        self.clock = clock
        self.turns = turns
        self.counts: Counter[tuple[str, Code]] = Counter()
        self._services = {
            b"/" + name.encode(): _Service(METHODS[name], call)
            for name, call in services.items()
        }
        self.started: Counter[str] = Counter()
        self.received_bytes = self.sent_bytes = 0
        self._held_bytes = 0
        self._timed: dict[_Call, None] = {}
        self._expiring: IDelayedCall | None = None

    def begin(self, stream: Stream) -> StreamHandler:
        """Begin the call of a new stream."""
        head = dict(stream.headers)
        kind = head.get(b"content-type", b"")
        if kind != _TYPE and not kind.startswith((_TYPE + b"+", _TYPE + b";")):
            stream.end([(b":status", b"415")])
            return _ENDED
        if head.get(b":method") != b"POST":
            stream.end([(b":status", b"405"), (b"allow", b"POST")])
            return _ENDED
        service = self._services.get(head[b":path"])
        name = UNKNOWN_METHOD if service is None else service.method.name
        self.started[name] += 1
        try:
            if service is None:
                path = head[b":path"].decode("utf-8", "replace")
                raise EtcdError(Code.UNIMPLEMENTED, f"unknown method {path[:200]}")
            encoding = head.get(b"grpc-encoding", b"identity")
            if encoding not in (b"identity", b"gzip"):
                raise EtcdError(Code.UNIMPLEMENTED, "grpc-encoding must be gzip")
            timeout = head.get(b"grpc-timeout")
            now = self.clock.seconds()
            deadline = None if timeout is None else now + timeout_of(timeout)
        except EtcdError as error:
            stream.end([*_HEADERS, *_status(error.code, error.text)])
            self.counts[name, error.code] += 1
            return _ENDED
        caller = Caller(
            Metadata(head), stream.address, stream.certificate_name, deadline
        )
        reader = MessageReader(encoding, self._max_message_bytes)
        method = service.method
        if method.client_streaming or method.server_streaming:
            streaming = StreamingCall(self, stream, service, caller, reader, now)
            streaming.begin()
            return streaming
        return UnaryCall(self, stream, service, caller, reader, now)

    def hold(self, body: bytes) -> LongResponse | None:
        """A response that is written as the client reads; None if too much is held."""
        length = len(body)
        if self._held_bytes + length > MAX_HELD_RESPONSE_BYTES:
            return None
        self._held_bytes += length

        def release() -> None:
            self._held_bytes -= length

        starts = range(0, length, RESPONSE_PIECE_BYTES)
        pieces = (body[start : start + RESPONSE_PIECE_BYTES] for start in starts)
        return LongResponse(length, pieces, release)

    def durations(self) -> Iterator[tuple[str, Histogram]]:
        """Durations of calls by method, except for streams and `WAITING_METHODS`."""
        for service in self._services.values():
            if service.durations.total and service.method.name not in WAITING_METHODS:
                yield service.method.name, service.durations

    def add_timed(self, call: _Call) -> None:
        """End `call` at its deadline."""
        self._timed[call] = None
        if self._expiring is None:
            self._expiring = self.clock.callLater(DEADLINE_POLL_SECONDS, self._expire)

    def forget_timed(self, call: _Call) -> None:
        """`call` has ended."""
        self._timed.pop(call, None)  # the timer goes on: to cancel it costs more

    def _expire(self) -> None:
        self._expiring = None
        now = self.clock.seconds()
        late = [call for call in self._timed if call.is_late(now)]
        for call in late:
            call.cancel(deadline_exceeded())
        if self._timed:
            self._expiring = self.clock.callLater(DEADLINE_POLL_SECONDS, self._expire)


class _Ended:
    """Handles the streams of calls that were refused: what still arrives is ignored."""

    def received(self, data: bytes) -> None: ...

    def half_closed(self) -> None: ...

    def gone(self) -> None: ...

    def writable(self) -> None: ...

    def stopping(self) -> None: ...


_ENDED: Final = _Ended()


@define(slots=True, eq=False)
class _Call:
    """
    What all calls have in common.

    @ivar begun: when, in seconds of the clock.
    """

    _grpc: GrpcService
    _stream: Stream
    _service: _Service
    _caller: Caller
    _reader: MessageReader
    _begun: float
    _ended: bool = field(default=False, init=False)
    _responded: bool = field(default=False, init=False)
    _expected: object = field(default=_NOTHING, init=False)

    def _next(self) -> Any:
        """The next request; None if it has not fully arrived."""
        reader = self._reader
        data = reader.next()
        if data is None:
            missing = reader.missing_bytes
            if missing and self._expected is not _MISSING:
                self._expected = _MISSING
                self._stream.expect(missing)
            elif not missing and self._expected is _COMPLETE:
                self._expected = _NOTHING
                self._stream.expect(0)
            return None
        if self._expected is _MISSING:
            self._expected = _COMPLETE  # it counts until the service has used it
        return self._parse(data)

    def _parse(self, data: bytes) -> Any:
        self._grpc.received_bytes += len(data)
        try:
            return self._service.method.request.FromString(data)
        except DecodeError:
            name = self._service.method.request.DESCRIPTOR.full_name
            raise EtcdError(Code.INTERNAL, f"the message is no {name}") from None

    def is_late(self, now: float) -> bool:
        """Whether the deadline has passed."""
        deadline = self._caller.deadline
        return deadline is not None and now >= deadline

    def fail(self, error: EtcdError) -> None:
        """End the call with an error."""
        if not self._ended:
            status = _status(error.code, error.text)
            # Without a response, status and headers are one block.
            self._stream.end(status if self._responded else [*_HEADERS, *status])
            self._grpc.limit_hits.hit(error.limit)
            self._end(error.code)

    def _end(self, code: Code) -> None:
        self._ended = True
        self._grpc.counts[self._service.method.name, code] += 1
        if self._caller.deadline is not None:
            self._grpc.forget_timed(self)

    def cancel(self, error: EtcdError) -> None:
        """End the call, and what the service does for it."""
        raise NotImplementedError


@define(slots=True, eq=False)
class UnaryCall(_Call):
    """A call with one request and one response."""

    _called: bool = False
    _respond: Any = None  # see `Pending`
    _waiting: Deferred[Any] | None = None
    _long: LongResponse | None = None
    _left: int = 0
    _full_since: float | None = None  # the client reads no more of the long response

    # StreamHandler.

    def received(self, data: bytes) -> None:
        if self._called or self._ended:
            return
        try:
            message = self._reader.whole(data)
            if message is None:
                self._reader.feed(data)
                request = self._next()
                if request is None:
                    return
            else:
                request = self._parse(message)
            self._called = True
            response = self._service.call(request, self._caller)
        except Exception:
            self.fail(error_of(Failure()))
            return
        self._dispatch(response)
        if not self._ended and self._caller.deadline is not None:
            self._grpc.add_timed(self)

    def _dispatch(self, response: UnaryResponse | Pending | Deferred[Any]) -> None:
        if type(response) is bytes:
            self._send(response)
        elif isinstance(response, Pending):
            self._respond = response.respond
            response.ask(self)
        elif isinstance(response, (Message, bytes, LongResponse)):
            self._send(response)
        else:
            self._waiting = response
            response.addCallbacks(self._send, self._failed)

    def half_closed(self) -> None:
        if not self._called:
            self.fail(EtcdError(Code.INTERNAL, "the request has no complete message"))

    def gone(self) -> None:
        self.cancel(cancelled())

    def writable(self) -> None:
        self._full_since = None
        if self._long is not None:
            self._grpc.turns.wait(self)

    # Completion, for `Pending`.

    def callback(self, result: Any) -> None:
        if self._ended:
            return
        try:
            response = self._respond(result)
        except Exception:
            self.fail(error_of(Failure()))
            return
        self._dispatch(response)

    def errback(self, fail: BaseException) -> None:
        if not self._ended:
            self.fail(error_of(Failure(fail)))

    def stopping(self) -> None: ...

    # The response.

    def _send(self, response: UnaryResponse) -> None:
        self._waiting = None
        if isinstance(response, LongResponse):
            self._respond_long(response)
        elif not self._ended:
            stream = self._stream
            try:
                body = (
                    response
                    if isinstance(response, bytes)
                    else response.SerializeToString()
                )
            except Exception:
                self.fail(error_of(Failure()))
                return
            if len(body) > WHOLE_BYTES:
                long = self._grpc.hold(body)
                if long is not None:
                    self._respond_long(long)
                    return
                if stream.is_full:
                    self.fail(too_much_unsent())
                    return
            self._responded = True
            self._grpc.sent_bytes += len(body)
            stream.respond_whole(_HEADERS, frame(body), _OK)
            self._end(Code.OK)

    def _failed(self, failure: Failure) -> None:
        self._waiting = None
        if not self._ended:
            self.fail(error_of(failure))

    def _end(self, code: Code) -> None:
        # No super(), which costs as much as the rest of this.
        _Call._end(self, code)
        self._service.durations.observe(self._grpc.clock.seconds() - self._begun)

    def is_late(self, now: float) -> bool:
        return _Call.is_late(self, now) or self._is_unread(now)

    def _is_unread(self, now: float) -> bool:
        since = self._full_since
        return since is not None and now - since >= UNREAD_SECONDS

    def cancel(self, error: EtcdError) -> None:
        if self._long is not None:
            if self._is_unread(self._grpc.clock.seconds()):
                self._grpc.limit_hits.hit(Limit.UNREAD_TIME)
            self._abort(CANCEL, error.code)
            return
        self.fail(error)
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting.cancel()

    def _respond_long(self, response: LongResponse) -> None:
        if self._ended:
            response.close()
            return
        self._long, self._left = response, response.length
        self._responded = True
        self._stream.respond(_HEADERS)
        self._stream.send(PREFIX.pack(0, response.length))
        self._grpc.turns.wait(self)

    def next_turn(self) -> None:
        """Send the next piece of a long response."""
        if self._long is None:
            return
        if self._stream.is_full:  # `writable` continues
            self._full_since = self._grpc.clock.seconds()
            self._grpc.add_timed(self)
            return
        try:
            piece = next(self._long.pieces, None)
        except Exception:
            log.failure("a long response was aborted")
            self._abort(INTERNAL_ERROR, Code.INTERNAL)
            return
        if piece is None:
            assert self._left == 0, "a long response has another length than announced"
            self._stream.end(_OK)
            self._end(Code.OK)
            self._close_long()
            return
        self._left -= len(piece)
        self._grpc.sent_bytes += len(piece)
        self._stream.send(piece)
        self._grpc.turns.wait(self)

    def _abort(self, reason: int, code: Code) -> None:
        """The announced message cannot be completed."""
        self._stream.reset(reason)
        self._end(code)
        self._close_long()

    def _close_long(self) -> None:
        if self._long is not None:
            self._long.close()
            self._long = None
            self._grpc.turns.forget(self)
            self._grpc.forget_timed(self)


@define(slots=True, eq=False)
class StreamingCall(_Call):
    """A call with several requests or responses: its service's `Responses`."""

    _requests: Requests | None = None
    _paused: bool = False
    _count: int = 0

    def begin(self) -> None:
        """Have the service begin."""
        if self._caller.deadline is not None:
            self._grpc.add_timed(self)
        try:
            requests: Requests = self._service.call(self, self._caller)
        except Exception:
            self.fail(error_of(Failure()))
            return
        self._requests = requests
        if self._ended:
            requests.stopped()
        else:
            self._pause_if_full()

    # StreamHandler.

    def received(self, data: bytes) -> None:
        if self._ended:
            return
        self._reader.feed(data)
        requests = self._requests
        assert requests is not None, "received before it began"
        try:
            while not self._ended and (request := self._next()) is not None:
                self._count += 1
                if self._count > 1 and not self._service.method.client_streaming:
                    raise EtcdError(Code.INTERNAL, "the method takes one request")
                requests.received(request)
        except Exception:
            self.fail(error_of(Failure()))

    def half_closed(self) -> None:
        if self._ended:
            return
        try:
            if not self._reader.is_empty or not (
                self._count or self._service.method.client_streaming
            ):
                raise EtcdError(Code.INTERNAL, "the request has no complete message")
            assert self._requests is not None, "half-closed before it began"
            self._requests.half_closed()
        except Exception:
            self.fail(error_of(Failure()))

    def gone(self) -> None:
        self.cancel(cancelled())

    def writable(self) -> None:
        # Also if it was not paused: the service may have asked whether it is full.
        if not self._ended and not self._stream.is_full:
            self._paused = False
            assert self._requests is not None, "full before it began"
            self._requests.resume()

    def stopping(self) -> None:
        self.fail(stopped())  # its client continues with another member

    # Responses.

    @property
    def is_full(self) -> bool:
        return self._stream.is_full

    def send(self, message: Message | bytes) -> None:
        if self._ended:
            return
        body = message if isinstance(message, bytes) else message.SerializeToString()
        if not self._responded:
            self._responded = True
            self._stream.respond(_HEADERS)
        self._grpc.sent_bytes += len(body)
        self._stream.send(frame(body))
        self._pause_if_full()

    def finish(self) -> None:
        if not self._ended:
            self._stream.end(_OK if self._responded else [*_HEADERS, *_OK])
            self._end(Code.OK)

    def _pause_if_full(self) -> None:
        requests = self._requests
        if requests is not None and not self._paused and self._stream.is_full:
            self._paused = True
            requests.pause()

    def _end(self, code: Code) -> None:
        _Call._end(self, code)
        if self._requests is not None:
            self._requests.stopped()

    def cancel(self, error: EtcdError) -> None:
        self.fail(error)
