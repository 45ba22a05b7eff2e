"""Every recipe in all three clients, on real members with TLS and accounts."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest
from twisted.internet import reactor
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from kvdb.client import TLS, Client, Forbidden, aio, sync
from tests.support.processes import PATIENCE, until
from tests.support.secured import secured
from tests.support.timeouts import timed

__all__ = ["secured"]  # a fixture

pytestmark = pytest.mark.slow

TTL = int(PATIENCE)

MODULE_LEVEL = """
import asyncio, os, signal, sys
from kvdb.client import TLS, aio, sync

settings = {"tls": TLS.from_files(cacert=sys.argv[2]), "token": "ann.apple"}
client, other = (kind.Client(sys.argv[1], **settings) for kind in (sync, aio))
queue, counter = client.queue("/app/fork/q"), client.counter("/app/fork/n")
other_queue, other_counter = other.queue("/app/fork/q"), other.counter("/app/fork/n")

async def add():
    async with other:
        await other_queue.put("job")
        await other_counter.add()

counter.add()
asyncio.run(add())
if os.fork() == 0:
    asyncio.run(add())
    signal.signal(signal.SIGALRM, lambda *_: queue.stop())
    for job in queue:
        with job:
            if counter.add() == 5:
                signal.setitimer(signal.ITIMER_REAL, 0.1)
    os._exit(0)
print(os.wait()[1], counter.get(), queue.count())
"""


async def use_recipes(client, root, sleep):
    """The asyncio client and the Twisted client are used in the same way."""
    async with client:
        async with (
            client.watched_mapping(f"{root}/m/", decode=int) as found,
            client.registration(f"{root}/m/here", "1", ttl=TTL),
        ):
            assert await client.counter(f"{root}/m/count").add(2) == 2
            while found != {"here": 1, "count": 2}:
                await sleep(0.01)

        places = [client.semaphore(f"{root}/s", 2, ttl=TTL) for _ in range(3)]
        async with places[0], places[1]:
            assert not await places[2].acquire(timeout=0.1)

        async def lead(leadership):
            seen.append((await client.owner(f"{root}/l")).key == leadership.key)

        seen = []
        await client.lead(f"{root}/l", lead, ttl=TTL)

        queue = client.queue(f"{root}/q", ttl=TTL)
        await queue.put("job")
        async for job in queue:
            async with job:
                seen.append(job.attempt)
                if job.attempt == 1:
                    await job.release(delay=0.1)
                else:
                    queue.stop()
        assert (seen, await queue.count()) == ([True, 1, 2], 0)

        for refused in (
            client.watched_mapping("/other/").start,
            client.registration("/other", "").start,
            client.semaphore("/other", 2).acquire,
            client.queue("/other").claim,
            client.counter("/other").add,
            lambda: client.lead("/other", lead),
        ):
            with pytest.raises(Forbidden):
                await refused()


def use_blocking_recipes(client, root):
    with client:
        with (
            client.watched_mapping(f"{root}/m/", decode=int) as found,
            client.registration(f"{root}/m/here", "1", ttl=TTL),
        ):
            assert client.counter(f"{root}/m/count").add(2) == 2
            until(lambda: found == {"here": 1, "count": 2}, "the mapping follows")

        places = [client.semaphore(f"{root}/s", 2, ttl=TTL) for _ in range(3)]
        with places[0], places[1]:
            assert not places[2].acquire(timeout=0.1)

        def lead(leadership):
            seen.append(client.owner(f"{root}/l").key == leadership.key)

        seen = []
        client.lead(f"{root}/l", lead, ttl=TTL)

        queue = client.queue(f"{root}/q", ttl=TTL)
        queue.put("job")
        for job in queue:
            with job:
                seen.append(job.attempt)
                if job.attempt == 1:
                    job.release(delay=0.1)
                else:
                    queue.stop()
        assert (seen, queue.count()) == ([True, 1, 2], 0)

        for refused in (
            client.watched_mapping("/other/").start,
            client.registration("/other", "").start,
            client.semaphore("/other", 2).acquire,
            client.queue("/other").claim,
            client.counter("/other").add,
            lambda: client.lead("/other", lead),
        ):
            with pytest.raises(Forbidden):
                refused()


@timed
async def test_the_recipes_need_only_the_rights_to_their_own_keys(secured):
    nodes, ca = secured.cluster.nodes.values(), secured.authority.path
    urls = ",".join(f"https://127.0.0.1:{node.port}" for node in nodes)
    settings = {"tls": TLS.from_files(cacert=ca), "timeout": PATIENCE}

    client = Client(reactor, urls, token="ann.apple", **settings)
    await use_recipes(client, "/app/twisted", lambda s: deferLater(reactor, s))

    client = aio.Client(urls, user="ann", password="apple", **settings)
    work = use_recipes(client, "/app/aio", asyncio.sleep)
    await deferToThread(asyncio.run, asyncio.wait_for(work, PATIENCE))

    client = sync.Client(urls, token="ann.apple", **settings)
    await deferToThread(use_blocking_recipes, client, "/app/sync")

    done = subprocess.run(
        [sys.executable, "-c", MODULE_LEVEL, urls, ca],
        capture_output=True,
        timeout=PATIENCE,
        check=False,
    )
    assert done.stdout == b"0 5 0\n", done.stderr.decode()
