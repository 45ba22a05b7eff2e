"""
A cluster in memory, for tests of asyncio applications; see `kvdb.client.testing`.

It runs in real time, which can be advanced::

    async with FakeCluster() as cluster:
        client = cluster.client()
        await client.put("/session", b"", ttl=30)
        await cluster.advance(40)
        assert await client.count("/session") == 0

It can be created outside an event loop, and used from several loops and threads, as
FastAPI's `TestClient` does.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Self, TypeVar

from attrs import frozen
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvdb.client import client as twisted
from kvdb.client.aio.client import Client
from kvdb.client.aio.shared_time import LoopTimers, SharedTime
from kvdb.client.aio.wrappers import run
from kvdb.client.testing import FakeMember, MemoryCluster

__all__ = ["FakeCluster"]

T = TypeVar("T")


@frozen(slots=True)
class _LoopProtocol:
    """
    Passes a connection's events to a client's protocol in the thread of its event loop.
    Data arrives in that thread anyway, but any thread can cut a connection.
    """

    protocol: Any
    _timers: LoopTimers

    def makeConnection(self, transport: Any) -> None:
        self.protocol.makeConnection(transport)

    def dataReceived(self, data: bytes) -> None:
        self.protocol.dataReceived(data)

    def connectionLost(self, reason: Failure) -> None:
        if _running_loop() is self._timers.loop:
            self.protocol.connectionLost(reason)
        else:
            self._timers.callLater(0, self.protocol.connectionLost, reason)


@frozen(slots=True)
class _LoopFactory:
    """Wraps each protocol of a client's factory in a `_LoopProtocol`."""

    _factory: Any
    _timers: LoopTimers

    def buildProtocol(self, address: Any) -> _LoopProtocol:
        return _LoopProtocol(self._factory.buildProtocol(address), self._timers)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


class _Client(Client):
    """An asyncio client that reaches a fake cluster over in-memory connections."""

    def __init__(self, make: Callable[[Any], twisted.Client], time: SharedTime) -> None:
        self._idle = make(time.members)  # validates the arguments now
        self._make_on = make
        self._time = time
        self._clients: dict[LoopTimers, twisted.Client] = {}

    def _client(self) -> twisted.Client:
        timers = self._time.here()
        with self._time.lock:
            if timers not in self._clients:
                self._clients[timers] = self._make_on(timers)
            return self._clients[timers]

    def _plain(self) -> twisted.Client:
        return self._client()

    def _run(self, work: Coroutine[Any, Any, T]) -> Awaitable[T]:
        return run(work)


class FakeCluster(MemoryCluster):
    """
    An in-memory cluster for tests of asyncio programs.  Any event loop and thread can
    use the cluster and its clients.  A `with` or `async with` block stops it on exit.
    """

    def __init__(self, size: int = 3) -> None:
        """
        Create an in-memory cluster.

        @param size: the number of members.
        """
        self._time = SharedTime()
        super().__init__(size, self._time.members, self._time.lock)
        with suppress(RuntimeError):  # no event loop is running yet
            self._time.here()

    def client(self, endpoints: Sequence[str] | None = None, **more: Any) -> Client:
        """
        Create a client that is connected to this in-memory cluster.

        @param endpoints: URLs of members; by default, those of all members.
        @param more: further arguments of `Client`.
        """
        make = partial(self._client_on, endpoints=endpoints or self.endpoints, **more)
        return _Client(make, self._time)

    def connect(self, member: FakeMember, factory: Any, clock: Any) -> Deferred[Any]:
        if not isinstance(clock, LoopTimers):  # a client from `twisted_client`
            return super().connect(member, factory, clock)
        connecting = super().connect(member, _LoopFactory(factory, clock), clock)
        return connecting.addCallback(lambda wrapper: wrapper.protocol)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        self._time.here()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.stop()

    async def advance(self, seconds: float) -> None:
        """Advance the time of the cluster and its clients, and run all that is due."""
        await self._time.advance(seconds)
