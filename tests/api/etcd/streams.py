"""HTTP/2 streams in memory, for calls of gRPC."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import define, field

from kvdb.api.etcd.calls import Caller, Responses
from kvdb.api.etcd.transports.framing import MessageReader, frame
from kvdb.api.http2.stream import Headers, StreamHandler

TYPE = (b"content-type", b"application/grpc")


class Noted:
    """The `Requests` of a streaming call; notes what it is told."""

    def __init__(self, responses: Responses, caller: Caller) -> None:
        self.responses = responses
        self.caller = caller
        self.seen: list[Any] = []

    def half_closed(self) -> None:
        self.seen.append("half-closed")

    def stopped(self) -> None:
        self.seen.append("stopped")

    def pause(self) -> None:
        self.seen.append("pause")

    def resume(self) -> None:
        self.seen.append("resume")


@define(slots=True, eq=False)
class MemoryStream:
    """
    Implements `Stream`.

    @ivar frames: what was sent: header blocks and data, and the code of a reset.
    @ivar expected: the arguments of `expect`.
    """

    headers: Headers
    address: str = "192.0.2.1"
    certificate_name: str | None = None
    has_certificate: bool | None = field(default=None, kw_only=True)
    is_full: bool = False
    frames: list[Any] = field(factory=list)
    expected: list[int] = field(factory=list)
    ended: bool = False
    _room: int | None = None
    connection: object = None
    is_queued = False

    @property
    def is_half_full(self) -> bool:
        return self.is_full

    def allow(self, sends: int | None) -> None:
        """Make the stream full after `sends` more calls of `send`; None for never."""
        self._room, self.is_full = sends, False

    def hold(self, length: int) -> bool:
        return False

    def respond(self, headers: Headers) -> None:
        assert not self.ended and not self.frames and headers[0][0] == b":status"
        self.frames.append(dict(headers))

    def send(self, data: bytes) -> None:
        assert not self.ended and self.frames, "there are headers first"
        self.frames.append(data)
        if self._room is not None:
            self._room -= 1
            self.is_full = self._room <= 0

    def end(self, trailers: Headers) -> None:
        assert not self.ended
        assert bool(self.frames) != (trailers[0][0] == b":status")
        self.frames.append(dict(trailers))
        self.ended = True

    def respond_whole(self, headers: Headers, body: bytes, trailers: Headers) -> None:
        self.respond(headers)
        self.send(body)
        self.end(trailers)

    def reset(self, code: int) -> None:
        assert not self.ended
        self.frames.append(code)
        self.ended = True

    def drain(self) -> None: ...

    def pause(self) -> None: ...

    def resume(self) -> None: ...

    def expect(self, missing: int) -> None:
        self.expected.append(missing)

    # What a client sees.

    @property
    def status(self) -> int:
        """The status of the call, which has ended."""
        assert self.ended
        return int(self.frames[-1][b"grpc-status"])

    @property
    def text(self) -> bytes:
        """The message of the status."""
        value: bytes = self.frames[-1][b"grpc-message"]
        return value

    def messages(self) -> list[bytes]:
        """The responses."""
        reader = MessageReader()
        found = []
        for data in self.frames:
            if isinstance(data, bytes):
                reader.feed(data)
                while (message := reader.next()) is not None:
                    found.append(message)
        assert reader.is_empty
        return found


@define(slots=True, eq=False)
class Call:
    """A call of a client."""

    stream: MemoryStream
    handler: StreamHandler

    def say(self, *messages: Any) -> Call:
        """Send requests."""
        for message in messages:
            self.handler.received(frame(message.SerializeToString()))
        return self


def call(begin: Callable[[Any], StreamHandler], name: str, **headers: str) -> Call:
    """Begin a call; underscores in names of headers stand for hyphens."""
    given = {
        "content-type": "application/grpc",
        **{key.replace("_", "-"): value for key, value in headers.items()},
    }
    stream = MemoryStream(
        [
            (b":method", b"POST"),
            (b":path", b"/" + name.encode()),
            *((key.encode(), value.encode()) for key, value in given.items()),
        ]
    )
    return Call(stream, begin(stream))
