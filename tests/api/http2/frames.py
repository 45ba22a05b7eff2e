"""Raw frames, also invalid ones, which `h2` would refuse to send."""

from __future__ import annotations

from collections.abc import Iterable

from hpack import Encoder
from hyperframe.frame import (
    ContinuationFrame,
    DataFrame,
    Frame,
    HeadersFrame,
    SettingsFrame,
)

from kvdb.api.http2.stream import Headers
from tests.api.http2.memory import REQUEST, Server, Wire
from tests.support.local_database import Conversation

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + SettingsFrame(0).serialize()


class Attacker:
    """A connection on which any bytes can be sent."""

    def __init__(self, server: Server, first: bytes = PREFACE) -> None:
        self.server = server
        self.wire = Wire()
        self.talk = Conversation(server.site, self.wire)
        self.encoder = Encoder()
        self.send(first)

    @property
    def closed(self) -> bool:
        return self.wire.disconnecting

    def send(self, data: bytes, size: int = 1 << 16) -> None:
        """Send what is read, until the connection is closed."""
        for start in range(0, len(data), size):
            turns = 0
            while self.wire.producerState == "paused" and not self.closed:
                self.server.clock.advance(0)
                turns += 1
                assert turns < 10_000, "the rest is never read"
            if self.closed:
                return
            self.talk.say(data[start : start + size])

    def request(self, number: int, headers: Headers = (), end: bool = False) -> bytes:
        """The frames that begin a stream: one, unless the headers are long."""
        block, size = self.encoder.encode([*REQUEST, *headers]), 1 << 14
        frames = [
            (ContinuationFrame if at else HeadersFrame)(number, block[at : at + size])
            for at in range(0, len(block), size)
        ]
        if end:
            frames[0].flags.add("END_STREAM")
        frames[-1].flags.add("END_HEADERS")
        return b"".join(frame.serialize() for frame in frames)

    def body(self, number: int, data: bytes) -> bytes:
        """A frame with a part of a body."""
        return DataFrame(number, data).serialize()

    def hang_up(self) -> None:
        self.talk.hang_up()


def numbers(count: int, first: int = 1) -> Iterable[int]:
    """Numbers of streams of a client."""
    return range(first, first + 2 * count, 2)


def repeated(frame: Frame, count: int) -> bytes:
    """The same frame many times."""
    return bytes(frame.serialize() * count)
