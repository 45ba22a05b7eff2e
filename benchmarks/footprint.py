"""
The suite memory: the members' memory after many keys have been written once each.

Memory is read directly after the load, so it is not that of an idle member.  The kernel
can reclaim the file that etcd maps, so a second figure leaves mapped files out.

The allowances in docs/guides/size.md come from no suite.  They are the growth of one
member's anonymous memory with 1,000 to 32,000 connections, watches or leases, divided
by their number.  That of a waiting read is from `tracemalloc`, and those of deletions
and transactions are peaks.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from benchmarks.process import Failed, Usage
from benchmarks.rounds import Cost
from benchmarks.run import Run

VALUE_BYTES: Final = 100
MEGABYTE: Final = 1_000_000


def resident_row_name(keys: int) -> str:
    """The name in the report of the resident memory that the suite memory measures."""
    return f"{keys:,} keys of {VALUE_BYTES} B, largest member: resident memory"


def memory(run: Run) -> None:
    """Run the suite memory: that of the largest member, with `memory_keys` keys."""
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


def _most(usages: Iterable[Usage], name: str) -> float:
    most: int = max(getattr(usage, name) for usage in usages)
    return most / MEGABYTE
