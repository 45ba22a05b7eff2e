"""
gRPC: calls of services over the streams of HTTP/2 (grpc/doc/PROTOCOL-HTTP2.md).

::

    HTTP/2 stream -> GrpcService.begin -> UnaryCall or StreamingCall -> service
                                             <- respond, send, end <-

Rules:

* Each call is recorded in the `Ledger`, which the JSON gateway shares.
* For speed, a unary response is written with one call to its stream, and its header
  blocks are constants.
* A call says how much of a message is missing (`Stream.expect`), so that the stream can
  bound what clients make the server hold.
* The task of a call that was cancelled, or whose deadline has passed, is cancelled,
  and its write is withdrawn.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Any, Final, NoReturn

from attrs import define, field, frozen
from google.protobuf.message import DecodeError, Message
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.api.activity.action import Action, Result
from kvdb.api.etcd.actions import operation_of
from kvdb.api.etcd.calls import (
    UNREAD_SECONDS,
    Caller,
    LongResponse,
    Pending,
    Reply,
    Requests,
    Services,
    UnaryResponse,
)
from kvdb.api.etcd.errors import (
    Code,
    EtcdError,
    cancelled,
    deadline_exceeded,
    error_of,
    stopped,
    unavailable,
)
from kvdb.api.etcd.messages import METHODS, Method
from kvdb.api.etcd.transports.framing import (
    MAX_MESSAGE_BYTES,
    PREFIX,
    MessageReader,
    encode_text,
    frame,
    timeout_of,
)
from kvdb.api.etcd.transports.ledger import UNKNOWN_METHOD, Call, Ledger
from kvdb.api.etcd.transports.strangers import Strangers
from kvdb.api.http2.stream import CANCEL, INTERNAL_ERROR, Headers, Stream, StreamHandler
from kvdb.common.lanes import Turns
from kvdb.common.tasks import Wait, start, wait_for
from kvdb.core.database import DatabaseError, Unavailable
from kvdb.core.telemetry.limits import Limit, LimitHits

log = Logger(namespace="kvdb.etcd")

DEADLINE_POLL_SECONDS: Final = 0.1
"""
Seconds between checks of the calls' deadlines.  The check can be coarse, because
clients end calls at their deadlines themselves.
"""

_REFUSALS: Final = (Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED, Code.DEADLINE_EXCEEDED)
"""The statuses of calls that another member might have served."""

_ADDING_METHODS: Final = ("etcdserverpb.KV/Put", "etcdserverpb.Lease/LeaseGrant")
"""The methods whose every call adds data.  In an overload they are refused by their
headers, which takes less than half the time."""

_RANGE_STREAM: Final = "etcdserverpb.KV/RangeStream"
_FINITE_STREAMS: Final = (_RANGE_STREAM, "etcdserverpb.Maintenance/Snapshot")
"""The streaming methods whose calls end by themselves.  A stopping member gives them as
much time as unary calls, because etcd's Go client does not repeat them."""

_CONTENT_TYPE: Final = b"application/grpc"
_HEADERS: Final[Headers] = [
    (b":status", b"200"),
    (b"content-type", _CONTENT_TYPE),
    (b"grpc-accept-encoding", b"identity,gzip"),
]
_NONE_EXPECTED, _AWAITING_REST, _REST_ARRIVED = "nothing", "missing", "complete"
"""
The states of a request message that arrives in pieces: none is arriving, its rest is
awaited, or it is complete.  The call reserves memory for the missing bytes with
`Stream.expect`, and releases it once the message is used.
"""

_OK_TRAILERS: Final[Headers] = [(b"grpc-status", b"0")]


@lru_cache(maxsize=256)
def _status_trailers(code: int, text: str) -> Headers:
    return [(b"grpc-status", b"%d" % code), (b"grpc-message", encode_text(text))]


