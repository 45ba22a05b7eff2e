"""`recover`: a new cluster from the data directory of a surviving member."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import Any

import click

from kvdb.core.wal.unsynced import this_boot
from kvdb.tools.cli.runtime.console import DONE, FAILED, utc
from kvdb.tools.cli.runtime.offline_command import (
    NODE_ID,
    accounts_option,
    is_json,
    json_option,
    note,
    note_revision_jump,
    offline_command,
    optional_cluster_option,
    print_result,
    progress_bar,
    step_option,
    warn_owner,
    warn_unlocked,
)
from kvdb.tools.cli.runtime.options import FILE_NAME
from kvdb.tools.offline.directory import other_owner, real_disk
from kvdb.tools.offline.dump import range_fields
from kvdb.tools.offline.recover import Survey, opened
from kvdb.tools.offline.recover import recover as make


@click.command(
    "recover",
    epilog="Use it only if there is no newer backup, and a majority of the members"
    " is lost permanently or the only member is damaged.  It also helps if "
    "root's password is forgotten.",
)
@click.option(
    "--data-dir", type=FILE_NAME, required=True, help="The survivor's data directory."
)
@click.option(
    "--to",
    "target",
    type=FILE_NAME,
    help="The new data directory; by default, the old name with -recovered appended.",
)
@click.option("--id", "node", type=NODE_ID, help="Id of the new member.")
@optional_cluster_option()
@step_option
@accounts_option
@click.option(
    "--discard-uncommitted",
    is_flag=True,
    help="Discard entries that are not known to be committed.",
)
@click.option(
    "--skip-damaged",
    is_flag=True,
    help="Give up the keys in bad blocks of the store, and save all others.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Only show the survivor's state and the possible losses; needs no --id or"
    " --cluster.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@offline_command
def recover(
    data_dir: str,
    target: str | None,
    node: int | None,
    cluster: dict[int, str] | None,
    revision_step: int | None,
    without_accounts: bool,
    discard_uncommitted: bool,
    skip_damaged: bool,
    dry_run: bool,
    yes: bool,
    as_json: bool,
) -> int:
    """
    Create a new cluster from the data of a surviving member.

    The new cluster has one member, and the old directory is not changed.  Possible
    losses are listed first.
    """
    if dry_run:
        with opened(data_dir, this_boot(), skip_damaged=skip_damaged) as survivor:
            _tell(data_dir, survivor.survey)
            _print(_survey_result(survivor.survey), survivor.survey, as_json)
        return DONE
    if node is None or cluster is None:
        missing = "--id" if node is None else "--cluster"
        raise click.UsageError(f"Missing option '{missing}'.")
    if list(cluster) != [node]:
        raise click.UsageError(
            f"--cluster requires exactly the new member: {node}=http://HOST:PORT; add"
            " further members once it is running"
        )
    to = target or os.path.normpath(data_dir) + "-recovered"
    owner = other_owner(to)
    # Locked until the end, so that the warnings stay true for what is recovered.
    with opened(data_dir, this_boot(), skip_damaged=skip_damaged) as survivor:
        _tell(data_dir, survivor.survey)
        if not yes and not _confirmed(to):
            note("aborted, nothing was done")
            return FAILED
        with progress_bar("recovering", None) as progress:
            made = make(
                real_disk(),
                survivor,
                to,
                node,
                cluster[node],
                progress,
                revision_step=revision_step,
                without_accounts=without_accounts,
                discard_uncommitted=discard_uncommitted,
            )
    _print(
        {
            "data_dir": to,
            "cluster_id": f"{made.cluster_id:016x}",
            "revision": made.revision,
            "entries_applied": made.applied,
            "keys": made.keys,
            "digest": made.digest,
        },
        survivor.survey,
        as_json,
        made.warnings,
    )
    for text in made.warnings:
        note(f"WARNING: {text}")
    note_revision_jump()
    warn_unlocked(made.was_locked, without_accounts)
    warn_owner(to, owner)
    return DONE


def _survey_result(found: Survey) -> dict[str, Any]:
    return {
        "cluster_id": f"{found.identity.cluster_id:016x}",
        "id": found.identity.node_id,
        "role": found.role,
        "revision": found.revision,
        "last_index": found.last,
        "last_term": found.last_term,
        "is_damaged": found.is_damaged,
        "has_conflict": found.identity.has_conflict,
        "voters": list(found.voters),
    }


def _print(
    result: dict[str, Any], found: Survey, as_json: bool, more: Sequence[str] = ()
) -> None:
    """Print the result.  Only JSON has the instance ids, and repeats the losses."""
    if is_json(as_json):
        result = result | {
            "warnings": [*found.warnings(), *more],
            "lost_keys": [range_fields(one, show_keys=True) for one in found.lost_keys],
            "instances": {url: f"{one:016x}" for url, one in found.instances},
        }
    print_result(result, is_json(as_json))


def _tell(directory: str, found: Survey) -> None:
    own = found.identity
    note(
        f"{directory} belongs to member {own.node_id} of cluster {own.cluster_id:016x}"
    )
    note(
        f"its newest revision known to be committed is {found.revision}; its log ends"
        f" at index {found.last}"
    )
    if found.newest_ms is not None:
        note(f"the newest write in its log was proposed at {utc(found.newest_ms)}")
    for text in found.warnings():
        note(f"WARNING: {text}")
    for text in found.notes:
        note(text)


def _confirmed(target: str) -> bool:
    if not _is_asked():
        note("confirmation requires a terminal: use --yes to continue without one")
        return False
    return click.confirm(f"Create a new cluster of one member in {target}?", err=True)


def _is_asked() -> bool:
    """
    Whether the user can be asked to confirm, because standard input is a terminal.
    """
    return sys.stdin.isatty()
