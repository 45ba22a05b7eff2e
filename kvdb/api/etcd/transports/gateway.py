"""
The JSON gateway: etcd's API without gRPC, `POST /v3/kv/range` and so on.

Requests and responses are the messages of gRPC in the mapping of
`kvdb.api.etcd.transports.json_codec`.  Responses of streams are objects `{"result":
...}`, one on each line.  All requests of a stream are in the body of the HTTP request,
one after another.

Rules:

* The status of a stream that fails before its first response is that of the error.
* The stream of lease renewals ends as soon as its requests are answered.  So its lines
  are sent as one complete response, after which the client can reuse its connection.
* Each call is recorded in the `Ledger`, which gRPC shares.
"""

from __future__ import annotations

import json
import re
from collections.abc import Hashable, Iterable, Iterator, Mapping
from http import HTTPStatus
from typing import Any, Final

from attrs import Factory, define, field
from google.protobuf.message import Message
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.api.etcd.calls import (
    ROTATE_KEY,
    UNREAD_SECONDS,
    Caller,
    LongResponse,
    Requests,
    Services,
    Streaming,
    UnaryResponse,
    call_unary,
)
from kvdb.api.etcd.errors import Code, EtcdError, error_of
from kvdb.api.etcd.messages import METHODS, Method, TxnResponse
from kvdb.api.etcd.transports.json_codec import (
    Slice,
    json_of,
    message_of,
    slices_of,
    text_of,
)
from kvdb.api.etcd.transports.ledger import Call, Ledger
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import JSON_TYPE, Problem, Response
from kvdb.api.http.streaming import UNBUFFERED, Sink, Source, StreamingResponse
from kvdb.common.json_fields import JSON_DECODER
from kvdb.common.lanes import Turns
from kvdb.common.large_reads import SMALL_READ_BYTES, Slot
from kvdb.common.tasks import wait_for
from kvdb.core.telemetry.limits import Limit, LimitHits

log = Logger(namespace="kvdb.etcd")

ETCD_PREFIXES: Final = (b"/v3/", b"/v3beta/", b"/v3alpha/")
"""
The path prefixes of etcd's JSON API.  Clients of early releases of etcd use `/v3beta/`
and `/v3alpha/`.
"""

MAX_OBJECTS: Final = 10_000
"""The limit on JSON objects in a request body; each takes microseconds to convert."""

MAX_VALUES: Final = 100_000
"""The limit on array elements and object fields in a JSON request body."""

UNSENT_BYTES: Final = 64 << 10
"""
Bytes that a streaming call may buffer before its HTTP response has begun.  The message
that reaches this limit is still buffered, and then the call's handler is paused.
"""

WHOLE_JSON_BYTES: Final = 16 << 10
"""
The size in bytes up to which a response message is converted to JSON all at once; a
larger one is spread over several iterations of the event loop.
"""

JSON_SLICE: Final = 500
"""
Elements of a repeated field that are converted to JSON in one iteration of the event
loop, when a response is larger than `WHOLE_JSON_BYTES`.
"""

_CALLS: Final = {
    "etcdserverpb.KV": {
        "kv/range": "Range",
        "kv/put": "Put",
        "kv/deleterange": "DeleteRange",
        "kv/txn": "Txn",
        "kv/compaction": "Compact",
    },
    "etcdserverpb.Watch": {"watch": "Watch"},
    "etcdserverpb.Lease": {
        "lease/grant": "LeaseGrant",
        "lease/revoke": "LeaseRevoke",
        "kv/lease/revoke": "LeaseRevoke",
        "lease/keepalive": "LeaseKeepAlive",
        "lease/timetolive": "LeaseTimeToLive",
        "kv/lease/timetolive": "LeaseTimeToLive",
        "lease/leases": "LeaseLeases",
        "kv/lease/leases": "LeaseLeases",
    },
    "etcdserverpb.Cluster": {
        "cluster/member/add": "MemberAdd",
        "cluster/member/remove": "MemberRemove",
        "cluster/member/update": "MemberUpdate",
        "cluster/member/list": "MemberList",
        "cluster/member/promote": "MemberPromote",
    },
    "etcdserverpb.Maintenance": {
        "maintenance/alarm": "Alarm",
        "maintenance/status": "Status",
        "maintenance/defragment": "Defragment",
        "maintenance/hash": "Hash",
        "maintenance/hashkv": "HashKV",
        "maintenance/snapshot": "Snapshot",
        "maintenance/transfer-leadership": "MoveLeader",
        "maintenance/downgrade": "Downgrade",
    },
    "etcdserverpb.Auth": {
        "auth/enable": "AuthEnable",
        "auth/disable": "AuthDisable",
        "auth/status": "AuthStatus",
        "auth/authenticate": "Authenticate",
        "auth/user/add": "UserAdd",
        "auth/user/get": "UserGet",
        "auth/user/list": "UserList",
        "auth/user/delete": "UserDelete",
        "auth/user/changepw": "UserChangePassword",
        "auth/user/grant": "UserGrantRole",
        "auth/user/revoke": "UserRevokeRole",
        "auth/role/add": "RoleAdd",
        "auth/role/get": "RoleGet",
        "auth/role/list": "RoleList",
        "auth/role/delete": "RoleDelete",
        "auth/role/grant": "RoleGrantPermission",
        "auth/role/revoke": "RoleRevokePermission",
    },
    "v3lockpb.Lock": {"lock/lock": "Lock", "lock/unlock": "Unlock"},
    "v3electionpb.Election": {
        "election/campaign": "Campaign",
        "election/proclaim": "Proclaim",
        "election/leader": "Leader",
        "election/observe": "Observe",
        "election/resign": "Resign",
    },
}
PATHS: Final[Mapping[str, Method]] = {
    path: METHODS[f"{service}/{name}"]
    for service, calls in _CALLS.items()
    for path, name in calls.items()
}
"""The gRPC method for each path of the JSON API, without the `/v3/` prefix."""

