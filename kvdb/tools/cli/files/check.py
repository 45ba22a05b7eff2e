"""`check disk`: whether a disk is fast enough for a member."""

from __future__ import annotations

import os
import time
from typing import Final

import click

from kvdb.tools.cli.runtime.console import DONE, FAILED
from kvdb.tools.cli.runtime.offline_command import (
    is_json,
    json_option,
    note,
    offline_command,
    print_result,
    progress_bar,
)
from kvdb.tools.cli.runtime.options import FILE_NAME
from kvdb.tools.offline import disk
from kvdb.tools.offline.directory import UnusableDirectory
from kvdb.tools.offline.files import real_filesystem

_TICK_MS: Final = 100
_ELECTION_TICKS: Final = 10
_HEARTBEAT_TICKS: Final = 1


@click.group("check")
def check() -> None:
    """Check whether a machine is suitable for a member."""


@check.command("disk")
@click.argument("directory", type=FILE_NAME)
@click.option(
    "--seconds",
    type=click.FloatRange(0.1, 3600),
    default=disk.SECONDS,
    help="The duration of the measurement.",
)
@click.option(
    "--tick",
    type=click.IntRange(5, 60_000),
    default=_TICK_MS,
    help="The member's --tick, in milliseconds.",
)
@click.option(
    "--election-ticks",
    type=click.IntRange(2, 1000),
    default=_ELECTION_TICKS,
    help="The member's --election-ticks.",
)
@click.option(
    "--heartbeat-ticks",
    type=click.IntRange(1, 999),
    default=_HEARTBEAT_TICKS,
    help="The member's --heartbeat-ticks.",
)
@json_option
@offline_command
def check_disk(
    directory: str,
    seconds: float,
    tick: int,
    election_ticks: int,
    heartbeat_ticks: int,
    as_json: bool,
) -> int:
    """
    Measure how long the disk under DIRECTORY takes to make a write durable.

    The exit status is 1 if the disk is too slow for the election timeout.
    """
    if not os.path.isdir(directory):
        raise UnusableDirectory(f"{directory} is not a directory")
    filesystem = real_filesystem()
    with progress_bar("writing", seconds, of_bytes=False) as progress:
        found = disk.measure(
            filesystem, directory, time.perf_counter, progress, seconds
        )
    heartbeat, election = heartbeat_ticks * tick / 1000, election_ticks * tick / 1000
    wrong = disk.problems(found, heartbeat, election)
    print_result(
        {
            "syncs": found.syncs,
            "p50_ms": round(found.p50 * 1000, 3),
            "p99_ms": round(found.p99 * 1000, 3),
            "max_ms": round(found.longest * 1000, 3),
            "fit": not wrong,
        },
        is_json(as_json),
    )
    for text in wrong:
        note(text)
    return FAILED if wrong else DONE
