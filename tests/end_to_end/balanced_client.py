"""
A program that uses one of the three Python clients before and after a fault.

usage: python -m tests.end_to_end.balanced_client (blocking | asyncio | twisted) URL

It prints a line once it is connected, and goes on when its input is closed.  Any call
that fails makes it exit with an error.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from twisted.internet import task

from kvdb.client import Client, aio, sync

PATIENCE = 100
"""Seconds for a call and for a lease, which a busy machine does not use up."""


def use_blocking(url: str) -> None:
    with (
        sync.Client(url, timeout=PATIENCE) as client,
        client.watched_mapping("/blocking/") as mapping,
    ):
        client.put("/blocking/a", "before")
        print("connected", flush=True)
        sys.stdin.read()
        client.put("/blocking/a", "after")
        assert client.get("/blocking/a").value == b"after"
        with client.lock("/blocking-lock", ttl=PATIENCE):
            queue = client.queue("/blocking-jobs", ttl=PATIENCE)
            queue.put(b"job")
            assert queue.claim().ack()
        while mapping.get("a") != b"after":
            time.sleep(0.02)


async def use(client: Any, name: str, sleep: Callable[[float], Awaitable[Any]]) -> None:
    async with client, client.watched_mapping(f"/{name}/") as mapping:
        await client.put(f"/{name}/a", "before")
        print("connected", flush=True)
        # This blocks the loop, so that the client learns of the fault by its next call.
        sys.stdin.read()
        await client.put(f"/{name}/a", "after")
        assert (await client.get(f"/{name}/a")).value == b"after"
        async with client.lock(f"/{name}-lock", ttl=PATIENCE):
            queue = client.queue(f"/{name}-jobs", ttl=PATIENCE)
            await queue.put(b"job")
            assert await (await queue.claim()).ack()
        while mapping.get("a") != b"after":
            await sleep(0.02)


def main(kind: str, url: str) -> None:
    if kind == "blocking":
        use_blocking(url)
    elif kind == "asyncio":
        asyncio.run(use(aio.Client(url, timeout=PATIENCE), kind, asyncio.sleep))
    else:
        task.react(
            lambda reactor: use(
                Client(reactor, url, timeout=PATIENCE),
                kind,
                partial(task.deferLater, reactor),
            )
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