KEEP_ALIVE: Final = PATHS["lease/keepalive"]
"""The method that renews leases: the only stream whose HTTP response is complete."""

HTTP_STATUSES: Final[Mapping[Code, int]] = {
    Code.CANCELLED: 408,
    Code.UNKNOWN: 500,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
    Code.DATA_LOSS: 500,
    Code.UNAUTHENTICATED: 401,
}
"""The HTTP status for each gRPC status code, as etcd 3.5's gateway maps them."""

_SNAPSHOT: Final = PATHS["maintenance/snapshot"]
_END_OF_LONG: Final = b"]}}\n"
_HEADERS: Final = {b"content-type": JSON_TYPE}
_NOT_FOUND: Final = {"code": Code.NOT_FOUND, "message": "Not Found"}
_SPACE: Final = re.compile(r"\s*")


@define(slots=True, eq=False)
class Gateway:
    """
    Serves etcd's API as JSON over HTTP, at all paths below `ETCD_PREFIXES`.

    @ivar ledger: counts and reports the calls; by default, a new one.
    """

    services: Services
    clock: IReactorTime
    turns: Turns
    ledger: Ledger = Factory(
        lambda self: Ledger(self.clock, LimitHits(self.clock)), takes_self=True
    )

    async def post(self, request: ApiRequest) -> Response | StreamingResponse:
        """
        Serve a POST request by calling the method of etcd's API that its path names.

        @raise Problem: there is no such method, or the body could not be read.
        """
        method = method_at(request.path)
        if method is None:
            raise Problem(404, "address not found", more=_NOT_FOUND)
        body = await request.read()
        call = Call(self.ledger, method, request.action, self.clock.seconds())
        try:
            service: Any = self.services.get(method.name)
            if service is None:
                raise EtcdError(Code.UNIMPLEMENTED, f"unknown method {method.name}")
            caller = _caller_of(request)
            requests = _requests_of(body, call)
            del body  # the traceback of a cancelled call would keep it in a cycle
            if method.client_streaming or method.server_streaming:
                stream = JsonStream(call, self.clock)
                return await wait_for(stream.start(service, requests, caller))
            # In a task of its own, because this one must end as soon as the client
            # hangs up, even if the call's write is in flight.
            response = await wait_for(call_unary(service, requests[0], caller))
            call.note_response(response)
            return await self._respond(response, call, caller.connection)
        except Exception:
            return _error_response(error_of(Failure()), call)

    async def _respond(
        self, response: UnaryResponse, call: Call, connection: Hashable
    ) -> Response | StreamingResponse:
        if isinstance(response, LongResponse):
            long = LongBody(self.turns, call, response, connection)
            return StreamingResponse(
                _HEADERS, self.clock, long.begin, long.stop, is_large_read=True
            )
        message, size = _count_sent(response, call)
        if size <= WHOLE_JSON_BYTES:
            body = text_of(message)
        else:
            with Slot(self.turns.large_reads, connection) as slot:
                if size > SMALL_READ_BYTES:
                    slot.seize()
                # Converting a large message in one turn would block the reactor.
                parts = []
                for text in _json_pieces(message):
                    parts.append(text)
                    await self.turns.turn()
                body = b"".join(parts)
                await slot.fit(len(body))
        call.end(Code.OK)
        return Response(200, body, _HEADERS)


