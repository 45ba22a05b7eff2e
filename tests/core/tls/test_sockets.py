"""TLS over real sockets: partial writes, slow readers, bad starts and every ending."""

from __future__ import annotations

import random
import socket
import ssl
from contextlib import asynccontextmanager

import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred, DeferredQueue
from twisted.internet.endpoints import (
    TCP4ClientEndpoint,
    UNIXClientEndpoint,
    connectProtocol,
)
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock

from kvdb.api.http.port import BACKLOG, ImmediateWritePort
from kvdb.core.peer.sockets import socket_of
from kvdb.core.tls.secured import PIECE_BYTES, RECORD_BYTES
from kvdb.core.tls.transport import SecuredEndpoint
from kvdb.server.unix_socket import UnixSocketPort
from tests.core.tls.memory import Listening, dialled, material
from tests.support.certificates import Authority
from tests.support.timeouts import timed

HOST = "127.0.0.1"
LARGE = random.Random(1).randbytes(2 << 20)


class Party(Protocol):
    """Records what arrives; `lost` fires with the class of the reason for the end."""

    def __init__(self):
        self.heard = bytearray()
        self.lost = Deferred()
        self._changed = Deferred()

    def dataReceived(self, data):
        self.heard += data
        changed, self._changed = self._changed, Deferred()
        changed.callback(None)

    def connectionLost(self, reason):
        self.lost.callback(reason.type)

    async def hear(self, count):
        while len(self.heard) < count:
            await self._changed
        return bytes(self.heard)


class Acceptor(Factory):
    """Puts the protocol of each connection into `accepted` once it is connected."""

    def __init__(self):
        self.accepted = DeferredQueue()

    def buildProtocol(self, addr):
        party = Party()
        reactor.callLater(0, self.accepted.put, party)
        return party


class Port:
    """A TLS port, on the loopback or at the Unix socket `path`."""

    def __init__(self, found, path):
        self.found = found
        self.acceptor = Acceptor()
        self.listening = Listening(found, auth=True, wrapped=self.acceptor)
        factory = self.listening.factory
        if path:
            self.port = UnixSocketPort(path, factory, reactor)
            self.port.startListening()
            self.plain = UNIXClientEndpoint(reactor, path)
        else:
            self.port = ImmediateWritePort(0, factory, BACKLOG, HOST, reactor)
            self.port.startListening()
            self.plain = TCP4ClientEndpoint(reactor, HOST, self.port.getHost().port)

    async def connect(self, endpoint):
        client = await connectProtocol(endpoint, Party())
        return client, await self.acceptor.accepted.get()

    async def established(self):
        """Return both ends after the handshake, with small buffers in the kernel."""
        endpoint = SecuredEndpoint(self.plain, self.found, HOST, self.listening.clock)
        client, server = await self.connect(endpoint)
        client.transport.write(b"?")
        await server.hear(1)
        server.heard.clear()
        for party in (client, server):
            handle = socket_of(party.transport)
            handle.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, PIECE_BYTES)
        return client, server


@pytest.fixture
def listen(tmp_path):
    authority = Authority(tmp_path)

    @asynccontextmanager
    async def listen(path=""):
        port = Port(material(authority.issue(HOST), authority), path)
        try:
            yield port
        finally:
            await port.port.stopListening()
        assert not port.listening.clock.getDelayedCalls()

    return listen


async def close(first, second):
    first.transport.loseConnection()
    assert [await first.lost, await second.lost] == [ConnectionDone] * 2


@pytest.mark.parametrize("is_unix", [False, True])
@timed
async def test_writes_of_all_sizes_in_both_directions(listen, is_unix, tmp_path):
    sizes = [0, 1, RECORD_BYTES, RECORD_BYTES + 1, PIECE_BYTES + 1, len(LARGE), 7] * 2
    expected = b"".join(LARGE[:size] for size in sizes)
    async with listen(str(tmp_path / "s") if is_unix else "") as port:
        parties = await port.established()
        for size in sizes:
            for party in parties:
                party.transport.write(LARGE[:size])
        for party in parties:
            assert await party.hear(len(expected)) == expected
        await close(*parties)


@timed
async def test_a_short_message_is_sent_at_once_by_both_sides(listen):
    async with listen() as port:
        client, server = await port.established()
        for party in (client, server):
            party.transport.write(b"now")
            assert party.transport.transport not in reactor.getWriters()
        assert [await client.hear(3), await server.hear(3)] == [b"now"] * 2
        await close(client, server)