class Metadata(Mapping[str, str]):
    """The headers of a gRPC call as a mapping of strings, decoded only when read."""

    __slots__ = ("_raw",)

    def __init__(self, raw: Mapping[bytes, bytes]) -> None:
        self._raw = raw

    def __getitem__(self, name: str) -> str:
        return self._raw[name.encode()].decode("latin-1")

    def get(self, name: str, default: Any = None) -> Any:
        # The inherited method is slower, because it catches a `KeyError`.
        value = self._raw.get(name.encode())
        return default if value is None else value.decode("latin-1")

    def __iter__(self) -> Iterator[str]:
        return (name.decode("latin-1") for name in self._raw)

    def __len__(self) -> int:
        return len(self._raw)


@frozen(slots=True, eq=False)
class _Service:
    """A gRPC method, with its handler."""

    method: Method
    call: Any


class GrpcService:
    """
    Serves gRPC calls on HTTP/2 streams.  The HTTP/2 server calls `begin` for each new
    call.

    @param turns: shares the event loop's time between the calls that send long
        responses.
    @ivar ledger: counts and reports the calls; by default, a new one.
    @param max_message_bytes: the longest accepted message, after decompression.
    @param certificates_are_optional: see `Guard`.  An optional certificate does
        not log in a call from a web page, for which a browser presents it by itself.
    @ivar turns_away: returns whether the refusal of a call drains its connection,
        because another member would serve the client better.
    @param early_refusal: see `Database.early_refusal`.
    @ivar strangers: None if a member without access control serves everybody.
    """

    def __init__(
        self,
        services: Services,
        clock: IReactorTime,
        turns: Turns,
        ledger: Ledger | None = None,
        max_message_bytes: int = MAX_MESSAGE_BYTES,
        *,
        certificates_are_optional: bool = False,
        turns_away: Callable[[], bool] = lambda: False,
        early_refusal: Callable[[float | None], Unavailable | None] = lambda _: None,
        strangers: Strangers | None = None,
    ) -> None:
        self.strangers = strangers
        self._early_refusal = early_refusal
        self.turns_away = turns_away
        self._max_message_bytes = max_message_bytes
        self._certificates_are_optional = certificates_are_optional
        self.ledger = ledger or Ledger(clock, LimitHits(clock))
        self.clock = clock
        self.turns = turns
        self._services = {
            b"/" + name.encode(): _Service(METHODS[name], call)
            for name, call in services.items()
            if name in METHODS  # the others are served only as JSON
        }
        self._timed_calls: dict[_Call, None] = {}
        self._expiring: IDelayedCall | None = None

    def begin(self, stream: Stream) -> StreamHandler:
        """
        Start the gRPC call on a new HTTP/2 stream, and return the stream's handler.
        """
        head = dict(stream.headers)
        kind = head.get(b"content-type", b"")
        # gRPC reports errors with the HTTP status 200, which a client that does not
        # speak gRPC would take for success.  So the protocol asks for 415 here.
        if kind != _CONTENT_TYPE and not kind.startswith(
            (_CONTENT_TYPE + b"+", _CONTENT_TYPE + b";")
        ):
            stream.end([(b":status", b"415")])
            return _ENDED
        if head.get(b":method") != b"POST":
            stream.end([(b":status", b"405"), (b"allow", b"POST")])
            return _ENDED
        service = self._services.get(head[b":path"])
        name = UNKNOWN_METHOD if service is None else service.method.name
        is_ignored = self._certificates_are_optional and b"origin" in head
        user = None if is_ignored else stream.certificate_name
        action, actions = None, self.ledger.actions
        # A stream may last until someone begins to observe.
        if actions is not None and (
            actions.activity.is_observed
            or (service is not None and service.method.client_streaming)
        ):
            action = Action(
                actions.activity.finished,
                "grpc",
                operation_of(name),
                stream.address,
                credentials=head.get(b"token") or head.get(b"authorization"),
                certificate_name=user,
            )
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
            return self._refuse(stream, name, error, action)
        if name in _ADDING_METHODS and (refusal := self._early_refusal(deadline)):
            return self._refuse(stream, name, unavailable(refusal), action)
        caller = Caller(
            Metadata(head),
            stream.address,
            user,
            deadline,
            action,
            stream.connection,
            stream.has_certificate,
        )
        reader = MessageReader(encoding, self._max_message_bytes)
        method = service.method
        call = Call(self.ledger, method, action, now)
        if self.strangers is not None and (why := self.strangers.refusal(stream, name)):
            refused = UnaryCall(self, stream, service, caller, reader, call)
            refused.refuse(self.strangers.confirm(why))
            return refused
        if method.client_streaming or method.server_streaming:
            streaming = StreamingCall(self, stream, service, caller, reader, call)
            streaming.begin()
            return streaming
        return UnaryCall(self, stream, service, caller, reader, call)

    def _refuse(
        self, stream: Stream, name: str, error: EtcdError, action: Action | None
    ) -> StreamHandler:
        """End a call of the method `name` with `error`, before its request is read."""
        stream.end([*_HEADERS, *_status_trailers(error.code, error.text)])
        self.ledger.refuse(name, error, action)
        return _ENDED

    def add_timed(self, call: _Call) -> None:
        """
        Register `call` to be cancelled when its deadline passes, or when its client has
        read nothing of a long response for `UNREAD_SECONDS`.
        """
        self._timed_calls[call] = None
        if self._expiring is None:
            self._expiring = self.clock.callLater(DEADLINE_POLL_SECONDS, self._expire)

    def forget_timed(self, call: _Call) -> None:
        """Stop checking the deadline of `call`, which has ended."""
        # The timer keeps running, because cancelling it for each call would cost more.
        self._timed_calls.pop(call, None)

    def _expire(self) -> None:
        self._expiring = None
        now = self.clock.seconds()
        late = [call for call in self._timed_calls if call.is_late(now)]
        for call in late:
            call.cancel(deadline_exceeded())
        if self._timed_calls:
            self._expiring = self.clock.callLater(DEADLINE_POLL_SECONDS, self._expire)


