"""
A cluster in memory, for tests of asyncio applications; see `kvdb.client.testing`.

It runs on the event loop of the test, in real time, which can be advanced::

    async with FakeCluster() as cluster:
        client = cluster.client()
        await client.put("/session", b"", ttl=30)
        await cluster.advance(40)
        assert await client.count("/session") == 0
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Self

from kvdb.client import client as twisted
from kvdb.client.aio.client import Client
from kvdb.client.loop_reactor import LoopReactor
from kvdb.client.testing import MemoryCluster


class _Time(LoopReactor):
    """
    The clock of an asyncio event loop, which a test can move forward.

    @ivar ahead: the seconds by which this clock is ahead of the loop's own.
    """

    ahead = 0.0

    def seconds(self) -> float:
        return super().seconds() + self.ahead


class _Client(Client):
    """An asyncio client that reaches a fake cluster over in-memory connections."""

    def __init__(self, client: twisted.Client) -> None:
        self._idle = client

    def _client(self) -> twisted.Client:
        return self._idle


class FakeCluster(MemoryCluster):
    """
    An in-memory cluster for tests of asyncio programs.  Create the cluster in the event
    loop that uses it.
    """

    def __init__(self, size: int = 3) -> None:
        """
        Create an in-memory cluster on the running event loop.

        @param size: the number of members.
        """
        self._loop = asyncio.get_running_loop()
        self._time = _Time(self._loop)
        super().__init__(size, self._time)

    def client(self, endpoints: Sequence[str] | None = None, **more: Any) -> Client:
        """
        Create a client that is connected to this in-memory cluster.

        @param endpoints: URLs of members; by default, those of all members.
        @param more: further arguments of `Client`.
        """
        return _Client(self.twisted_client(endpoints, **more))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop().asFuture(self._loop)

    async def advance(self, seconds: float) -> None:
        """Advance the time of the cluster and its clients, and run all that is due."""
        end = self._time.seconds() + seconds
        due = 0.0
        while min(due, self._time.seconds()) < end:
            due = min(call.getTime() for call in self._time.getDelayedCalls())
            self._time.ahead += max(min(due, end) - self._time.seconds(), 0)
            self._time.callLater(0, lambda: None)  # the reactor looks at the time again
            await asyncio.sleep(0)
