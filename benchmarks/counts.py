"""
The suite counts: how the cost of a first page and of a count grows with the range.

etcd's API returns the number of keys in the whole range with every page.  A store that
scans the range to count it needs ten times the CPU time for ten times the keys.
"""

from __future__ import annotations

import time
from typing import Final

from benchmarks.comparison import PAGE_KEYS
from benchmarks.footprint import VALUE_BYTES
from benchmarks.load import Kind, Load
from benchmarks.process import Failed
from benchmarks.rounds import Cost, Measurement, Point, measure
from benchmarks.run import Run
from benchmarks.systems.base import System
from benchmarks.systems.kvdb import KvdbGrpc
from tests.support.host import until

SUITE: Final = "counts"

GROWTH: Final = 10
"""How many times more keys the larger store has than the smaller one."""

START_KEYS: Final = 1000
"""
The number of keys, at the beginning of the store, at which a range may start.  The
start varies so that a member cannot repeat its previous response.
"""

QUIET_SECONDS: Final = 0.5
"""The interval over which the members' CPU time shows whether they are idle."""

QUIET_CPUS: Final = 0.2
"""The most CPUs that all members together use while they count as idle."""

SETTLE_SECONDS: Final = 120.0
"""How long the members may take to become idle after the keys were written."""

REQUESTS: Final = {Kind.PAGE: "first page", Kind.COUNT: "count"}
"""The kinds of request in the suite, with their names in the report."""


def sizes(long_keys: int) -> tuple[int, int]:
    """The numbers of keys in the smaller store and in the larger store."""
    return max(1, long_keys // GROWTH), long_keys


def row_name(kind: Kind, keys: int) -> str:
    """The name in the report of the CPU time of a request for a range of `keys`."""
    return f"{REQUESTS[kind]} of {keys:,} keys: CPU time"


def counts(run: Run) -> None:
    """Run the suite counts: one kvdb cluster for each of the two sizes."""
    if KvdbGrpc.name not in run.available:
        run.skip(SUITE, f"{KvdbGrpc.name} is not measured")
        return
    for keys in sizes(run.settings.long_keys):
        run.progress.say(f"{SUITE}: {keys:,} keys")
        try:
            with run.serving(KvdbGrpc) as system:
                run.fill(system, range(keys), VALUE_BYTES)
                _wait_until_idle(system)
                _measure(run, system, keys)
        except Failed as error:
            for kind in REQUESTS:
                what = row_name(kind, keys)
                failed = Cost(SUITE, what, KvdbGrpc.name, "ms", 1, None, str(error))
                run.results.costs.append(failed)


def _wait_until_idle(system: System) -> None:
    """Wait for RocksDB's compactions, whose CPU time would be charged to the reads."""

    def cpu_seconds() -> float:
        return sum(usage.cpu_seconds for usage in system.usage().values())

    def is_idle() -> bool:
        before = cpu_seconds()
        time.sleep(QUIET_SECONDS)
        return cpu_seconds() - before <= QUIET_CPUS * QUIET_SECONDS

    until(is_idle, f"the members of {system.name} are idle", SETTLE_SECONDS)


def _measure(run: Run, system: System, keys: int) -> None:
    # The very first request may build an index, so it has a row of its own.
    point = _point(Kind.PAGE, keys)
    first = measure(SUITE, system, point, 1, seconds=0)
    _record(run, f"{point.label} of the very first request", first)
    for number in range(1, run.settings.rounds + 1):
        for kind in REQUESTS:
            point = _point(kind, keys)
            measured = measure(SUITE, system, point, number, run.settings.seconds)
            _record(run, point.label, measured)


def _point(kind: Kind, keys: int) -> Point:
    span = min(PAGE_KEYS, keys)
    starts = min(START_KEYS, keys - span + 1)
    # Reads send no values, and a larger size would limit `Load.filled_keys`.
    load = Load(kind, connections=1, value_bytes=1, keys=keys, span=span, starts=starts)
    return Point(row_name(kind, keys), load)


def _record(run: Run, what: str, measured: Measurement) -> None:
    """Record the CPU time per request of the busiest member, which served them."""
    milliseconds = None
    if measured.figures is not None and measured.valid:
        seconds = max(usage.cpu_seconds for usage in measured.usage.values())
        milliseconds = 1000 * seconds / measured.figures.requests
    run.results.costs.append(
        Cost(
            SUITE,
            what,
            measured.system,
            "ms",
            measured.round,
            milliseconds,
            measured.problem,
        )
    )