def _caller_of(request: ApiRequest) -> Caller:
    metadata, action = _metadata(request.headers), request.action
    if action is not None and "token" in metadata:
        action.credentials = metadata["token"].encode("latin-1")
    return Caller(
        metadata,
        request.address,
        request.certificate_name,
        None,
        action,
        request.connection,
        request.has_certificate,
    )


def _requests_of(body: bytes, call: Call) -> list[Any]:
    """
    Parse the request messages in `body`, and note them in the record of their `call`.

    @raise EtcdError: `body` is invalid, or has more requests than the method takes.
    """
    method = call.method
    try:
        requests = [message_of(method.request, one) for one in values_of(body)]
    except (ValueError, RecursionError) as error:
        limit = Limit.JSON_OBJECTS if isinstance(error, TooManyValues) else None
        raise EtcdError(
            Code.INVALID_ARGUMENT, f"invalid JSON: {error}", limit=limit
        ) from error
    if not method.client_streaming:
        requests = [_single_request(requests, method)]
    for request in requests:
        call.note_request(request, request.ByteSize())
    return requests


def _json_pieces(message: Message) -> Iterator[bytes]:
    """Yield the JSON text of a large response in pieces, each of which is quick."""
    if isinstance(message, TxnResponse):
        # One element of `responses` may have any number of records.
        yield b'{"header":' + text_of(message.header)
        if message.succeeded:
            yield b',"succeeded":true'
        for number, operation in enumerate(message.responses):
            [(kind, response)] = operation.ListFields()
            yield b"," if number else b',"responses":['
            yield b'{"%s":' % kind.name.encode()
            yield from _json_pieces(response)
            yield b"}"
        yield b"]}" if message.responses else b"}"
        return
    whole = JsonObject()
    for one in slices_of(message, JSON_SLICE):
        yield whole.add([one])
    yield whole.end()


def method_at(path: bytes) -> Method | None:
    """Return the method that a path below `ETCD_PREFIXES` names, if there is one."""
    name = path.decode("latin-1").split("/", 2)[2]
    return ROTATE_KEY if name == "auth/rotate-key" else PATHS.get(name)


def _metadata(headers: Mapping[str, str]) -> Mapping[str, str]:
    """Convert HTTP headers to gRPC metadata: `Grpc-Metadata-Token` becomes `token`."""
    return {name.removeprefix("grpc-metadata-"): headers[name] for name in headers}


class TooManyValues(ValueError):
    """A JSON request body exceeds `MAX_OBJECTS` objects or `MAX_VALUES` values."""


def values_of(body: bytes) -> Iterator[Any]:
    """
    Parse the JSON values that follow each other in a request body.

    @raise ValueError: `body` is not JSON, repeats a name within an object, or has too
        many values.
    """
    # Counting characters overestimates, but refuses a costly body before the parser can
    # block the reactor with it.
    if body.count(b"{") > MAX_OBJECTS:
        raise TooManyValues(f"there are more than {MAX_OBJECTS} objects")
    if body.count(b",") > MAX_VALUES:
        raise TooManyValues(f"there are more than {MAX_VALUES} values")
    text = body.decode().strip()
    at = 0
    while at < len(text):
        value, at = JSON_DECODER.raw_decode(text, at)
        yield value
        space = _SPACE.match(text, at)
        assert space is not None, "it may be empty"
        at = space.end()


