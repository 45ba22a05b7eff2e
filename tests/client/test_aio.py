"""The client for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, assert_type

import pytest
import uvloop
from twisted.internet.defer import Deferred

from kvdb.client import Conflict, Delete, KeyValue, LeaseLost, Put, Value, aio
from kvdb.client.aio.testing import FakeCluster
from kvdb.client.aio.wrappers import KeptLease, run
from tests.support.processes import PATIENCE

Story = Callable[[FakeCluster], Coroutine[Any, Any, None]]


def in_event_loop(story: Story) -> Callable[[], None]:
    """A test that runs in an event loop of its own, with a cluster."""

    @wraps(story)
    def test() -> None:
        async def bounded() -> None:
            async with asyncio.timeout(PATIENCE), FakeCluster() as cluster:
                await story(cluster)

        asyncio.run(bounded())

    del test.__wrapped__  # pytest reads its signature
    return test


@in_event_loop
async def test_keys(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        revision = assert_type(await client.put("/k", b"v"), int)
        cluster.members[1].stop()
        found = assert_type(await client.get("/k"), Value)
        assert found == Value(b"v", revision)
        with pytest.raises(Conflict):
            await client.compare_and_set("/k", b"", 0)
        for number in range(150):
            await client.put(f"/many/{number:03}", b"")
        keys = [
            assert_type(one, KeyValue[bytes]).key async for one in client.list("/many/")
        ]
        assert keys == [b"/many/%03d" % number for number in range(150)]


@in_event_loop
async def test_a_watch(cluster: FakeCluster) -> None:
    client = cluster.client()
    async with client.watch(prefix="/w/") as watch:
        assert watch.revision == 1
        waiting = asyncio.ensure_future(anext(watch))
        await client.put("/w/a", b"1")
        put = await waiting
        assert isinstance(put, Put)
        cluster.members[1].stop()
        await client.delete("/w/a")
        assert isinstance(await anext(watch), Delete)
        assert (watch.connections, watch.endpoint) == (2, cluster.members[2].url)
        waiting = asyncio.ensure_future(anext(watch))
        await watch.close()
        with pytest.raises(StopAsyncIteration):
            await waiting


@in_event_loop
async def test_a_cancelled_contender_leaves_nothing(cluster: FakeCluster) -> None:
    client = cluster.client()
    async with client.lock("/l") as lock:
        assert (await client.get(lock.key)).revision == lock.revision
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05), client.lock("/l"):
                pytest.fail("two have the lock")
        assert await client.count("/l/") == 1, "it has cleaned up before it raised"
    assert not cluster.store.leases.by_id


@in_event_loop
async def test_a_lost_lock(cluster: FakeCluster) -> None:
    client = cluster.client()
    with pytest.raises(LeaseLost):
        async with client.elect("/leader", b"a") as elected:
            await elected.proclaim(b"b")
            owner = await client.owner("/leader")
            assert owner is not None
            assert owner.value == b"b"
            await cluster.advance(60)
            assert not elected.lease.is_lost
            lost = elected.lease.when_lost()
            for member in cluster.members.values():
                member.stop()
            await cluster.advance(11)
            assert lost.done()
            assert elected.lease.is_lost


@in_event_loop
async def test_the_time_can_be_advanced(cluster: FakeCluster) -> None:
    client = cluster.client()
    await client.put("/session", b"", ttl=600)
    await cluster.advance(500)
    assert await client.count("/session") == 1
    await cluster.advance(110)
    assert await client.count("/session") == 0


def test_a_block_that_is_entered_when_its_task_is_cancelled_is_left() -> None:
    class Inner:
        def __init__(self) -> None:
            self.story: list[str] = []
            self.ready: Deferred[None] = Deferred()

        async def __aenter__(self) -> None:
            await self.ready
            self.story.append("entered")

        async def __aexit__(self, *_: object) -> None:
            self.story.append("left")

    async def story() -> None:
        inner: Any = Inner()

        async def enter() -> None:
            async with KeptLease(inner):
                pytest.fail("the task was cancelled")

        entering = asyncio.ensure_future(enter())
        await asyncio.sleep(0)
        inner.ready.callback(None)
        entering.cancel()
        with pytest.raises(asyncio.CancelledError):
            await entering
        assert inner.story == ["entered", "left"]

    asyncio.run(story())


def test_a_second_cancellation_ends_the_cleanup() -> None:
    story: list[str] = []

    async def work() -> None:
        try:
            await Deferred()
        finally:
            story.append("cleaning up")
            await Deferred(lambda _: story.append("cancelled"))

    async def cancel_twice() -> None:
        running = asyncio.ensure_future(run(work()))
        await asyncio.sleep(0)
        running.cancel()
        while not story:
            await asyncio.sleep(0)
        await asyncio.sleep(0)  # the task has learned of the first one
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running

    asyncio.run(cancel_twice())
    assert story == ["cleaning up", "cancelled"]


def test_a_client_serves_several_event_loops() -> None:
    client = aio.Client("http://localhost:1")

    async def use() -> str:
        return (await client.health()).reason

    with (
        asyncio.Runner() as first,
        asyncio.Runner(loop_factory=uvloop.new_event_loop) as second,
    ):
        assert first.run(use()) == "connection refused"
        assert first.run(use()) == "connection refused"
        assert second.run(use()) == "connection refused"
        first.close()
        assert second.run(use()) == "connection refused"


@in_event_loop
async def test_acquire_release_and_close(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        lock, other = client.lock("/l"), client.lock("/l")
        assert await lock.acquire()
        assert not await other.acquire(timeout=0)
        waiting = asyncio.ensure_future(other.acquire())
        await lock.release()
        assert await waiting
        await other.release()
    with pytest.warns(RuntimeWarning, match="the client is closed") as caught:
        assert await client.get("/k", default=None) is None
    assert caught[0].filename == __file__
