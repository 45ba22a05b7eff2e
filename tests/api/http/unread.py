"""An HTTP/1 connection in memory whose client reads on demand."""

from typing import Any

from twisted.internet.testing import StringTransport

from kvdb.api.http.site import Site

FULL_BYTES = 1 << 16
"""Bytes above which Twisted's transports pause their producer."""

END = b" HTTP/1.1\r\nHost: n\r\n\r\n"


class Unread(StringTransport):
    """
    A transport like Twisted's, whose client reads on demand.

    @ivar taken: what the client has read.
    """

    producer: Any

    def __init__(self) -> None:
        super().__init__()
        self.taken = b""
        self.paused = False
        self.most = 0

    @property
    def unsent(self) -> int:
        return len(self.value())

    def write(self, data: bytes) -> None:
        super().write(data)
        self.most = max(self.most, self.unsent)
        if self.unsent > FULL_BYTES and self.producer is not None:
            self.paused = True
            self.producer.pauseProducing()

    def writeSequence(self, data: Any) -> None:
        self.write(b"".join(data))

    def read(self) -> int:
        """Let the client read everything."""
        data = self.value()
        self.clear()
        self.taken += data
        if self.paused and self.producer is not None:
            self.paused = False
            self.producer.resumeProducing()
        return len(data)


def connect(site: Site) -> tuple[Any, Unread]:
    channel: Any = site.buildProtocol(None)
    transport = Unread()
    channel.makeConnection(transport)
    return channel, transport


def say(channel: Any, transport: Unread, data: bytes, piece: int = 1 << 14) -> bytes:
    """Send while the connection is read, like TCP; return the rest."""
    while data and transport.producerState == "producing":
        channel.dataReceived(data[:piece])
        data = data[piece:]
    return data


def statuses(data: bytes) -> list[int]:
    found = []
    while data:
        head, _, data = data.partition(b"\r\n\r\n")
        first, *lines = head.decode().lower().split("\r\n")
        headers = dict(line.split(": ", 1) for line in lines)
        found.append(int(first.split()[1]))
        data = data[int(headers.get("content-length", "0")) :]
    return found