class _Ended:
    """The handler of a stream whose call was refused; it ignores what still arrives."""

    def received(self, data: bytes) -> None: ...

    def half_closed(self) -> None: ...

    def gone(self) -> None: ...

    def writable(self) -> None: ...

    def stopping(self) -> None: ...


_ENDED: Final = _Ended()


@define(slots=True, eq=False)
class _Call:
    """
    The base class of unary and streaming gRPC calls: parses requests, ends the call.

    @ivar _record: the call's record in the ledger.
    """

    _grpc: GrpcService
    _stream: Stream
    _service: _Service
    _caller: Caller
    _reader: MessageReader
    _record: Call
    _ended: bool = field(default=False, init=False)
    _responded: bool = field(default=False, init=False)
    _partial_message: object = field(default=_NONE_EXPECTED, init=False)

    def _next_request(self) -> Any:
        """Parse the call's next request; return None if it has not fully arrived."""
        reader = self._reader
        data = reader.next()
        if data is None:
            missing = reader.missing_bytes
            if missing and self._partial_message is not _AWAITING_REST:
                self._partial_message = _AWAITING_REST
                self._stream.expect(missing)
            elif not missing and self._partial_message is _REST_ARRIVED:
                self._partial_message = _NONE_EXPECTED
                self._stream.expect(0)
            return None
        if self._partial_message is _AWAITING_REST:
            # The message's memory stays counted until the service has used it.
            self._partial_message = _REST_ARRIVED
        return self._parse(data)

    def _parse(self, data: bytes) -> Any:
        try:
            request = self._service.method.request.FromString(data)
        except DecodeError:
            name = self._service.method.request.DESCRIPTOR.full_name
            raise EtcdError(Code.INTERNAL, f"the message is no {name}") from None
        if self._caller.action is not None:
            self._note_size(self._caller.action, len(data))
        self._record.note_request(request, len(data))
        return request

    def _note_size(self, action: Action, size: int) -> None:
        """Report the `size` of a request, which on a stream is an action of its own."""
        actions = self._grpc.ledger.actions
        assert actions is not None, "an action without an observer"
        if not self._service.method.client_streaming:
            action.size = size
        elif actions.activity.is_observed:
            part = action.part(())
            part.size = size
            part.finish(Result.OK, Code.OK.name)

    def is_late(self, now: float) -> bool:
        """Whether the call's deadline has passed at the time `now`."""
        deadline = self._caller.deadline
        return deadline is not None and now >= deadline

    def fail(self, error: EtcdError) -> None:
        """
        End the call with the status of `error`, unless the call has already ended.
        """
        if not self._ended:
            if error.code in _REFUSALS and self._grpc.turns_away():
                self._stream.drain()
            self._send_error(error)
            self._record.note_error(error, self._responded)
            self._end(error.code)

    def _send_error(self, error: EtcdError) -> None:
        status = _status_trailers(error.code, error.text)
        # If no response was sent, gRPC puts headers and status into one block.
        self._stream.end(status if self._responded else [*_HEADERS, *status])

    def _end(self, code: Code) -> None:
        self._ended = True
        self._record.end(code)
        if self._caller.deadline is not None:
            self._grpc.forget_timed(self)

    def cancel(self, error: EtcdError) -> None:
        """
        End the call with `error`, and cancel the work that the service does for it.
        """
        raise NotImplementedError


