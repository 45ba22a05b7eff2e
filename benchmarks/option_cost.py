"""
`python -m benchmarks.option_cost`: what options of the members cost in write rate.

::

    python -m benchmarks.option_cost --with='--backup-url {dir}/backups' --limit 10

Each round measures a new cluster with the options `--base`, and one that also has the
options `--with`.  The order alternates, and the result is the median of the rounds'
ratios, so that a drift in the machine's speed cancels out.  The members' CPU time per
write is shown too, because other programs disturb it less than the rate.

In options, `{dir}` is the cluster's temporary directory, `{name}` is a name that is new
for each cluster, and `{member}` is the member's id.  The exit status is 1 if the rate
drops by more than `--limit` percent.
"""

from __future__ import annotations

import argparse
import shlex
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Final

from attrs import define, frozen
from rich.console import Console

from benchmarks import wrk
from benchmarks.dialect import Request
from benchmarks.goload import Goload
from benchmarks.load import Kind, Load
from benchmarks.process import Failed
from benchmarks.systems.base import fresh_directory, running
from benchmarks.systems.kvdb import Kvdb
from tests.support.host import until

WARM_UP_SECONDS: Final = 1
KEYS: Final = 100_000


@define(slots=True, eq=False)
class KvdbWithOptions(Kvdb):
    """A kvdb cluster whose members get `options`, with the placeholders filled in."""

    def member_options(self, number: int) -> list[str]:
        values = {"dir": self.directory, "name": self.directory.name, "member": number}
        return [option.format(**values) for option in self.options]

    def cpu_seconds(self) -> float:
        """The CPU time that all members have used."""
        return sum(usage.cpu_seconds for usage in self.usage().values())

    def check_backup(self) -> None:
        """
        Check that continuous backup, if it is on, has stored every write.  A backup
        that fails or skips writes would seem cheap.

        @raise Failed: it has not.
        """

        def is_complete() -> bool:
            status = self.leader().told(Request("GET", "/_/status"))
            if status is None:
                return False
            backup = status.get("backup")
            if backup and (backup["error"] or backup["gaps"]):
                raise Failed(f"the continuous backup has not kept up: {backup}")
            return backup is None or backup["revision"] == status["revision"]

        until(is_complete, "the continuous backup holds every write")


@frozen(slots=True)
class Result:
    """The writes per second, and all members' microseconds of CPU time per write."""

    rate: float
    cpu: float

    def __str__(self) -> str:
        return f"{self.rate:,.0f} writes/s, {self.cpu:.0f} us"


def measure(parent: Path, options: Sequence[str], load: Load, seconds: int) -> Result:
    """
    Run `load` on a new cluster whose members have `options`.

    @raise Failed: the cluster did not start, or a write failed.
    """
    directory = fresh_directory(parent, "kvdb")
    cluster = KvdbWithOptions(directory, Goload(directory), options=options)
    with running(cluster):
        cluster.run(load, WARM_UP_SECONDS)
        before = cluster.cpu_seconds()
        figures = cluster.run(load, seconds)
        used = cluster.cpu_seconds() - before
        if figures.problem:
            raise Failed(figures.problem)
        cluster.check_backup()
    return Result(figures.rate, 1e6 * used / figures.requests)


def compare(parent: Path, arguments: argparse.Namespace, console: Console) -> float:
    """Print each round and the medians; return the loss of rate in percent."""
    load = Load(Kind.PUT, arguments.connections, arguments.value_bytes, KEYS)
    sides = [arguments.base, [*arguments.base, *arguments.added]]
    rate_changes, cpu_changes = [], []
    for number in range(1, arguments.rounds + 1):
        results = {
            side: measure(parent, sides[side], load, arguments.seconds)
            for side in ((0, 1) if number % 2 else (1, 0))
        }
        base, added = results[0], results[1]
        console.print(f"round {number}: without: {base}; with: {added}")
        rate_changes.append(100 * (added.rate / base.rate - 1))
        cpu_changes.append(100 * (added.cpu / base.cpu - 1))
    for name, changes in (("rate", rate_changes), ("CPU per write", cpu_changes)):
        console.print(
            f"{name}: {median(changes):+.1f}%"
            f" (rounds from {min(changes):+.1f}% to {max(changes):+.1f}%)"
        )
    return -median(rate_changes)


def main() -> None:
    """Parse the command line and run the benchmark."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.option_cost",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--with", dest="added", type=shlex.split, required=True, metavar="OPTIONS")
    add("--base", type=shlex.split, default=[], metavar="OPTIONS")
    add("--limit", type=float, default=100.0, metavar="PERCENT")
    add("--rounds", type=int, default=6)
    add("--seconds", type=int, default=10, help="of each measurement")
    add("--connections", type=int, default=128)
    add("--value-bytes", type=int, default=256)
    add("--directory", type=Path, help="on the disk to measure")
    arguments = parser.parse_args()
    if why := wrk.absence():
        sys.exit(why)
    with tempfile.TemporaryDirectory(dir=arguments.directory) as directory:
        try:
            lost = compare(Path(directory), arguments, Console(highlight=False))
        except Failed as error:
            sys.exit(str(error))
    sys.exit(lost > arguments.limit)


if __name__ == "__main__":
    main()
