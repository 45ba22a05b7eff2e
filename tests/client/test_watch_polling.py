"""Waits on a watch that have a timeout, which may be 0, in all three clients."""

from __future__ import annotations

import asyncio

import pytest

from kvdb.client import sync, txn
from kvdb.client.aio.testing import FakeCluster as AsyncCluster
from kvdb.client.sync.testing import FakeCluster as BlockingCluster
from kvdb.client.testing import FakeCluster
from tests.support.processes import PATIENCE

BOTH = [txn.Put("/a", ""), txn.Put("/b", "")]


def test_with_twisted():
    cluster = FakeCluster()
    client = cluster.client()
    watch = cluster.run(client.watch("/").__aenter__())
    for seconds in (0, 5):
        begun = cluster.reactor.seconds()
        with pytest.raises(TimeoutError):
            cluster.run(watch.get(seconds))
        assert cluster.reactor.seconds() - begun == pytest.approx(seconds, abs=0.01)
    cluster.run(client.txn([], BOTH))
    cluster.advance(1)
    assert cluster.run(watch.get(0)).key == b"/a"
    assert [event.key for event in cluster.run(watch.next_revision(0))] == [b"/b"]
    with pytest.raises(ValueError, match="timeout"):
        cluster.run(watch.get(-1))
    cluster.run(watch.close())
    assert cluster.run(watch.get(0)) is None


def test_with_asyncio():
    async def main():
        async with AsyncCluster() as cluster, cluster.client() as client:
            async with client.watch("/") as watch:
                with pytest.raises(TimeoutError):
                    await watch.get(0)
                await client.txn([], BOTH)
                await cluster.advance(1)
                assert (await watch.get(0)).key == b"/a"
                assert len(await watch.next_revision(0)) == 1
            assert await watch.get(0) is None

    asyncio.run(main())


def test_with_the_blocking_client():
    cluster = BlockingCluster()
    with cluster.client() as client, client.watch("/") as watch:
        with pytest.raises(TimeoutError):
            watch.get(0)
        client.txn([], BOTH)
        cluster.advance(1)
        assert watch.get(0).key == b"/a"
        assert len(watch.next_revision(0)) == 1


def test_a_block_within_no_time_waits_only_for_its_own_requests():
    client = BlockingCluster().client()
    with client, client.watch("/").within(0), client.lock("/l").within(0) as lock:
        assert lock.is_held
        with pytest.raises(TimeoutError), client.lock("/l").within(0):
            pass


@pytest.mark.slow
def test_an_event_that_waits_in_the_socket_is_already_there(kvdb_member):
    client = sync.Client(kvdb_member.endpoints)
    with client, client.watch("/") as polled, client.watch("/") as witness:
        # The member has sent the first event to both when it sends the second to one.
        for key in ("/a", "/b"):
            client.put(key, "x" * 20_000)
            witness.get(PATIENCE)
        assert polled.get(0).key == b"/a"


def test_events_that_came_together_are_delivered_one_revision_at_a_time():
    with BlockingCluster().client() as client:
        first = client.txn([], BOTH).revision
        for key in "cde":
            client.put(key, "1")
        with client.watch(since=first - 1) as watch:
            assert (watch.get().key, watch.revision) == (b"/a", first - 1)
            with pytest.raises(ValueError, match="timeout"):
                watch.get(-1)
            assert [event.key for event in watch.next_revision()] == [b"/b"]
            assert [event.key for event in watch.next_revision()] == [b"c"]
            assert watch.revision == first + 1
        assert watch.get() is None
        assert watch.revision == first + 1
