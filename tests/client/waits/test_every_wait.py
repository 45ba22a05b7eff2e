"""
Every public call that waits, in all three clients, under random limits and faults.

`WAIT_SEEDS=500` runs that many seeds, and `-k '[17]'` selects one of them.
"""

import asyncio
import inspect
import os
import traceback

import pytest

from tests.client.waits.programs import (
    AsyncioProgram,
    BlockingProgram,
    NoRecovery,
    TwistedProgram,
)
from tests.client.waits.scenarios import SCENARIOS, NothingLeft
from tests.client.waits.world import World

QUICK_SEEDS = 2
SEEDS = [
    pytest.param(seed, marks=[pytest.mark.slow] if seed > QUICK_SEEDS else [])
    for seed in range(1, int(os.environ.get("WAIT_SEEDS", "12")) + 1)
]

WAITING_SPECIAL_METHODS = {
    f"__{prefix}{name}__" for name in ("enter", "exit", "next") for prefix in ("", "a")
} | {"__await__", "__call__"}

NEVER_WAIT = {
    "Client": "counter elect keep_alive kept_lease lock new_idempotency_key queue"
    " registration semaphore watch watched_mapping",
    "Job": "within",
    "KeptLease": "check mark_lost stop_renewing within",
    "Leadership": "check",
    "Lock": "within",
    "Registration": "within",
    "Snapshot": "get items keys values",
    "TLS": "contexts policy",
    "Watch": "within",
    "WatchedMapping": "get items keys snapshot values within",
    "WorkQueue": "stop",
}
"""The public methods that return at once.  Any other must be called by a scenario."""


def waiting_calls(api):
    """The methods of a client package's public classes that may wait."""
    return {
        f"{owner}.{name}"
        for owner in api.__all__
        if inspect.isclass(kind := getattr(api, owner))
        and not issubclass(kind, (BaseException, tuple))
        for name, method in inspect.getmembers(kind, inspect.isfunction)
        if (not name.startswith("_") or name in WAITING_SPECIAL_METHODS)
        and (
            inspect.iscoroutinefunction(method)
            or name not in NEVER_WAIT.get(owner, "").split()
        )
    }


async def reporting(world, name, work):
    """Await `work`, and record its failure, so that one run shows all its faults."""
    try:
        await work
    except NoRecovery as error:
        world.report(f"{name} does not recover: {error}")
    except Exception:
        world.report(f"{name} raised {traceback.format_exc(limit=-4)}")


def play(world, scenario, programs):
    """Let the programs play a scenario at the same time."""
    loop, world.scenario = world.loop, type(scenario).__name__
    loop.run_until_complete(reporting(world, "the operator", scenario.prepare()))
    faults = loop.create_task(reporting(world, "the operator", scenario.disturb()))
    *others, blocking = [
        reporting(world, program.name, scenario.play(program)) for program in programs
    ]
    tasks = [loop.create_task(work) for work in others]
    loop.run_until_complete(asyncio.sleep(0))
    with pytest.raises(StopIteration):
        blocking.send(None)
    loop.run_until_complete(asyncio.wait(tasks))
    faults.cancel()
    loop.run_until_complete(asyncio.wait([faults]))
    world.heal()
    loop.run_until_complete(reporting(world, "the operator", scenario.check()))


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_every_wait_under_limits_and_faults(seed, monkeypatch):
    world = World(seed, monkeypatch)
    programs = [TwistedProgram(world), AsyncioProgram(world), BlockingProgram(world)]
    operator = TwistedProgram(world)
    try:
        world.heal()
        for kind in (*world.random.sample(SCENARIOS, len(SCENARIOS)), NothingLeft):
            play(world, kind(world, operator), programs)
    finally:
        world.cluster.stop()
        world.loop.close()
    for program in programs:
        if missing := waiting_calls(program.api) - program.covered:
            world.findings.append(f"no scenario ran {program.name} {sorted(missing)}")
    if world.findings:
        pytest.fail("\n".join([f"seed {seed}:", *world.findings]), pytrace=False)
