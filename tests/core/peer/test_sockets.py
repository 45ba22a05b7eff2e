"""Members on real sockets of the loopback interface."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import treq
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.task import deferLater

from kvdb.core.peer.connection import PeerSettings
from kvdb.core.peer.handshake import NOT_A_PEER_TEXT
from kvdb.core.raft.messages import Entry, EntryType, Message, MessageType, Snapshot
from tests.core.peer.network import heartbeat
from tests.core.peer.socket_nodes import Node, reactor, until
from tests.support.timeouts import timed


@asynccontextmanager
async def pair() -> AsyncIterator[tuple[Node, Node]]:
    """Two members, connected in both directions."""
    nodes = a, b = Node(1), Node(2)
    urls = {1: a.url, 2: b.url}
    try:
        for node in nodes:
            node.peers.startService()
            node.peers.set_members(urls)
        await until(lambda: a.peers.connected() == [2] and b.peers.connected() == [1])
        yield nodes
    finally:
        for node in nodes:
            if node.peers.running:
                await node.peers.stopService()


@timed
async def test_messages_are_exchanged() -> None:
    async with pair() as (a, b):
        there = [heartbeat(1, 2, commit) for commit in range(100)]
        a.peers.send(2, there)
        b.peers.send(1, [heartbeat(2, 1, 7)])
        await until(lambda: len(b.received) == 100 and len(a.received) == 1)
        assert b.received == there


@timed
async def test_a_burst_of_large_entries_is_queued_and_arrives() -> None:
    async with pair() as (a, b):
        entry = Entry(1, 1, EntryType.NORMAL, bytes(4 << 20))
        burst = [Message(MessageType.APP, 2, 1, entries=[entry]) for _ in range(8)]
        a.peers.send(2, burst)
        assert a.peers.status()[2].queued_bytes > 4 << 20
        await until(lambda: len(b.received) == 8)
        assert b.received == burst
        assert a.peers.status()[2].queued_bytes == 0


@timed
async def test_a_snapshot_arrives_while_messages_go_on() -> None:
    async with pair() as (a, b):
        waiting: list[Deferred[None]] = []

        def taking() -> Deferred[None]:
            waiting.append(deferLater(reactor, 0.001, lambda: None))
            return waiting[-1]

        b.sink.taking = taking
        chunks = [bytes([n]) * (256 << 10) for n in range(80)]
        message = Message(MessageType.SNAP, 2, 1, snapshot=Snapshot(1, 1))
        sent = a.peers.send_snapshot(2, message, iter(chunks))
        await until(lambda: b.sink.chunks > 3)
        a.peers.send(2, [heartbeat(1, 2)])
        await until(lambda: len(b.received) == 1)
        assert not b.sink.finished
        await sent
        assert b.sink.data == b"".join(chunks)


@timed
async def test_a_stopped_peer_is_detected_immediately() -> None:
    async with pair() as (a, b):
        await b.peers.stopService()
        await until(lambda: ("disconnected", 2) in a.events)
        assert a.peers.connected() == []


@timed
async def test_http_requests_to_the_peer_port_get_an_explanation() -> None:
    async with pair() as (a, _):
        for method in ("GET", "PUT"):
            response = await treq.request(
                method, f"{a.url}/my-key", data=b"hello", persistent=False
            )
            assert response.code == 400
            assert await response.content() == NOT_A_PEER_TEXT


@timed
async def test_dialling_a_silent_port_times_out() -> None:
    quick = PeerSettings(ping_seconds=0.05, handshake_seconds=0.1, close_seconds=0.2)
    silent = socket.create_server(("127.0.0.1", 0))
    a = Node(1, quick)
    with silent:
        a.peers.startService()
        a.peers.set_members({2: f"http://127.0.0.1:{silent.getsockname()[1]}"})
        await until(lambda: "no handshake" in str(a.peers._warned))
        assert a.peers.connected() == []
        await a.peers.stopService()


@timed
async def test_a_port_in_use_is_an_error_at_start() -> None:
    async with pair() as (a, _):
        other = Node(3)
        other.socket.close()
        other.peers._listen = lambda factory: reactor.listenTCP(
            a.port, factory, interface="127.0.0.1"
        )
        with pytest.raises(CannotListenError):
            other.peers.startService()
        assert not other.peers.running
