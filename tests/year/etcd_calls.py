"""
Calls of etcd's API over gRPC and as JSON, on any reactor that has `connectTCP`.

Both kinds of `Channel` take and return protobuf messages, so one piece of code can use
either.  A channel connects when it is first used, and again after a lost connection.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final, Protocol

import ngh2
from attrs import define, field
from twisted.internet import protocol
from twisted.internet.defer import Deferred, DeferredLock, DeferredQueue, succeed
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.error import ConnectError
from twisted.web.client import Agent, HTTPConnectionPool, ResponseDone
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgentEndpointFactory, IBodyProducer
from zope.interface import implementer

from kvdb.api.etcd.calls import ROTATE_KEY
from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import METHODS, Method
from kvdb.api.etcd.transports.framing import MessageReader, frame
from kvdb.api.etcd.transports.gateway import PATHS
from kvdb.api.etcd.transports.json_codec import json_of, message_of

JSON_PATHS: Final = {method.name: path for path, method in PATHS.items()} | {
    ROTATE_KEY.name: "auth/rotate-key"
}
"""A path below `/v3/` for each method that is served as JSON, by the method's name."""

PATIENCE_SECONDS: Final = 60.0
"""How long a call waits for its next response before it fails."""


class CallFailed(Exception):
    """A call has ended with the gRPC status `code`, or has lost its connection."""

    def __init__(self, method: str, code: int, text: str) -> None:
        super().__init__(f"{method}: {Code(code).name}: {text}")
        self.code = code


@define(eq=False)
class Call:
    """
    A call in flight.

    @ivar cancel: ends the call from the client's side; harmless after its end.
    @ivar send: sends a further request; only gRPC can.
    """

    method: Method
    clock: Any
    cancel: Callable[[], object] = lambda: None
    send: Callable[[Any], None] | None = None
    _results: DeferredQueue[Any] = field(factory=DeferredQueue)

    def deliver(self, message: Any) -> None:
        """Queue a response for `receive`."""
        self._results.put(message)

    def end(self, code: int = Code.OK, text: str = "") -> None:
        """Queue the call's final status for `receive`."""
        self._results.put(CallFailed(self.method.name, code, text) if code else None)

    async def receive(self) -> Any:
        """
        Return the next response, or None if the call has ended with success.

        @raise CallFailed: the call has ended with an error.
        """
        result = await self._results.get().addTimeout(PATIENCE_SECONDS, self.clock)
        if isinstance(result, CallFailed):
            raise result
        return result


class Channel(Protocol):
    """A client's way to one member."""

    async def open(self, method: Method, request: Any, authorization: str) -> Call:
        """Begin a call with its first request.  `authorization` may be empty."""

    def disconnect(self) -> None:
        """Drop the connections without a goodbye, and with them all calls in flight."""


@define(eq=False)
class _Stream:
    call: Call
    reader: MessageReader = field(factory=MessageReader)
    status: tuple[int, str] = (Code.UNAVAILABLE, "the stream was reset")


class _GrpcConnection(protocol.Protocol):
    """An HTTP/2 connection with any number of gRPC calls."""

    transport: Any

    def __init__(self, authority: str) -> None:
        self._authority = authority
        self._http2 = ngh2.Connection(ngh2.Role.CLIENT)
        self._streams: dict[int, _Stream] = {}
        self.is_open = True

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)
        self._http2.initiate_connection()

    def begin(self, call: Call, request: Any, authorization: str) -> None:
        headers = [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", b"/" + call.method.name.encode()),
            (b":authority", self._authority.encode()),
            (b"content-type", b"application/grpc"),
            (b"te", b"trailers"),
        ]
        if authorization:
            headers.append((b"authorization", authorization.encode()))
        number = self._http2.send_request(headers)
        self._streams[number] = _Stream(call)

        def send(message: Any) -> None:
            if number in self._streams:
                is_last = not call.method.client_streaming
                data = frame(message.SerializeToString())
                self._http2.send_data(number, data, end_stream=is_last)
                self._flush()

        def cancel() -> None:
            if self._streams.pop(number, None):
                self._http2.reset_stream(number)
                self._flush()

        call.send, call.cancel = send, cancel
        send(request)

    def _flush(self) -> None:
        self.transport.write(self._http2.data_to_send())

    def dataReceived(self, data: bytes) -> None:
        self._http2.receive_data(data)
        events = self._http2.events()
        self._flush()
        for event in events:
            if isinstance(event, ngh2.GoAwayReceived):
                self.is_open = False
            stream = self._streams.get(getattr(event, "stream_id", 0))
            if stream is None:
                continue
            if isinstance(event, ngh2.DataReceived):
                stream.reader.feed(event.data)
                while (message := stream.reader.next()) is not None:
                    stream.call.deliver(stream.call.method.response.FromString(message))
            elif isinstance(event, ngh2.ResponseReceived | ngh2.TrailersReceived):
                headers = dict(event.headers)
                if b"grpc-status" in headers:
                    text = headers.get(b"grpc-message", b"").decode()
                    stream.status = int(headers[b"grpc-status"]), text
            elif isinstance(event, ngh2.StreamClosed):
                del self._streams[event.stream_id]
                stream.call.end(*stream.status)

    def connectionLost(self, reason: Any = None) -> None:
        self.is_open = False
        streams, self._streams = self._streams, {}
        for stream in streams.values():
            stream.call.end(Code.UNAVAILABLE, "the connection was lost")


