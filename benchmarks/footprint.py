"""
The memory, disk writes and CPU time of a load of keys: the suite memory, and part of
the suite costs.

Keys with values of 100 bytes are written once each, and the resource usage of the
processes is compared before and after.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from benchmarks.load import key_name
from benchmarks.process import Failed, Usage
from benchmarks.rounds import Cost
from benchmarks.run import Run
from benchmarks.systems.base import HttpCluster

VALUE_BYTES: Final = 100
MEGABYTE: Final = 1_000_000


def takes(run: Run, kind: type[HttpCluster]) -> None:
    """Measure the resources for `memory_keys` keys."""
    run.progress.say(f"costs: memory, disk and CPU ({kind.name})")
    count = run.settings.memory_keys
    title = f"{count:,} keys of {VALUE_BYTES} B"
    try:
        with run.cluster(kind) as cluster:
            leader = cluster.leader()
            before = _usages(cluster)
            run.fill(cluster, range(count), VALUE_BYTES)
            after = _usages(cluster)
    except Failed as error:
        what = f"{title}: resident memory of the leader"
        failed = Cost("costs", what, kind.name, "MB", 1, None, str(error))
        run.results.costs.append(failed)
        return
    used = {number: usage.since(before[number]) for number, usage in after.items()}
    leading = used.pop(leader.number)
    stored = count * (VALUE_BYTES + len(key_name(0)))
    for role, usages in (("the leader", [leading]), ("a follower", used.values())):
        rows = {
            f"resident memory of {role}": ("MB", _most(usages, "resident_bytes")),
            f"the same, but for mapped files, of {role}": (
                "MB",
                _most(usages, "private_bytes"),
            ),
            f"peak memory of {role}": ("MB", _most(usages, "peak_bytes")),
            f"bytes that {role} wrote per byte stored": (
                "",
                _mean(u.written_bytes for u in usages) / stored,
            ),
            f"CPU of {role} per 1000 writes": (
                "ms",
                1000 * _mean(u.cpu_seconds for u in usages) / (count / 1000),
            ),
        }
        for what, (unit, value) in rows.items():
            cost = Cost("costs", f"{title}: {what}", kind.name, unit, 1, value)
            run.results.costs.append(cost)


def resident_row_name(keys: int) -> str:
    """The name in the report of the resident memory that the suite memory measures."""
    return f"{keys:,} keys of {VALUE_BYTES} B, largest member: resident memory"


def memory(run: Run) -> None:
    """
    Run the suite memory: the memory of the largest member with `memory_keys` keys.

    The keys are written over gRPC in transactions, which is several times faster than
    the single puts of the suite costs.
    """
    count = run.settings.memory_keys
    resident = resident_row_name(count)
    rows = {
        resident: "resident_bytes",
        f"{resident} without mapped files": "private_bytes",
    }
    if not run.over_grpc():
        run.skip("memory", "no system is measured over gRPC")
    for name, kind in run.over_grpc().items():
        run.progress.say(f"memory: {count:,} keys ({name})")
        usages, failure = [], None
        try:
            with run.cluster(kind) as cluster:
                run.fill(cluster, range(count), VALUE_BYTES)
                usages = list(cluster.usage().values())
        except Failed as error:
            failure = str(error)
        for what, attribute in rows.items():
            value = _most(usages, attribute) if usages else None
            cost = Cost("memory", what, name, "MB", 1, value, failure)
            run.results.costs.append(cost)


def _usages(cluster: HttpCluster) -> dict[int, Usage]:
    return {m.number: m.process.usage() for m in cluster.members}


def _most(usages: Iterable[Usage], name: str) -> float:
    most: int = max(getattr(usage, name) for usage in usages)
    return most / MEGABYTE


def _mean(values: Iterable[float]) -> float:
    listed = list(values)
    return sum(listed) / len(listed)
