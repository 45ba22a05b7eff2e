"""Connections with immediate writes send the same bytes, and lose none."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from twisted.internet import reactor as default_reactor
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from kvdb.api.http.port import BACKLOG, ImmediateWritePort, ImmediateWriteServer
from kvdb.common.immediate_write import send_now
from tests.support.timeouts import timed

reactor: Any = default_reactor


class Talker(Protocol):
    """The server's side: sends what it is told to."""

    made: Deferred[Talker]

    def connectionMade(self) -> None:
        self.factory.made.callback(self)


class Reader(Protocol):
    """The client's side, which may stop reading."""

    def __init__(self) -> None:
        self.read = bytearray()
        self.done: Deferred[bytes] = Deferred()

    def dataReceived(self, data: bytes) -> None:
        self.read += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        assert reason.check(ConnectionDone), reason
        self.done.callback(bytes(self.read))


@asynccontextmanager
async def connected(
    reader: Protocol, kind: type[Talker] = Talker
) -> AsyncIterator[Any]:
    """The server's side of a connection with `reader`."""
    factory: Any = Factory.forProtocol(kind)
    factory.made = Deferred()
    port = ImmediateWritePort(0, factory, BACKLOG, "127.0.0.1", reactor)
    port.startListening()
    try:
        endpoint = TCP4ClientEndpoint(reactor, "127.0.0.1", port.getHost().port)
        await connectProtocol(endpoint, reader)
        yield await factory.made
    finally:
        await port.stopListening()


@timed
async def test_unsent_bytes_follow_in_order() -> None:
    reader = Reader()
    async with connected(reader) as talker:
        assert isinstance(talker.transport, ImmediateWriteServer)
        transport: Any = talker.transport
        reader.transport.pauseProducing()  # type: ignore[union-attr]
        sent = [b"%d," % number + bytes(30_000) for number in range(500)]
        for piece in sent:
            transport.write(piece)
        assert transport.dataBuffer or transport._tempDataBuffer, "all was taken"
        reader.transport.resumeProducing()  # type: ignore[union-attr]
        transport.write(b"end")
        transport.loseConnection()
        assert await reader.done == b"".join(sent) + b"end"
        transport.write(b"never received")


@timed
async def test_nothing_is_sent_after_an_abort() -> None:
    """Not even until the reactor closes the connection, in its next turn."""
    reader = Protocol()
    async with connected(reader, Closing) as talker:
        transport: Any = talker.transport
        assert send_now(transport, b"a part") == b""
        transport.abortConnection()
        assert send_now(transport, b"the rest") == b"the rest"
        await talker.lost
        reader.transport.abortConnection()  # type: ignore[union-attr]


class Closing(Talker):
    """Records the end of the connection."""

    def connectionMade(self) -> None:
        self.lost: Deferred[None] = Deferred()
        super().connectionMade()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost.callback(None)


class Pieces:
    """A pull producer of three pieces."""

    def __init__(self, transport: Any) -> None:
        self.transport = transport
        self.left = [b"one", b"two", b"three"]

    def resumeProducing(self) -> None:
        if self.left:
            self.transport.write(self.left.pop(0))
        else:
            self.transport.unregisterProducer()
            self.transport.loseConnection()

    def stopProducing(self) -> None:
        raise AssertionError("the connection was lost")


@timed
async def test_pull_producers_are_asked_for_more() -> None:
    """As those that send snapshots to other members."""
    reader = Reader()
    async with connected(reader) as talker:
        transport: Any = talker.transport
        transport.registerProducer(Pieces(transport), False)
        assert await reader.done == b"onetwothree"


@timed
async def test_unsent_bytes_are_freed_with_the_connection() -> None:
    """Even if something still refers to it, such as an uncollected cycle."""
    reader = Protocol()
    async with connected(reader, Closing) as talker:
        reader.transport.pauseProducing()  # type: ignore[union-attr]
        transport: Any = talker.transport
        for _ in range(2):
            transport.write(bytes(10 << 20))
        transport.abortConnection()
        await talker.lost
        await deferLater(reactor, 0)
        assert not transport.dataBuffer
        assert not transport._tempDataBuffer
        reader.transport.abortConnection()  # type: ignore[union-attr]


@timed
async def test_the_kernel_looks_for_dead_clients():
    reader = Reader()
    async with connected(reader) as talker:
        option = talker.transport.getHandle().getsockopt
        assert option(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert option(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 30
        assert option(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) == 15
        assert option(socket.IPPROTO_TCP, socket.TCP_KEEPCNT) == 6
        # It would also close the connection of a live client that does not read.
        assert option(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 0
        talker.transport.loseConnection()
        await reader.done
