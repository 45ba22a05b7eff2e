"""
Command line of the benchmarks; see `benchmarks`.

The exit status is 1 if a measurement is invalid or kvdb is clearly slower than the
installation in `--baseline`, 2 if the run could not start, and 130 after Ctrl-C, which
still writes the results so far.  A missed goal does not change the status.
"""

from __future__ import annotations

import argparse
import re
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

from attrs import asdict, evolve
from rich.console import Console

from benchmarks import report
from benchmarks.availability import failover
from benchmarks.cliffs.pieces import PIECES
from benchmarks.cliffs.suite import cliffs
from benchmarks.comparison import http, renewals, small_pages, tls, tls_open
from benchmarks.counts import counts
from benchmarks.expiry import expiry
from benchmarks.flood.suite import flood
from benchmarks.footprint import memory
from benchmarks.goals import clear_losses, goals
from benchmarks.goload import Goload
from benchmarks.http_costs import http_costs
from benchmarks.idle.suite import idle
from benchmarks.large.small_members import small_members
from benchmarks.large.steps import STEPS
from benchmarks.large.suite import large
from benchmarks.load import MAX_KEYS, Skew
from benchmarks.machine import machine, warnings
from benchmarks.process import Failed
from benchmarks.progress import Progress
from benchmarks.python_client import python_client
from benchmarks.recipes import recipes
from benchmarks.run import Run
from benchmarks.scale import scale
from benchmarks.settings import SUITES, Settings
from benchmarks.slow.cells import CELLS
from benchmarks.slow.suite import slow
from benchmarks.systems import SYSTEMS

WORK: Final[dict[str, Callable[[Run], None]]] = {
    "tls": tls,
    "tls-open": tls_open,
    "small-pages": small_pages,
    "http": http,
    "renewals": renewals,
    "counts": counts,
    "http-costs": http_costs,
    "client": python_client,
    "failover": failover,
    "memory": memory,
    "scale": scale,
    "cliffs": cliffs,
    "recipes": recipes,
    "idle": idle,
    "flood": flood,
    "expiry": expiry,
    "slow": slow,
    "small-members": small_members,
    "large": large,
}

_GOALS: Final[dict[str, object]] = {
    "suites": (
        "tls",
        "small-pages",
        "counts",
        "http-costs",
        "client",
        "memory",
        "cliffs",
        "recipes",
        "idle",
        "flood",
        "slow",
    ),
    "systems": ("kvdb-grpc", "etcd-grpc"),
    "rounds": 5,
    "seconds": 2,
    "warm_up_seconds": 0,
    "keys": 2000,
}

PRESETS: Final[dict[str, dict[str, object]]] = {
    "goals": _GOALS,
    "performance": {
        **_GOALS,
        "suites": (
            *("tls", "tls-open", "small-pages", "http", "renewals", "counts"),
            *("http-costs", "client", "failover", "memory", "cliffs", "recipes"),
            *("idle", "flood", "slow"),
        ),
        "systems": ("kvdb", "etcd-http", "kvdb-grpc", "etcd-grpc"),
        "repetitions": 3,
    },
    "all": {
        "suites": tuple(suite for suite in SUITES if suite != "large"),
        "systems": tuple(SYSTEMS),
    },
}
"""The settings that `--preset` selects."""

QUICK: Final[dict[str, object]] = {
    "rounds": 1,
    "seconds": 1,
    "warm_up_seconds": 0,
    "preloads": 1,
    "connections": 32,
    "keys": 1000,
    "repetitions": 2,
    "memory_keys": 5000,
    "scale_keys": (1000, 5000),
    "sizes": (1, 3),
    "long_keys": 5000,
    "cliff_keys": 2000,
    "cliff_divisor": 20,
    "recipe_clients": (4,),
    "idle_clients": (4,),
    "secured_clients": 4,
    "idle_seconds": 4,
    "flood_factors": (2.0,),
    "flood_seconds": 3,
    "burst_keys": 1000,
    "cells": ("sync-0.1s", "link-100mbit"),
    "slow_seconds": 1,
    "large_keys": 10_000,
}

FILE_COLUMNS: Final = 160
"""Width of the output when it is not a terminal."""

console = Console(highlight=False, soft_wrap=True)
if not console.is_terminal:
    console.width = FILE_COLUMNS


