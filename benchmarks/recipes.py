"""
The suite recipes: the rates of the Python client's recipes.

Each asyncio client stands for one process.  They all run in this process, and use three
members with TLS.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import product
from typing import Final

from benchmarks.process import Failed
from benchmarks.rounds import Cost
from benchmarks.run import Run
from benchmarks.systems.kvdb import Kvdb
from kvdb.client import TLS, ClientError, aio

SUITE: Final = "recipes"

WARM_UP_SECONDS: Final = 0.03
"""The warm-up for each client of a fleet, whose first requests all come at once."""

Step = Callable[[], Awaitable[object]]


def _locking(client: aio.Client, name: str) -> Step:
    async def step() -> None:
        async with client.lock(name):
            pass

    return step


def _working(client: aio.Client, _: int) -> Step:
    queue = client.queue("/jobs")

    async def step() -> None:
        await queue.put("job")
        await (await anext(queue)).ack()

    return step


OPERATIONS: Final[dict[str, Callable[[aio.Client, int], Step]]] = {
    "put": lambda client, number: partial(client.put, f"/put/{number}", "v"),
    "addition": lambda client, _: client.counter("/counter").add,
    "own lock": lambda client, number: _locking(client, f"/own/{number}"),
    "one lock": lambda client, _: _locking(client, "/shared"),
    "job": _working,
}
"""Maps each operation to what prepares it for a client and that client's number."""


def recipes(run: Run) -> None:
    """Run the suite recipes."""
    try:
        with run.serving(Kvdb, 3, tls=True) as system:
            assert isinstance(system, Kvdb), system
            asyncio.run(_measure(run, system))
    except (Failed, ClientError, OSError) as error:
        failed = Cost(SUITE, "all recipes", Kvdb.name, "", 1, None, str(error))
        run.results.costs.append(failed)


async def _measure(run: Run, system: Kvdb) -> None:
    settings = run.settings

    def record(what: str, unit: str, number: int, value: float) -> None:
        run.results.costs.append(Cost(SUITE, what, Kvdb.name, unit, number, value))
        run.progress.say(f"{SUITE}, round {number}: {what}: {value:,.0f} {unit}")

    for size in settings.recipe_clients:
        async with _fleet(system, size) as clients:
            for number, name in product(range(1, settings.rounds + 1), OPERATIONS):
                steps = [OPERATIONS[name](one, n) for n, one in enumerate(clients)]
                rate = await _rate(steps, settings.seconds)
                record(f"{name}, fleet of {size}", "a second", number, rate)


@asynccontextmanager
async def _fleet(system: Kvdb, size: int) -> AsyncIterator[list[aio.Client]]:
    """Create `size` clients that have connected."""
    assert system.certificates is not None, "the members use TLS"
    tls = TLS.from_files(system.certificates.ca_file)
    urls = [f"https://{member.address}" for member in system.members]
    clients = [aio.Client(urls, tls=tls) for _ in range(size)]
    try:
        for client in clients:
            await client.get("/counter", default=None)
        yield clients
    finally:
        await asyncio.gather(*(client.close() for client in clients))


async def _rate(steps: Sequence[Step], seconds: float) -> float:
    """
    Repeat all steps concurrently, and return how many ended per second.  A warm-up is
    left out, and so is the end, when fewer and fewer steps run.
    """
    start, count = time.monotonic() + WARM_UP_SECONDS * len(steps), 0

    async def repeat(step: Step) -> None:
        nonlocal count
        while time.monotonic() < start + seconds:
            await step()
            if start <= time.monotonic() < start + seconds:
                count += 1

    await asyncio.gather(*map(repeat, steps))
    return count / seconds
