"""`snapshot list`, and `snapshot verify` and `restore` for a continuous backup."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import click

from kvdb.backup.catalog import Period
from kvdb.backup.storage.destination import open_storage
from kvdb.backup.storage.interface import Storage
from kvdb.cli.runtime.console import DONE, FAILED, size_text
from kvdb.cli.runtime.moments import Moment
from kvdb.cli.runtime.offline_command import (
    is_json,
    json_line,
    json_option,
    line,
    note,
    offline_command,
    print_result,
    progress_bar,
    warn_unlocked,
)
from kvdb.cli.runtime.options import FILE_NAME
from kvdb.common.recorded_times import describe_choice, exact_utc
from kvdb.offline.backups.continuous_restore import restore_point
from kvdb.offline.backups.continuous_verify import verify_periods
from kvdb.offline.backups.point_in_time import open_catalog
from kvdb.offline.backups.replay import ObjectReader
from kvdb.offline.directory import real_disk
from kvdb.offline.restore import NewCluster


@click.command("list")
@click.argument("url", type=FILE_NAME)
@json_option
@offline_command
def list_periods(url: str, as_json: bool) -> int:
    """
    Show the periods that a continuous backup can restore, and its gaps.

    URL is a directory, file:///PATH or s3://BUCKET/PREFIX.  Only the names of the
    objects are read.  The exit status is 1 if an object is missing.
    """
    with progress_bar("listing", None, of_bytes=False):
        catalog, cluster_id = open_catalog(open_storage(url, os.environ))
        periods = catalog.periods()
    missing = [one.missing for one in periods if one.missing]
    if lost := catalog.lost_oldest():
        missing.insert(0, lost)
    if is_json(as_json):
        json_line(
            {
                "cluster_id": f"{cluster_id:016x}",
                "periods": [_period_fields(one) for one in periods],
                "gaps": [_gap_fields(*pair) for pair in pairwise(periods)],
                "missing": missing,
            }
        )
    else:
        _print_periods(periods)
        for name in missing:
            note(f"{name} is missing")
    return FAILED if missing else DONE


def _period_fields(period: Period) -> dict[str, Any]:
    return {
        "from": exact_utc(period.fulls[0].time_ms),
        "to": exact_utc(period.time_ms),
        "first_revision": period.fulls[0].revision,
        "last_revision": period.revision,
        "full_backups": len(period.fulls),
        "segments": len(period.segments),
        "bytes": period.size,
    }


def _gap_fields(before: Period, after: Period) -> dict[str, Any]:
    return {
        "from": exact_utc(before.time_ms),
        "to": exact_utc(after.fulls[0].time_ms),
        "after_revision": before.revision,
        "before_revision": after.fulls[0].revision,
    }


def _print_periods(periods: Sequence[Period]) -> None:
    rows = [["FROM", "TO", "REVISIONS", "FULL BACKUPS", "SEGMENTS", "SIZE"]]
    for place, period in enumerate(periods):
        if place:
            gap = _gap_fields(periods[place - 1], period)
            rows.append([gap["from"], gap["to"], "gap", "", "", ""])
        start, end, first, last, fulls, segments, size = _period_fields(period).values()
        counts = [str(fulls), str(segments), size_text(size) or ""]
        rows.append([start, end, f"{first} to {last}", *counts])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        line("  ".join(map(str.ljust, row, widths)).rstrip())


def verify_continuous(storage: Storage, as_json: bool) -> int:
    """Replay a whole continuous backup, and print what can be restored."""
    catalog, cluster_id = open_catalog(storage)
    periods = catalog.periods()
    with (
        progress_bar("verifying", sum(one.size for one in periods)) as progress,
        tempfile.TemporaryDirectory(prefix="kvdb-") as scratch,
    ):
        reader = ObjectReader(storage, cluster_id, progress)
        engines = real_disk().engines(f"{scratch}/store")
        verdict = verify_periods(catalog, periods, reader, engines)
    fields = {
        "cluster_id": f"{cluster_id:016x}",
        "full_backups": sum(len(one.fulls) for one in periods),
        "segments": sum(len(one.segments) for one in periods),
        "bytes": sum(one.size for one in periods),
    }
    if as_json:
        ranges = [
            {"first_revision": first, "last_revision": last}
            for first, last in verdict.restorable
        ]
        json_line(fields | {"restorable": ranges, "problems": verdict.problems})
    else:
        texts = [f"revisions {first} to {last}" for first, last in verdict.restorable]
        print_result(fields | {"restorable": texts or "nothing"}, as_json=False)
        for problem in verdict.problems:
            note(problem)
    return FAILED if verdict.problems else DONE


def restore_continuous(
    storage: Storage,
    data_dir: str,
    node: int,
    cluster: NewCluster,
    revision: int | None,
    moment: Moment | None,
    as_json: bool,
) -> None:
    """Restore one member from a continuous backup, and print the result."""
    time_ms = None if moment is None else moment.time_ms(time.time())
    with progress_bar("restoring", None) as progress:
        made = restore_point(
            real_disk(),
            storage,
            data_dir,
            node,
            cluster,
            progress,
            revision=revision,
            time_ms=time_ms,
        )
    print_result(
        {
            "data_dir": data_dir,
            "cluster_id": f"{made.cluster_id:016x}",
            "restored_revision": made.restored_revision,
            "revision": made.revision,
            "keys": made.keys,
            "digest": made.digest,
        },
        as_json,
    )
    if time_ms is not None:
        note(describe_choice(time_ms, made.restored_revision))
    for text in made.warnings:
        note(f"WARNING: {text}")
    if made.backup_end_ms is not None:
        # The backup may have stopped long before the cluster did.
        note(
            f"the backup ends at {exact_utc(made.backup_end_ms)}: if the cluster had"
            " later writes, they are not restored"
        )
    if len(cluster.members) > 1 and revision is None:
        same = f"--revision {made.restored_revision}"
        if time_ms is not None and time_ms < time.time() * 1000:
            same = f"--time {exact_utc(time_ms)}"
        note(
            f"restore the other members with {same}, and check that they print the same"
            " cluster id"
        )
    warn_unlocked(made.was_locked, cluster.without_accounts)