def _numbers(text: str) -> tuple[int, ...]:
    words = text.split(",")
    if not all(word.isdecimal() and int(word) for word in words):
        raise argparse.ArgumentTypeError(f"{text!r} is not a list of numbers")
    return tuple(int(word) for word in words)


def _number(text: str) -> int:
    numbers = _numbers(text)
    if len(numbers) != 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a single number")
    return numbers[0]


def _whole(text: str) -> int:
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is not a number from 0 on")
    return int(text)


def _factors(text: str) -> tuple[float, ...]:
    words = text.split(",")
    if not all(re.fullmatch(r"\d+(\.\d+)?", word) and float(word) for word in words):
        raise argparse.ArgumentTypeError(f"{text!r} is not a list such as 1.5,2")
    return tuple(float(word) for word in words)


def _environment(text: str) -> Path:
    if not Path(text, "bin", "twistd").is_file():
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a virtual environment with kvdb: it has no bin/twistd"
        )
    return Path(text)


def _names(known: tuple[str, ...]) -> Callable[[str], tuple[str, ...]]:
    def read(text: str) -> tuple[str, ...]:
        named = text.split(",")
        for name in named:
            if name not in known:
                said = f"{name!r} is not one of {', '.join(known)}"
                raise argparse.ArgumentTypeError(said)
        return tuple(name for name in known if name in named)

    return read


def parse(arguments: list[str] | None) -> Settings:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description="Measure kvdb and comparable systems.",
    )
    add = parser.add_argument
    add("--systems", type=_names(tuple(SYSTEMS)))
    add("--suites", type=_names(SUITES))
    add(
        "--preset",
        choices=PRESETS,
        help="goals (the default): the suites that have goals; performance: the figures"
        " of the performance page; all (the default with --suites): every system, and"
        " every suite but large, with longer measurements",
    )
    add(
        "--baseline",
        type=_environment,
        metavar="VENV",
        help="also measure the kvdb in this virtual environment, in the same rounds",
    )
    add("--quick", action="store_true", help="few points, one second each")
    add("--rounds", type=_number)
    add("--seconds", type=_number, help="of each measurement")
    add("--warm-up-seconds", type=_whole)
    add("--preloads", type=_number, help="writes of each key before a comparison")
    add("--connections", type=_number, help="in the suite scale")
    add("--value-bytes", type=_number, help="in the suite scale")
    add("--keys", type=_number)
    add(
        "--skew", choices=[skew.value for skew in Skew], help="distribution of the keys"
    )
    add(
        "--follower",
        action="store_true",
        default=None,
        help="send requests to a follower",
    )
    add("--repetitions", type=_number, help="of each loss of a leader")
    add("--memory-keys", type=_number)
    add("--scale-keys", type=_numbers)
    add("--sizes", type=_numbers, help="of clusters, in the suite scale")
    add("--long-keys", type=_number, help="in the suite counts")
    add(
        "--pieces",
        type=_names(tuple(PIECES)),
        help=f"of the suite cliffs: any of {', '.join(PIECES)}",
    )
    add("--cliff-members", type=_number, help="in the suite cliffs; 1 by default")
    add("--cliff-keys", type=_number, help="in the suite cliffs; 100000 by default")
    add(
        "--probe",
        action="store_true",
        default=None,
        help="in the suite cliffs, measure how long another client's small puts wait",
    )
    add(
        "--recipe-clients",
        type=_numbers,
        help="sizes of the fleet in the suite recipes",
    )
    add(
        "--idle-clients",
        type=lambda text: tuple(map(_whole, text.split(","))),
        help="sizes of the fleet in the suite idle",
    )
    add("--secured-clients", type=_number, help="of the idle fleet that is frozen")
    add("--idle-seconds", type=_number, help="of each measurement in the suite idle")
    add("--flood-factors", type=_factors, help="multiples of the capacity to offer")
    add("--flood-seconds", type=_number, help="of each flood; at least 3")
    add(
        "--flood-etcd-percent",
        type=_number,
        help="of the time for which etcd's members run in the suite flood",
    )
    add("--burst-keys", type=_number, help="in the suite expiry; 100000 by default")
    add(
        "--cells",
        type=_names(tuple(CELLS)),
        help=f"of the suite slow: any of {', '.join(CELLS)}",
    )
    add("--slow-seconds", type=_number, help="of the load in the suite slow")
    add("--clusters-at-once", type=_number, help="in the suite slow")
    add("--large-keys", type=_number, help="in the suite large; 10000000 by default")
    add("--large-value-bytes", type=_number, help="in the suite large; 1000 by default")
    add(
        "--steps",
        type=_names(tuple(STEPS)),
        help=f"of the suite large: any of {', '.join(STEPS)}",
    )
    add("--seed", type=_whole)
    add(
        "--data-dir",
        type=Path,
        dest="data_directory",
        help="on the disk to measure",
    )
    add("--output", type=Path, default=Path("run/benchmarks"))
    told = vars(parser.parse_args(arguments))
    # The preset goals has only two systems, and other suites need the rest.
    preset = told.pop("preset") or ("all" if told["suites"] else "goals")
    chosen = dict(PRESETS[preset])
    chosen |= QUICK if told.pop("quick") else {}
    chosen |= {name: value for name, value in told.items() if value is not None}
    chosen.setdefault("data_directory", Path(tempfile.gettempdir()))
    if "skew" in chosen:
        chosen["skew"] = Skew(chosen["skew"])
    settings = Settings(**chosen)  # type: ignore[arg-type]
    for name in ("keys", "memory_keys", "scale_keys", "long_keys", "cliff_keys"):
        count = getattr(settings, name)
        if max(count if isinstance(count, tuple) else (count,)) > MAX_KEYS:
            parser.error(f"too many keys: the limit is {MAX_KEYS:,}")
    if settings.flood_seconds < 3:
        parser.error("--flood-seconds must be at least 3: the first 2 are not counted")
    if settings.flood_etcd_percent > 100:
        parser.error("--flood-etcd-percent must be at most 100")
    return settings