class Producer:
    """Writes `LARGE` in pieces, for as long as it is not paused."""

    def __init__(self, transport, streaming):
        self.transport, self.streaming = transport, streaming
        self.written = 0
        self.paused = False

    def pauseProducing(self):
        self.paused = True

    def resumeProducing(self):
        self.paused = False
        while not self.paused and self.written < len(LARGE):
            self.written += 5000
            self.transport.write(LARGE[self.written - 5000 : self.written])
            if not self.streaming:
                return
        if self.written >= len(LARGE):
            self.transport.unregisterProducer()


@timed
async def test_a_slow_reader_pauses_the_producer(listen):
    """A close waits for the producer, and everything arrives."""
    async with listen() as port:
        client, server = await port.established()
        client.transport.pauseProducing()
        producer = Producer(server.transport, streaming=True)
        server.transport.registerProducer(producer, True)
        producer.resumeProducing()
        assert producer.paused
        assert producer.written < len(LARGE) // 2
        client.transport.resumeProducing()
        await close(server, client)
        assert client.heard == LARGE


@timed
async def test_a_pull_producer_is_asked_until_it_is_done(listen):
    async with listen() as port:
        client, server = await port.established()
        client.transport.registerProducer(Producer(client.transport, False), False)
        assert await server.hear(len(LARGE)) == LARGE
        await close(client, server)


@timed
async def test_a_pause_strands_no_decrypted_data(listen):
    """The reader pauses in every delivery, and nothing follows the last record."""
    async with listen() as port:
        client, server = await port.established()
        receive = server.dataReceived

        def receive_and_pause(data):
            server.transport.pauseProducing()
            reactor.callLater(0, server.transport.resumeProducing)
            receive(data)

        server.dataReceived = receive_and_pause
        for start in range(0, 300_000, 300):
            client.transport.write(LARGE[start : start + 300])
        assert await server.hear(300_000) == LARGE[:300_000]
        await close(client, server)


@timed
async def test_a_close_sends_unsent_data_and_keeps_reading(listen):
    async with listen() as port:
        client, server = await port.established()
        server.transport.write(LARGE)
        server.transport.loseWriteConnection()
        server.transport.write(b"too late")
        client.transport.write(b"in flight")
        assert [await client.lost, await server.lost] == [ConnectionDone] * 2
        assert (client.heard, server.heard) == (LARGE, b"in flight")


@pytest.mark.parametrize("how", ["abort", "no close_notify"])
@timed
async def test_a_cut_connection_does_not_look_closed(listen, how):
    async with listen() as port:
        client, server = await port.established()
        server.transport.write(b"half a response")
        if how == "abort":
            server.transport.abortConnection()
        else:
            server.transport.transport.loseConnection()
        assert await client.lost is ConnectionLost
        await server.lost


@pytest.mark.parametrize(
    ("start", "response", "logged"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", b"speak TLS", "it sent plain text to the port"),
        (b"\x16\x03\x01\x00\x08\x01\x00\x00\x04junk", b"\x15\x03", "failed: TLS: "),
        (b"\x16" + b"\xff" * 99, b"", "the other side does not use TLS"),
    ],
)
@timed
async def test_a_start_that_is_no_handshake(listen, start, response, logged):
    async with listen() as port:
        client, server = await port.connect(port.plain)
        client.transport.write(start)
        await client.lost
        await server.lost
        assert client.heard.startswith(response)
        assert server.heard == b""
        assert logged in port.listening.said


@pytest.mark.parametrize("closer", ["client", "server"])
@timed
async def test_a_close_during_the_handshake(listen, closer):
    async with listen() as port:
        client, server = await port.connect(port.plain)
        client.transport.write(dialled(port.found, HOST, Clock())[1].value())
        await client.hear(1)
        (client if closer == "client" else server).transport.loseConnection()
        await client.lost
        assert await server.lost is not ConnectionDone
        assert f"handshake with {HOST} failed" in port.listening.said


@timed
async def test_no_handshake_is_computed_for_a_client_that_has_left(listen):
    hello = ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), hello, server_hostname=HOST).do_handshake()
    async with listen() as port:
        with socket.create_connection((HOST, port.port.getHost().port)) as client:
            client.sendall(hello.read())
            client.shutdown(socket.SHUT_WR)
            await (await port.acceptor.accepted.get()).lost
            with pytest.raises(ConnectionResetError):
                client.recv(1)