@define(eq=False)
class GrpcChannel:
    """A `Channel` whose calls share one HTTP/2 connection."""

    reactor: Any
    host: str
    port: int
    _connection: _GrpcConnection | None = None
    _connecting: DeferredLock = field(factory=DeferredLock)

    async def open(self, method: Method, request: Any, authorization: str) -> Call:
        async with self._connecting:
            if self._connection is None or not self._connection.is_open:
                endpoint = TCP4ClientEndpoint(self.reactor, self.host, self.port)
                fresh = _GrpcConnection(f"{self.host}:{self.port}")
                try:
                    self._connection = await connectProtocol(endpoint, fresh)
                except ConnectError as error:
                    code = Code.UNAVAILABLE
                    raise CallFailed(method.name, code, str(error)) from error
            call = Call(method, self.reactor)
            self._connection.begin(call, request, authorization)
        return call

    def disconnect(self) -> None:
        if self._connection is not None:
            self._connection.transport.abortConnection()
            self._connection = None


@implementer(IBodyProducer)
class _Body:
    """A request body that needs no reactor."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.length = len(data)

    def startProducing(self, consumer: Any) -> Deferred[None]:
        consumer.write(self._data)
        return succeed(None)

    def pauseProducing(self) -> None:
        pass

    resumeProducing = stopProducing = pauseProducing


class _JsonResponse(protocol.Protocol):
    """Turns the body of a response into the messages and the status of a call."""

    def __init__(self, call: Call, status: int) -> None:
        self._call = call
        self._status = status
        self._data = b""
        self._is_stream = status == 200 and call.method.server_streaming

    def dataReceived(self, data: bytes) -> None:
        self._data += data
        if self._is_stream:
            *lines, self._data = self._data.split(b"\n")
            for line in map(json.loads, lines):
                if "result" in line:
                    self._deliver(line["result"])
                else:
                    self._call.end(Code.UNKNOWN, str(line))

    def _deliver(self, value: object) -> None:
        self._call.deliver(message_of(self._call.method.response, value))

    def connectionLost(self, reason: Any = None) -> None:
        if not reason.check(ResponseDone):
            self._call.end(Code.UNAVAILABLE, "the connection was lost")
        elif self._status != 200:
            code = json.loads(self._data).get("code", Code.UNKNOWN)
            self._call.end(code, self._data.decode())
        else:
            if not self._is_stream:
                self._deliver(json.loads(self._data))
            self._call.end()


@implementer(IAgentEndpointFactory)
@define
class _Endpoints:
    reactor: Any

    def endpointForURI(self, uri: Any) -> TCP4ClientEndpoint:
        return TCP4ClientEndpoint(self.reactor, uri.host.decode(), uri.port)


def tcp_agent(reactor: Any, pool: HTTPConnectionPool | None = None) -> Any:
    """An agent for URLs with IPv4 addresses, which needs no resolver of `reactor`."""
    return Agent.usingEndpointFactory(reactor, _Endpoints(reactor), pool)


@define(eq=False)
class JsonChannel:
    """A `Channel` that makes an HTTP/1.1 connection for each call."""

    reactor: Any
    host: str
    port: int
    _calls: dict[Call, None] = field(factory=dict)

    async def open(self, method: Method, request: Any, authorization: str) -> Call:
        call = Call(method, self.reactor)
        url = f"http://{self.host}:{self.port}/v3/{JSON_PATHS[method.name]}"
        headers = Headers({"authorization": [authorization]} if authorization else {})
        body = _Body(json.dumps(json_of(request)).encode())
        asked = tcp_agent(self.reactor).request(b"POST", url.encode(), headers, body)

        def read(response: Any) -> None:
            reader: Any = _JsonResponse(call, response.code)
            ended = reader.connectionLost
            reader.connectionLost = lambda why: (self._calls.pop(call), ended(why))
            call.cancel = lambda: (
                call in self._calls and reader.transport.stopProducing()
            )
            response.deliverBody(reader)

        def fail(failure: Any) -> None:
            self._calls.pop(call, None)
            call.end(Code.UNAVAILABLE, failure.getErrorMessage())

        call.cancel = asked.cancel
        self._calls[call] = None
        asked.addCallbacks(read, fail)
        return call

    def disconnect(self) -> None:
        for call in list(self._calls):
            call.cancel()


BY_SHORT_NAME: Final = {
    name.rpartition(".")[2]: method
    for name, method in {**METHODS, ROTATE_KEY.name: ROTATE_KEY}.items()
}
"""The methods of etcd's API by their names without a package, such as `KV/Range`."""
