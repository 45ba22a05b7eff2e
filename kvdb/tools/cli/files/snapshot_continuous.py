"""`snapshot list`, and `snapshot verify` and `restore` for a continuous backup."""

from __future__ import annotations

import time
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import click
from attrs import frozen

from kvdb.common.recorded_times import describe_choice, exact_utc
from kvdb.common.scratch_directory import scratch_directory
from kvdb.core.backup.catalog import Catalog, Period
from kvdb.core.backup.histories import list_entries, named_histories
from kvdb.core.backup.place import describe_notices
from kvdb.core.backup.storage.interface import Storage
from kvdb.core.backup.storage.patience import Patience
from kvdb.tools.cli.runtime.console import DONE, FAILED, size_text
from kvdb.tools.cli.runtime.moments import Moment
from kvdb.tools.cli.runtime.offline_command import (
    is_json,
    json_line,
    json_option,
    line,
    note,
    note_from_threads,
    note_restored_accounts,
    note_revision_jump,
    offline_command,
    print_result,
    progress_bar,
)
from kvdb.tools.cli.runtime.options import FILE_NAME
from kvdb.tools.offline.backups.continuous_restore import restore_point
from kvdb.tools.offline.backups.continuous_verify import verify_periods
from kvdb.tools.offline.backups.point_in_time import (
    describe_end,
    describe_fork,
    describe_history,
    open_catalog,
)
from kvdb.tools.offline.backups.replay import ObjectReader
from kvdb.tools.offline.directory import real_disk
from kvdb.tools.offline.restore import NewCluster
from kvdb.tools.offline.sources import open_continuous


@click.command(
    "list",
    epilog="URL is a directory, file:///PATH or s3://BUCKET/PREFIX.  Only the "
    "names of the objects are read.",
)
@click.argument("url", type=FILE_NAME)
@json_option
@offline_command
def list_periods(url: str, as_json: bool) -> int:
    """
    Show the histories of a continuous backup, with their periods and gaps.

    The exit status is 1 if an object is missing, two copies of a cluster have written
    to the backup, or earlier backups have vanished.
    """
    with progress_bar("listing", None, of_bytes=False):
        listings = _list_histories(
            open_continuous(url, patience=Patience(note_from_threads())).storage
        )
    if is_json(as_json):
        _print_json(
            [
                {
                    "history": one.history,
                    "cluster_id": f"{one.cluster_id:016x}",
                    "periods": [_period_fields(period) for period in one.periods],
                    "gaps": [_gap_fields(*pair) for pair in pairwise(one.periods)],
                    "missing": one.missing,
                    "forks": one.forks,
                    "notices": one.notices,
                }
                for one in listings
            ],
            "missing",
        )
    else:
        for one in listings:
            if len(listings) > 1:
                line(f"history {one.history}")
            _print_periods(one.periods)
            missing = [f"{name} is missing" for name in one.missing]
            for text in missing + one.forks + one.notices:
                note(text)
    has_problems = any(one.missing or one.forks or one.notices for one in listings)
    return FAILED if has_problems else DONE


@frozen(slots=True)
class _Listing:
    """The objects of one history, and a sentence for each of its forks and notices."""

    history: str
    cluster_id: int
    catalog: Catalog
    periods: list[Period]
    forks: list[str]
    notices: list[str]

    @property
    def missing(self) -> list[str]:
        names = [self.catalog.lost_oldest(), *(one.missing for one in self.periods)]
        return [name for name in names if name]


def _list_histories(place: Storage) -> list[_Listing]:
    histories, branch = named_histories(place)
    entries, listings = list_entries(place), []
    for history in histories:
        catalog, cluster_id = open_catalog(history.storage, branch)
        periods = catalog.periods()
        forks = [describe_fork(place, history, f) for p in periods for f in p.forks]
        name = history.name or f"{cluster_id:016x}"
        notices = list(describe_notices(place.url, name, entries))
        listings.append(
            _Listing(history.name, cluster_id, catalog, periods, forks, notices)
        )
    return listings


def _print_json(histories: Sequence[dict[str, Any]], problems: str) -> None:
    """
    Print the results for `histories`.  For scripts that know only one history, the top
    level has the fields of the last, and the list `problems` of all.
    """
    every = [text for one in histories for text in one[problems]]
    json_line(histories[-1] | {problems: every, "histories": histories})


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
    listings = _list_histories(storage)
    results = [_verify_history(one, len(listings) > 1, as_json) for one in listings]
    if as_json:
        _print_json(results, "problems")
    return FAILED if any(one["problems"] for one in results) else DONE


def _verify_history(listing: _Listing, is_named: bool, as_json: bool) -> dict[str, Any]:
    """Replay one history, and return the result.  Print it too, unless `as_json`."""
    catalog, periods = listing.catalog, listing.periods
    with (
        progress_bar("verifying", sum(one.size for one in periods)) as progress,
        scratch_directory() as scratch,
    ):
        reader = ObjectReader(catalog.storage, listing.cluster_id, progress)
        engines = real_disk().engines(f"{scratch}/store")
        verdict = verify_periods(catalog, periods, reader, engines)
    problems = verdict.problems + listing.forks + listing.notices
    fields = {
        **({"history": listing.history} if is_named or as_json else {}),
        "cluster_id": f"{listing.cluster_id:016x}",
        "full_backups": sum(len(one.fulls) for one in periods),
        "segments": sum(len(one.segments) for one in periods),
        "bytes": sum(one.size for one in periods),
    }
    if not as_json:
        texts = [f"revisions {first} to {last}" for first, last in verdict.restorable]
        print_result(fields | {"restorable": texts or "nothing"}, as_json=False)
        for problem in problems:
            note(problem)
    ranges = [
        {"first_revision": first, "last_revision": last}
        for first, last in verdict.restorable
    ]
    return fields | {"restorable": ranges, "problems": problems}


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
    end_ms = made.backup_end_ms if as_json else None  # people get it in a remark
    print_result(
        {
            "data_dir": data_dir,
            "cluster_id": f"{made.cluster_id:016x}",
            **({"history": made.history} if made.history else {}),
            "restored_revision": made.restored_revision,
            **({"last_write": exact_utc(made.written_ms)} if made.written_ms else {}),
            **({"backup_end": exact_utc(end_ms)} if end_ms else {}),
            "revision": made.revision,
            "keys": made.keys,
            "digest": made.digest,
        },
        as_json,
    )
    if time_ms is not None and made.backup_end_ms is None:
        note(describe_choice(time_ms, made.restored_revision))
    if made.other_histories:
        note(describe_history(made.history, made.other_histories))
    for text in made.warnings:
        note(f"WARNING: {text}")
    if made.backup_end_ms is not None:
        # The backup may have stopped long before the cluster did.
        note(describe_end(made.backup_end_ms, made.restored_revision, time_ms))
    if len(cluster.members) > 1 and revision is None:
        same = f"--revision {made.restored_revision}"
        if time_ms is not None and time_ms < time.time() * 1000:
            same = f"--time {exact_utc(time_ms)}"
        note(
            f"restore the other members with {same}, and check that they print the same"
            " cluster id",
            by_hand=True,
        )
    note_revision_jump()
    note_restored_accounts(
        made.has_authentication, made.was_locked, cluster.without_accounts
    )
