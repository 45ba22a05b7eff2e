"""
Check that no load costs another client its lease.  Exit with status 1 if a cell fails.
"""

from __future__ import annotations

import argparse
import math
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from benchmarks.flood.cells import (
    CELLS,
    HEADER,
    MAX_FLOODS,
    NO_OVERLOAD,
    Cell,
    invalid_row,
    select,
)
from benchmarks.flood.check import TTL_SECONDS, measure, prepare_machine, say
from benchmarks.goload import Goload
from benchmarks.process import Failed
from benchmarks.systems.base import HttpCluster, fresh_directory
from benchmarks.systems.etcd import EtcdGrpc
from benchmarks.systems.kvdb import Kvdb, baseline_of


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Read the command line; exit with status 2 if it is invalid."""
    parser = argparse.ArgumentParser("python -m benchmarks.flood", description=__doc__)
    add = parser.add_argument
    add("cells", nargs="*", help="names, or parts such as http-nginx; by default all")
    add("--list", action="store_true", help="only print the names of the cells")
    add_system = parser.add_mutually_exclusive_group().add_argument
    add_system(
        "--installation", type=Path, help="check kvdb in this virtual environment"
    )
    add_system("--etcd", action="store_true", help="check the etcd on PATH")
    add("--etcd-percent", type=int, default=60, help="of the time for which etcd runs")
    add(
        "--factor", type=float, default=2, help="the first flood's multiple of capacity"
    )
    add("--seconds", type=int, default=15, help="the duration of the flood")
    add("--logs", type=Path, default="build/flood", help="for the logs of failed cells")
    options = parser.parse_args(arguments)
    if options.seconds <= TTL_SECONDS:
        parser.error(f"--seconds must exceed the bystanders' TTL of {TTL_SECONDS} s")
    if not 0 < options.factor < math.inf:
        parser.error("--factor must be a positive number")
    if not 0 < options.etcd_percent <= 100:
        parser.error("--etcd-percent must be from 1 to 100")
    try:
        options.cells = [
            cell for name in options.cells for cell in select(name)
        ] or CELLS
    except ValueError as error:
        parser.error(str(error))
    return options


def main(arguments: list[str] | None = None) -> int:
    """Run the chosen cells, and return the exit status."""
    options = parse(arguments)
    if options.list:
        say("\n".join(cell.name for cell in options.cells))
        return 0
    kind: type[HttpCluster] = EtcdGrpc if options.etcd else Kvdb
    if options.installation:
        kind = baseline_of(Kvdb, options.installation)
    with tempfile.TemporaryDirectory(prefix="kvdb-flood-") as name:
        directory = Path(name)
        goload = Goload(directory)
        if problem := prepare_machine(kind, goload):
            sys.stderr.write(f"error: {problem}\n")
            return 2
        say("\n\n".join([*kind(directory, goload).notes(), HEADER]))

        def new_cluster() -> HttpCluster:
            return kind(fresh_directory(directory, "cell"), goload)

        failures = sum(not _check(cell, new_cluster, options) for cell in options.cells)
    if failures:
        say(f"\n{failures} of {len(options.cells)} failed; logs are in {options.logs}")
    return 1 if failures else 0


def _check(
    cell: Cell, new_cluster: Callable[[], HttpCluster], options: argparse.Namespace
) -> bool:
    """Print a cell's row, keep its logs if it fails, and return whether it passed."""
    share = options.etcd_percent / 100 if options.etcd else 1
    for number in range(MAX_FLOODS):
        cluster, factor = new_cluster(), options.factor * 2**number
        try:
            outcome = measure(cell, cluster, factor, options.seconds, share)
        except Failed as error:
            row, has_passed = invalid_row(cell, str(error)), False
            break
        row, has_passed = outcome.row(cell), not outcome.problems(cell)
        # Any other problem counts, so that no failure is ever tried again.
        if outcome.problems(cell) != [NO_OVERLOAD]:
            break
    say(row)
    if not has_passed:
        logs = options.logs / cluster.name / cell.name
        logs.mkdir(parents=True, exist_ok=True)
        for log in cluster.directory.glob("*.log"):
            shutil.copy(log, logs)
    shutil.rmtree(cluster.directory)
    return has_passed


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