def encode(value: object) -> bytes:
    """Serialize `value` as compact JSON in UTF-8."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


@define(slots=True, eq=False)
class JsonObject:
    """
    Serializes one JSON object in parts, so that a long response can be spread over
    several iterations of the event loop.  Consecutive parts with the same array field
    are joined into one array.
    """

    _separator: bytes = b"{"  # stands before the next field
    _open_array: bytes = b""  # the label of the field whose elements may continue

    def add(self, slices: Iterable[Slice]) -> bytes:
        """Return the text that adds `slices` of a message to the JSON object."""
        parts = []
        for label, text, is_repeated in slices:
            if not is_repeated:
                parts += [self._separator, label, text]
                self._separator, self._open_array = b",", b""
            elif label == self._open_array:
                parts += [b",", text]
            else:
                parts += [self._separator, label, b"[", text]
                self._separator, self._open_array = b"],", label
        return b"".join(parts)

    def end(self) -> bytes:
        """
        Return the text that closes the JSON object, and its last array if still open.
        """
        return self._separator.removesuffix(b",") + b"}"


def _single_request(requests: list[Any], method: Method) -> Any:
    """Return the one request of a call; an empty body means a request of defaults."""
    if len(requests) > 1:
        text = f"{method.name} takes one request, not {len(requests)}"
        raise EtcdError(Code.INVALID_ARGUMENT, text)
    return requests[0] if requests else method.request()


def _count_sent(response: Message | bytes, call: Call) -> tuple[Message, int]:
    """Count `response` as sent, and return it as a message, with its size in bytes."""
    if isinstance(response, bytes):
        message, size = call.method.response.FromString(response), len(response)
    else:
        message, size = response, response.ByteSize()
    call.ledger.sent_bytes += size
    return message, size


def _error_response(error: EtcdError, call: Call) -> Response:
    """End `call` with `error`, and return the HTTP response that reports the error."""
    call.note_error(error)
    call.end(error.code)
    # As in etcd 3.5, the text appears under two names, and clients may read either.
    value = {"error": error.text, "message": error.text, "code": error.code}
    return Response(HTTP_STATUSES[error.code], encode(value), _HEADERS)


@define(slots=True, eq=False)
class JsonStream:
    """
    A streaming call over the JSON gateway.  It receives the response messages from the
    method's handler, and writes them as JSON to the body of the HTTP response.  Each is
    one chunk, because clients such as etcd3gw parse every chunk by itself.

    @ivar first: fires with the HTTP response once the service has responded or failed,
        and for `KEEP_ALIVE` once the call has ended.
    @ivar _missing_bytes: what remains to be sent of the elements of a long response.
    @ivar _is_before_elements: whether none of those elements has been sent yet.
    """

    _call: Call
    _clock: IReactorTime
    first: Deferred[Response | StreamingResponse] = field(init=False)
    _requests: Requests | None = None
    _sink: Sink | None = None
    _unsent: bytearray = field(factory=bytearray)
    _full: bool = False
    _ended: bool = False
    _missing_bytes: int = 0
    _is_before_elements: bool = False

    def __attrs_post_init__(self) -> None:
        self.first = Deferred(lambda _: self.stop())

    def start(
        self, service: Streaming, requests: list[Any], caller: Caller
    ) -> Deferred[Response | StreamingResponse]:
        """
        Start `service`, pass it all `requests`, and return a Deferred of the HTTP
        response.
        """
        try:
            handler = self._requests = service(self, caller)
            for request in requests:
                if not self._ended:
                    handler.received(request)
            if not self._ended:
                handler.half_closed()
        except Exception:
            self.fail(error_of(Failure()))
        return self.first

    def begin(self, sink: Sink) -> Source:
        """Start the HTTP body with the responses that the service has sent so far."""
        self._sink = sink
        unsent, self._unsent = bytes(self._unsent), bytearray()
        *lines, begun = unsent.split(b"\n")
        for line in lines:
            sink.write(line + b"\n")
        if begun:
            self._write_begun(begun)
        if self._ended:
            self._end_body(sink)
        elif self._full:
            self.resume()
        return self

    # Responses.

    @property
    def is_full(self) -> bool:
        return self._full

    @property
    def is_queued(self) -> bool:
        return False

    def send(self, message: Message | bytes) -> None:
        if not self._ended:
            assert not self._missing_bytes, "a response was sent inside a long one"
            result, _ = _count_sent(message, self._call)
            self._write(b'{"result":%b}\n' % text_of(result))

    @staticmethod
    def encode_elements(kind: type[Message], serialized: bytes) -> bytes:
        # Each result begins with a comma, which `send_piece` removes from the first.
        slices = slices_of(kind.FromString(serialized), JSON_SLICE)
        return b"".join(b"," + text for _, text, _ in slices)

    def begin_long(self, head: Message, name: str, length: int) -> None:
        if not self._ended:
            self._missing_bytes, self._is_before_elements = length, True
            line = encode({"result": json_of(head) | {name: []}})
            self._write_begun(line.removesuffix(b"]}}"))

    def _write_begun(self, text: bytes) -> None:
        """Write the beginning of a long response, whose missing bytes follow."""
        if self._sink is not None:
            rest = self._missing_bytes - self._is_before_elements + len(_END_OF_LONG)
            self._sink.begin_chunk(len(text) + rest)
        self._write(text)

    def send_piece(self, data: bytes) -> None:
        if not self._ended:
            self._missing_bytes -= len(data)
            self._call.ledger.sent_bytes += len(data)
            if self._is_before_elements:
                self._is_before_elements, data = False, data[1:]
            self._write(data if self._missing_bytes else data + _END_OF_LONG)

    def finish(self) -> None:
        if self._ended:
            return
        self._call.end(Code.OK)
        if not self.first.called:
            self.first.callback(Response(200, bytes(self._unsent), _HEADERS))
        self.stop()
        if self._sink is not None:
            self._end_body(self._sink)

    def _end_body(self, sink: Sink) -> None:
        if self._missing_bytes:
            sink.abort()  # the client must not take half a line for a response
        else:
            sink.finish()

    def fail(self, error: EtcdError) -> None:
        if self._ended:
            return
        self._call.note_error(error)
        self._call.end(error.code)
        status = HTTP_STATUSES[error.code]
        value = {
            "code": error.code,
            "grpc_code": error.code,
            "http_code": status,
            "message": error.text,
            "http_status": HTTPStatus(status).phrase,
        }
        line = encode({"error": value})
        # Once the HTTP status is decided, the error can only be a line of the body.
        if not (self.first.called or self._unsent):
            self.first.callback(Response(status, line, _HEADERS))
        elif not self._missing_bytes:
            self._write(line)
        self.finish()

    def _write(self, line: bytes) -> None:
        if self._sink is not None:
            self._sink.write(line)
            return
        self._unsent += line
        if self._call.method is KEEP_ALIVE:
            return  # `MAX_OBJECTS` bounds the requests, and each has one short line
        if not self.first.called:
            is_download = self._call.method is _SNAPSHOT
            headers = _HEADERS if is_download else _HEADERS | UNBUFFERED
            self.first.callback(
                StreamingResponse(headers, self._clock, self.begin, self.stop)
            )
        if len(self._unsent) >= UNSENT_BYTES and not self._full:
            self.pause()

    # Source.

    def pause(self) -> None:
        self._full = True
        if self._requests is not None:
            self._requests.pause()

    def resume(self) -> None:
        self._full = False
        if self._requests is not None:
            self._requests.resume()

    def stop(self) -> None:
        if not self._ended:
            self._ended = True
            self._call.end(Code.CANCELLED)  # unless the service has ended it
            if self._requests is not None:
                self._requests.stopped()


@define(slots=True, eq=False)
class LongBody:
    """
    Produces the JSON body of an HTTP response from a `LongResponse` (one too long to
    hold in memory), converting one piece in each iteration of the event loop.  The body
    is aborted if its client reads nothing for `UNREAD_SECONDS`.
    """

    _turns: Turns
    _call: Call
    _response: LongResponse
    _connection: Hashable
    _sink: Sink | None = None
    _unread_timeout: IDelayedCall | None = None  # set while the body is paused
    _object: JsonObject = field(factory=JsonObject)

    def begin(self, sink: Sink) -> Source:
        """
        Start to write the long response to `sink`, as soon as an iteration of the event
        loop has time for it.
        """
        self._sink = sink
        self._turns.wait(self)
        return self

    def next_turn(self) -> None:
        """Send the next piece of the long response as JSON, or finish the body."""
        sink = self._sink
        if self._unread_timeout is not None:
            return  # `resume` continues
        assert sink is not None, "sent before it began"
        if not self._turns.large_reads.is_open(self._connection):
            self._turns.large_reads.wait(self, self._connection, self._response.length)
            return
        try:
            piece = next(self._response.pieces, None)
            if piece is not None:
                message, _ = _count_sent(piece, self._call)
                text = self._object.add(slices_of(message, JSON_SLICE))
        except Exception:
            log.failure("a long response was aborted")
            self._call.end(Code.INTERNAL)
            sink.abort()
            return
        if piece is None:
            self._call.end(Code.OK)
            sink.write(self._object.end())
            sink.finish()
            return
        if text:
            sink.write(text)
        self._turns.wait(self)

    def pause(self) -> None:
        if self._unread_timeout is None:
            clock = self._turns.clock
            self._unread_timeout = clock.callLater(UNREAD_SECONDS, self._abort_unread)

    def resume(self) -> None:
        self._cancel_unread_timeout()
        self._turns.wait(self)

    def _abort_unread(self) -> None:
        assert self._sink is not None, "paused before it began"
        self._call.ledger.limit_hits.hit(Limit.UNREAD_TIME)
        self._call.end(Code.DEADLINE_EXCEEDED)
        self._sink.abort()

    def _cancel_unread_timeout(self) -> None:
        timeout, self._unread_timeout = self._unread_timeout, None
        if timeout is not None and timeout.active():
            timeout.cancel()

    def stop(self) -> None:
        self._cancel_unread_timeout()
        self._call.end(Code.CANCELLED)  # unless the body is complete or has failed
        self._turns.forget(self)
        self._response.close()