@define(slots=True, eq=False)
class UnaryCall(_Call):
    """
    A gRPC call with one request and one response.

    @ivar _respond: builds the response from the result of the database operation for
        which the call waits (see `Pending`).
    @ivar _full_since: when the client stopped reading a long response.
    """

    _has_called_service: bool = False
    _respond: Any = None
    _withdraw: Callable[[], None] | None = None
    _waiting: Deferred[Any] | None = None
    _long_response: LongResponse | None = None
    _unsent_bytes: int = 0
    _full_since: float | None = None

    def refuse(self, refusal: Wait[NoReturn]) -> None:
        """Ignore the requests, and end the call with the error of `refusal`."""
        self._has_called_service = True
        self._dispatch(refusal)

    # StreamHandler.

    def received(self, data: bytes) -> None:
        if self._has_called_service or self._ended:
            return
        try:
            message = self._reader.whole(data)
            if message is None:
                self._reader.feed(data)
                request = self._next_request()
                if request is None:
                    return
            else:
                request = self._parse(message)
            self._has_called_service = True
            response = self._service.call(request, self._caller)
        except Exception:
            self.fail(error_of(Failure()))
            return
        self._dispatch(response)
        if not self._ended and self._caller.deadline is not None:
            self._grpc.add_timed(self)

    def _dispatch(self, response: Reply) -> None:
        # Serialized responses are tested first, with the cheapest check, for speed.
        if type(response) is bytes:
            self._send(response)
        elif isinstance(response, Pending):
            self._respond = response.respond
            self._withdraw = response.ask(self)
        elif isinstance(response, (Message, bytes, LongResponse)):
            self._send(response)
        else:
            self._waiting = waiting = start(wait_for(response))
            # For speed, no `detach`: `_failed` receives the call's failure.
            _ = waiting.addCallbacks(self._send, self._failed)

    def half_closed(self) -> None:
        if not self._has_called_service:
            self.fail(EtcdError(Code.INTERNAL, "the request has no complete message"))

    def gone(self) -> None:
        self.cancel(cancelled())

    def writable(self) -> None:
        self._full_since = None
        if self._long_response is not None:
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
        elif isinstance(fail, DatabaseError):  # such as for a write that was dropped
            self._grpc.ledger.limit_hits.hit(fail.limit)

    def stopping(self) -> None: ...

    # The response.

    def _send(self, response: UnaryResponse) -> None:
        self._waiting = None
        if self._caller.action is not None:
            self._record.note_response(response)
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
            self._responded = True
            self._grpc.ledger.sent_bytes += len(body)
            stream.respond_whole(_HEADERS, frame(body), _OK_TRAILERS)
            self._end(Code.OK)

    def _failed(self, failure: Failure) -> None:
        self._waiting = None
        if not self._ended:
            self.fail(error_of(failure))

    def is_late(self, now: float) -> bool:
        return _Call.is_late(self, now) or self._is_unread(now)

    def _is_unread(self, now: float) -> bool:
        since = self._full_since
        if since is not None and self._stream.is_queued:
            self._full_since = since = now
        return since is not None and now - since >= UNREAD_SECONDS

    def cancel(self, error: EtcdError) -> None:
        if self._long_response is not None:
            if self._is_unread(self._grpc.clock.seconds()):
                self._grpc.ledger.limit_hits.hit(Limit.UNREAD_TIME)
            # The message's length has been announced, so a status cannot follow until
            # all of it is sent.  Only a reset can end the stream now.
            self._abort(CANCEL, error.code)
            return
        self.fail(error)
        self._respond = None  # a read barrier keeps this call, but not its request
        if self._withdraw is not None:
            self._withdraw()
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting.cancel()

    def _respond_long(self, response: LongResponse) -> None:
        if self._ended:
            response.close()
            return
        self._long_response, self._unsent_bytes = response, response.length
        self._responded = True
        self._stream.respond(_HEADERS)
        self._stream.send(PREFIX.pack(0, response.length))
        self._grpc.turns.wait(self)

    def next_turn(self) -> None:
        """
        Send the next piece of a long response, or wait if the client does not read.
        """
        if self._long_response is None:
            return
        if self._stream.is_full:  # `writable` continues
            self._full_since = self._grpc.clock.seconds()
            self._grpc.add_timed(self)
            return
        large_reads, connection = self._grpc.turns.large_reads, self._caller.connection
        if self._unsent_bytes and not large_reads.is_open(connection):
            length = self._long_response.length
            large_reads.wait(self, connection, length, self._unsent_bytes < length)
            return
        try:
            piece = next(self._long_response.pieces, None)
        except Exception:
            log.failure("a long response was aborted")
            self._abort(INTERNAL_ERROR, Code.INTERNAL)
            return
        if piece is None:
            assert self._unsent_bytes == 0, (
                "a long response has another length than announced"
            )
            self._stream.end(_OK_TRAILERS)
            self._end(Code.OK)
            self._close_long()
            return
        if piece:
            self._unsent_bytes -= len(piece)
            self._grpc.ledger.sent_bytes += len(piece)
            self._stream.hold(len(piece))
            self._stream.send(piece)
        self._grpc.turns.wait(self)

    def _abort(self, reason: int, code: Code) -> None:
        """Reset the stream, because a partly sent response cannot be completed."""
        self._stream.reset(reason)
        self._end(code)
        self._close_long()

    def _close_long(self) -> None:
        if self._long_response is not None:
            self._long_response.close()
            self._long_response = None
            self._grpc.turns.forget(self)
            self._grpc.forget_timed(self)