def _interrupt(number: int, _: object) -> NoReturn:
    for signal_ in (signal.SIGINT, signal.SIGTERM):
        signal.signal(signal_, signal.SIG_IGN)  # ignore further signals
    raise KeyboardInterrupt(signal.Signals(number).name)


def _measure(run: Run) -> bool:
    """Run the suites; return whether they were completed."""
    try:
        run.look_around()
        with run.progress:
            for suite in run.settings.suites:
                WORK[suite](run)
    except KeyboardInterrupt:
        console.print("interrupted: these are the results so far")
        return False
    return True


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmarks and write the results; return the exit status."""
    settings = parse(arguments)
    signal.signal(signal.SIGINT, _interrupt)
    signal.signal(signal.SIGTERM, _interrupt)
    try:
        settings.output.mkdir(parents=True, exist_ok=True)
        own = Path(
            tempfile.mkdtemp(prefix="kvdb-benchmarks-", dir=settings.data_directory)
        )
    except OSError as error:
        console.print(f"error: {error.filename}: {error.strerror}", markup=False)
        return 2
    about = machine(settings.data_directory)
    run = Run(evolve(settings, data_directory=own), Goload(own), Progress(console))
    for warning in warnings(settings.data_directory):
        run.results.note([warning])
        console.print(f"warning: {warning}", markup=False)
    try:
        complete = _measure(run)
        judged = goals(run.results, settings)
        for table in report.tables(run.results, judged):
            report.show(table, console)
        for note in run.results.notes:
            console.print(f"* {note}", markup=False)
        report.write(run.results, judged, about, _as_text(settings), settings.output)
    except Failed as error:
        console.print(f"error: {error}", markup=False)
        return 2
    finally:
        shutil.rmtree(own, ignore_errors=True)
    console.print(f"in {settings.output}: results.json, results.md", markup=False)
    if not complete:
        return 130
    losses = clear_losses(run.results)
    for loss in losses:
        console.print(f"error: a clear loss: {loss}", markup=False)
    valid = all(m.valid for m in run.results.measurements)
    valid &= all(cost.value is not None for cost in run.results.costs)
    valid &= all(outcome.problem is None for outcome in run.results.outcomes)
    valid &= all(timing.failure is None for timing in run.results.timings)
    valid &= all(one.failure is None for one in run.results.floods)
    if settings.baseline is not None and run.results.skipped:
        # With a baseline, the run is a check for losses.
        console.print(f"error: not measured: {', '.join(run.results.skipped)}")
        return 1
    return 0 if valid and not losses else 1


def _as_text(settings: Settings) -> dict[str, object]:
    return asdict(
        settings,
        value_serializer=lambda _, __, value: (
            str(value) if isinstance(value, Path) else getattr(value, "value", value)
        ),
    )


if __name__ == "__main__":
    sys.exit(main())
