"""
Searches all short sequences of runs of `apply`, accidents and edits on three machines.

The decisions are those of `founding` and `refusals`.  The members, and the order of the
steps of a run, are a model.  A `Violation` is raised if one of these does not hold:

* No empty cluster is founded after one has served, unless `--start-empty` was given.
* No founders are chosen while a listed machine has a copy of the data.
* A first run that has failed can be repeated without a flag.

Not covered: replicas, members that were added later, and machines that do not respond.
"""

from collections import Counter
from functools import cache
from types import SimpleNamespace
from typing import NamedTuple

from kvdb.tools.deploy.apply import founding, refusals
from kvdb.tools.deploy.apply.plan import Choices
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.templates import TOKEN_OPTION, new_cluster_text

ALL = (0, 1, 2)
GROUPS = {"A": (0,), "C": (2,), "AB": (0, 1), "ABC": ALL}
"""The machines that an accident can hit together."""

MISTAKES = ("late version", "kept file", "no token", "flag ignores stores")
"""The ways in which the model can depart from the design."""


class Violation(Exception):
    pass


class Attempt(NamedTuple):
    """What a file names, and what decides a cluster's id."""

    founders: tuple
    token: int


class Disk(NamedTuple):
    """
    @ivar store: the cluster of the store, if there is a store.
    @ivar history: 0 if the store has no data, and otherwise which founding began it.
    """

    file: Attempt | None = None
    store: Attempt | None = None
    history: int = 0


class Config(NamedTuple):
    rejoin: bool
    token: int


class Process(NamedTuple):
    """@ivar founds: the cluster that the member would found."""

    founds: Attempt | None
    rejoin: bool


class Machine(NamedTuple):
    """@ivar hidden: the disk that a mount or an unmount would show."""

    config: Config | None = None
    process: Process | None = None
    disk: Disk = Disk()
    hidden: Disk = Disk()


class World(NamedTuple):
    """
    @ivar listed, attempt, rejoin, has_version: the administrator's directory.
    @ivar may_be_empty: whether an empty cluster would now be what the operator wants.
    @ivar is_ordinary: whether only runs have failed, and members stopped and started.
    """

    mistake: str | None
    machines: tuple = (Machine(),) * 3
    listed: tuple = ALL
    attempt: Attempt = Attempt(ALL, 0)
    rejoin: bool = True
    has_version: bool = False
    foundings: int = 0
    may_be_empty: bool = True
    is_ordinary: bool = True


def change(world, number, **fields):
    machines = list(world.machines)
    machines[number] = machines[number]._replace(**fields)
    return world._replace(machines=tuple(machines))


def start(world, number):
    config, _, disk, _ = world.machines[number]
    if config is None:
        return world
    file = disk.file
    counts = file and (file.token == config.token or world.mistake == "no token")
    founds = file if counts and number in file.founders else None
    return change(world, number, process=Process(founds, config.rejoin))


def serving(world):
    """Return the disk of the members that are a majority, if any are."""
    running = Counter(
        one.disk._replace(file=None)
        for one in world.machines
        if one.process and one.disk.history
    )
    return next((d for d, n in running.items() if 2 * n > len(d.store.founders)), None)


def create_stores(world):
    for number, (_, process, disk, _) in enumerate(world.machines):
        if process and process.founds and not disk.store:
            others = [world.machines[one] for one in process.founds.founders]
            are_empty = all(one.process and not one.disk.history for one in others)
            if are_empty or not process.rejoin:
                file = disk.file if world.mistake == "kept file" else None
                world = change(world, number, disk=Disk(file, process.founds))
    return world


def elect_first_leader(world):
    empty = Counter(
        one.disk.store
        for one in world.machines
        if one.process and one.disk.store and not one.disk.history
    )
    for cluster, count in empty.items():
        if count == len(cluster.founders):
            if not world.may_be_empty:
                raise Violation("an empty cluster is founded without --start-empty")
            world = world._replace(foundings=world.foundings + 1, may_be_empty=False)
            for number in cluster.founders:
                disk = world.machines[number].disk._replace(history=world.foundings)
                world = change(world, number, disk=disk)
    return world


@cache
def settle(world):
    """Let the members do all that they can."""
    world = elect_first_leader(create_stores(world))
    if served := serving(world):
        for number in served.store.founders:
            _, process, disk, _ = world.machines[number]
            can_join = process and (process.rejoin or disk.store == served.store)
            if can_join and not disk.history:
                world = change(world, number, disk=served)
    return world


def record_of(attempt, listed):
    return SimpleNamespace(
        founders=list(map(str, attempt.founders)),
        machines=[SimpleNamespace(peer_url=str(one)) for one in listed],
        options={TOKEN_OPTION: str(attempt.token)},
    )