@define(slots=True, eq=False)
class StreamingCall(_Call):
    """
    A gRPC call with several requests or responses.  The method's handler sends its
    responses through this object.

    @ivar _missing_bytes: what remains to be sent of a long response.
    """

    _requests: Requests | None = None
    _paused: bool = False
    _request_count: int = 0
    _missing_bytes: int = 0

    def begin(self) -> None:
        """Start the method's handler, which returns the receiver of the requests."""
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
        strangers, method = self._grpc.strangers, self._service.method
        try:
            # Accounts may have been disabled since the stream began.
            if strangers and (why := strangers.refusal(self._stream, method.name)):
                raise why
            while not self._ended and (request := self._next_request()) is not None:
                self._request_count += 1
                if self._request_count > 1 and not method.client_streaming:
                    raise EtcdError(Code.INTERNAL, "the method takes one request")
                requests.received(request)
        except Exception:
            self.fail(error_of(Failure()))

    def half_closed(self) -> None:
        if self._ended:
            return
        try:
            if not self._reader.is_empty or not (
                self._request_count or self._service.method.client_streaming
            ):
                raise EtcdError(Code.INTERNAL, "the request has no complete message")
            assert self._requests is not None, "half-closed before it began"
            self._requests.half_closed()
        except Exception:
            self.fail(error_of(Failure()))

    def gone(self) -> None:
        self.cancel(cancelled())

    def writable(self) -> None:
        # The service is resumed even if it was never paused: it may have read `is_full`
        # and stopped sending by itself, and would otherwise wait for ever.
        if not self._ended and not self.is_full:
            self._paused = False
            assert self._requests is not None, "full before it began"
            self._requests.resume()

    def stopping(self) -> None:
        # An endless stream would only delay the member's stop.  After this error, the
        # client continues with another member.
        if self._service.method.name not in _FINITE_STREAMS:
            self.fail(stopped())

    # Responses.

    @property
    def is_full(self) -> bool:
        # Long watch responses go to many clients at once.  If each filled its stream,
        # they would exceed the limit on unsent data, and be closed although they read.
        if self._missing_bytes:
            return self._stream.is_half_full
        return self._stream.is_full

    @property
    def is_queued(self) -> bool:
        return self._stream.is_queued

    def send(self, message: Message | bytes) -> None:
        if self._ended:
            return
        body = message if isinstance(message, bytes) else message.SerializeToString()
        assert not self._missing_bytes, "a response was sent inside a long one"
        if self._service.method.name == _RANGE_STREAM:
            self._stream.hold(PREFIX.size + len(body))
        self._write(frame(body), len(body))

    @staticmethod
    def encode_elements(kind: type[Message], serialized: bytes) -> bytes:
        return serialized  # concatenated protobuf messages parse as one

    def begin_long(self, head: Message, name: str, length: int) -> None:
        if not self._ended:
            body = head.SerializeToString()
            self._missing_bytes = length
            self._write(PREFIX.pack(0, len(body) + length) + body, len(body))

    def send_piece(self, data: bytes) -> None:
        if not self._ended:
            assert len(data) <= self._missing_bytes, "a response exceeds its length"
            self._missing_bytes -= len(data)
            self._write(data, len(data))

    def _write(self, data: bytes, message_bytes: int) -> None:
        if not self._responded:
            self._responded = True
            self._stream.respond(_HEADERS)
        self._grpc.ledger.sent_bytes += message_bytes
        if self._caller.action is not None and self._record.request is not None:
            self._caller.action.size += message_bytes
        self._stream.send(data)
        self._pause_if_full()

    def _send_error(self, error: EtcdError) -> None:
        if self._missing_bytes:
            # A status cannot follow half a message.  After this kind of reset, etcd's
            # clients watch again, which they would not after CANCEL.
            self._stream.reset(INTERNAL_ERROR)
        else:
            _Call._send_error(self, error)

    def finish(self) -> None:
        if not self._ended:
            self._stream.end(
                _OK_TRAILERS if self._responded else [*_HEADERS, *_OK_TRAILERS]
            )
            if self._caller.action is not None:
                self._caller.action.finish(Result.OK, Code.OK.name)
            self._end(Code.OK)

    def _pause_if_full(self) -> None:
        requests = self._requests
        if requests is not None and not self._paused and self.is_full:
            self._paused = True
            requests.pause()

    def _end(self, code: Code) -> None:
        _Call._end(self, code)
        # This call and its service refer to each other, and so outlive their end.
        self._reader = MessageReader()
        if self._requests is not None:
            self._requests.stopped()

    def cancel(self, error: EtcdError) -> None:
        self.fail(error)
