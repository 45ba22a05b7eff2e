"""
A small gRPC client for simulated machines: one call at a time on a connection.

It uses the client's side of ngh2, the engine of the server (`kvdb.api.http2.engine`),
as this package may depend on nothing that only tests have.  The server is compared with
another implementation in `tests/api/http2`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import frozen
from ngh2 import (
    Connection,
    ConnectionStateError,
    DataReceived,
    GoAwayReceived,
    NGH2Error,
    ResponseReceived,
    Role,
    StreamClosed,
    TrailersReceived,
)
from twisted.internet.protocol import Protocol
from twisted.python.failure import Failure

from kvdb.api.etcd.errors import Code
from kvdb.api.etcd.messages import METHODS
from kvdb.api.etcd.transports.framing import MessageReader, frame

_HEADERS: Final = [
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":authority", b"kvdb"),
    (b"content-type", b"application/grpc"),
    (b"te", b"trailers"),
]


class GrpcConnection(Protocol):
    """
    A simulated client's gRPC connection.  Subclasses receive the messages and the
    status of its current call.

    @ivar is_open: whether calls can be made.
    @ivar authorization: the metadata `authorization` of each call; empty for none.
    """

    def __init__(self) -> None:
        self.is_open = True
        self.authorization = ""
        self._http2 = Connection(Role.CLIENT)
        self._stream = 0
        self._is_sent_away = False
        self._method = ""
        self._reader = MessageReader()
        self._status: tuple[int, str] | None = None

    def begin(self, method: str, timeout: float = 0.0) -> None:
        """
        Begin a call; `method` is a key of `METHODS`.

        @param timeout: the seconds until the call's deadline; 0 for no deadline.
        """
        self._method, self._reader, self._status = method, MessageReader(), None
        headers = [(b":path", b"/" + method.encode()), *_HEADERS]
        if self.authorization:
            headers.append((b"authorization", self.authorization.encode()))
        if timeout:
            headers.append((b"grpc-timeout", b"%dm" % round(timeout * 1000)))
        self._stream = self._http2.send_request(headers)

    def send(self, message: Any, is_last: bool = False) -> None:
        """Send a request of the call."""
        data = frame(message.SerializeToString())
        self._http2.send_data(self._stream, data, end_stream=is_last)
        self._flush()

    def heard(self, message: Any) -> None:
        """
        Handle a response message of the current gRPC call.  Subclasses implement this.
        """
        raise NotImplementedError

    def ended(self, code: int, text: str) -> None:
        """
        Handle the final status of the gRPC call.  A lost connection does not call this.
        """
        raise NotImplementedError

    # The connection.

    def connectionMade(self) -> None:
        """Send the HTTP/2 connection preface."""
        self._http2.initiate_connection()
        self._flush()

    def _flush(self) -> None:
        data = self._http2.data_to_send()
        if data:
            self.transport.write(data)  # type: ignore[union-attr]

    def dataReceived(self, data: bytes) -> None:
        """Parse received HTTP/2 frames, and deliver the call's messages and status."""
        try:
            self._http2.receive_data(data)
            events = self._http2.events()
            self._flush()
        except NGH2Error as error:
            if self._is_sent_away and isinstance(error, ConnectionStateError):
                # After a GOAWAY, the library ends the connection with its last call,
                # and takes none of the frames that were still on their way.
                self.transport.abortConnection()  # type: ignore[union-attr]
                return
            raise AssertionError(f"the server violates HTTP/2: {error!r}") from error
        for event in events:
            if isinstance(event, GoAwayReceived) and not event.error_code:
                self._is_sent_away = True
            if getattr(event, "stream_id", 0) != self._stream:
                continue  # an earlier call
            if isinstance(event, DataReceived):
                self._reader.feed(event.data)
                while (message := self._reader.next()) is not None:
                    self.heard(METHODS[self._method].response.FromString(message))
            elif isinstance(event, ResponseReceived | TrailersReceived):
                headers = dict(event.headers)
                if b"grpc-status" in headers:
                    text = headers.get(b"grpc-message", b"").decode()
                    self._status = int(headers[b"grpc-status"]), text
            elif isinstance(event, StreamClosed):
                self._stream = 0
                reset = Code.UNAVAILABLE, f"reset with {event.error_code}"
                self.ended(*(self._status or reset))

    def connectionLost(self, reason: Failure | None = None) -> None:
        """Mark the gRPC connection as closed; its current call will get no response."""
        self.is_open = False


@frozen(slots=True)
class GrpcReply:
    """
    The result of a gRPC call by a simulated client.

    @ivar message: the last response; None after an error.
    """

    code: int
    text: str
    message: Any


class GrpcConversation(GrpcConnection):
    """
    A connection for calls with one request and one response.

    @ivar told: called with the response, or with None when the connection is lost.
    """

    def __init__(self, told: Callable[[GrpcReply | None], None]) -> None:
        super().__init__()
        self.told = told
        self._message: Any = None

    def ask(self, method: str, request: Any, timeout: float = 0.0) -> None:
        """
        Start a gRPC call of `method` with the single message `request`.

        @param timeout: the seconds until the call's deadline; 0 for no deadline.
        """
        self._message = None
        try:
            self.begin(method, timeout)
        except ConnectionStateError:  # the member has sent GOAWAY
            self.transport.abortConnection()  # type: ignore[union-attr]
        else:
            self.send(request, is_last=True)

    def heard(self, message: Any) -> None:
        self._message = message

    def ended(self, code: int, text: str) -> None:
        self.told(GrpcReply(code, text, None if code else self._message))

    def connectionLost(self, reason: Failure | None = None) -> None:
        super().connectionLost(reason)
        self.told(None)