@cache
def decide(has_version, attempt, listed, start_empty, machines):
    """Ask the real code what a run does while no member is healthy."""
    targets = [
        SimpleNamespace(
            host=str(number),
            is_ours=bool(config),
            is_new=not config,
            rejoins=bool(config and config.rejoin),
            flags=[],
            machine=SimpleNamespace(replica=False, joined_as=0),
            survey=SimpleNamespace(
                has_data=has_store,
                has_store=has_store,
                new_cluster=new_cluster_text(record_of(file, ())) if file else "",
            ),
        )
        for number, (config, file, has_store) in zip(listed, machines, strict=True)
    ]
    admin = SimpleNamespace(is_unused=lambda: not has_version)
    if founding.may_found(admin, targets, Choices(source="", start_empty=start_empty)):
        return "found"
    try:
        refusals.check_can_serve(record_of(attempt, listed), targets)
    except DeployError:
        return "refuse"
    return "start"


def plan(world, start_empty):
    machines = [world.machines[one] for one in world.listed]
    if any(one.disk.store and not one.config for one in machines):
        return "refuse"  # data of unknown origin
    if served := serving(world):
        are_usable = all(
            one.disk.history or (one.config and one.config.rejoin) for one in machines
        )
        is_recorded = served.store.founders == world.listed
        return "start" if are_usable and is_recorded else "refuse"
    facts = tuple((m.config, m.disk.file, bool(m.disk.store)) for m in machines)
    decision = decide(
        world.has_version, world.attempt, world.listed, start_empty, facts
    )
    is_forced = start_empty and world.mistake == "flag ignores stores"
    return "found" if is_forced and decision == "refuse" else decision


def run(world, start_empty):
    """Yield the world after each step of a run, which may fail after any of them."""
    decision = plan(world, start_empty)
    if decision == "refuse":
        return
    if decision == "found":
        if any(world.machines[one].disk.history for one in world.listed):
            raise Violation("founders are chosen although a machine has a copy")
        attempt = Attempt(world.listed, world.attempt.token + 1)
        may_be_empty = world.may_be_empty or start_empty
        world = world._replace(attempt=attempt, may_be_empty=may_be_empty)
        for number in world.listed:
            disk = world.machines[number].disk._replace(file=attempt)
            yield (world := change(world, number, process=None, disk=disk))
    if world.mistake != "late version":
        yield (world := world._replace(has_version=True))
    for number in world.listed:
        process = world.machines[number].process
        config = Config(world.rejoin, world.attempt.token)
        yield (world := change(world, number, config=config))
        if not process or process.rejoin != world.rejoin:
            yield (world := settle(start(world, number)))
    if serving(world):
        yield world._replace(has_version=True)


def lose_store(world, number):
    disk = Disk(world.machines[number].disk.file)
    return change(world, number, process=None, disk=disk)


def swap_volume(world, number):
    _, _, disk, hidden = world.machines[number]
    return change(world, number, process=None, disk=hidden, hidden=disk)


ACCIDENTS = {
    "stop": lambda world, n: change(world, n, process=None),
    "start": start,
    "wipe": lambda world, n: change(world, n, process=None, disk=Disk()),
    "lose the log and the store": lose_store,
    "mount or unmount": swap_volume,
    "reinstall": lambda w, n: change(w, n, config=None, process=None, disk=Disk()),
}


def after_accident(world, name, group):
    if name not in ("stop", "start"):
        world = world._replace(is_ordinary=False)
    for number in GROUPS[group]:
        world = ACCIDENTS[name](world, number)
    return settle(world)


def after_run(world, start_empty):
    """Return the worlds in which a run can end; the last is that of a complete one."""
    if start_empty:
        world = world._replace(is_ordinary=False)
    steps = list(run(world, start_empty))
    if world.is_ordinary and not (steps and serving(steps[-1])):
        raise Violation("a failed first run cannot be repeated")
    return steps


def successors(world):
    """Yield the name of each event, and the world after it."""
    name = ""
    try:
        for name, flag in (("apply", False), ("apply --start-empty", True)):
            steps = after_run(world, flag)
            for number, after in enumerate(steps, 1):
                is_complete = after == steps[-1]
                yield name if is_complete else f"{name} up to step {number}", after
        for accident in ACCIDENTS:
            for group in GROUPS:
                name = f"{accident} {group}"
                yield name, after_accident(world, accident, group)
    except Violation as violation:
        raise Violation(f"{name}: {violation}") from None
    edited = world._replace(is_ordinary=False)
    yield "drop or list C", edited._replace(listed=ALL[:2] if world.listed[2:] else ALL)
    yield "toggle rejoin", edited._replace(rejoin=not world.rejoin)


def search(depth, mistake=None):
    """Return the number of states that `depth` events can reach."""
    level = [World(mistake)]
    paths = {level[0]: ()}
    try:
        for _ in range(depth):
            level, previous = [], level
            for world in previous:
                for name, after in successors(world):
                    if after not in paths:
                        paths[after] = (*paths[world], name)
                        level.append(after)
    except Violation as violation:
        raise Violation("; ".join([*paths[world], str(violation)])) from None
    finally:
        settle.cache_clear()
    return len(paths)
