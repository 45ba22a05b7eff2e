"""`snapshot verify` and `snapshot restore`: check backups, and restore clusters."""

from __future__ import annotations

import os
from typing import Any

import click

from kvdb.cli.console import DONE, utc
from kvdb.cli.offline_command import (
    NODE_ID,
    accounts_option,
    cluster_option,
    is_json,
    json_option,
    offline_command,
    print_result,
    progress_bar,
    step_option,
    warn_owner,
    warn_unlocked,
)
from kvdb.cli.options import FILE_NAME
from kvdb.offline import archive
from kvdb.offline.directory import other_owner, real_disk
from kvdb.offline.restore import NewCluster
from kvdb.offline.restore import restore as make
from kvdb.store.backup import BackupHeader


def _file(context: click.Context, parameter: click.Parameter, name: str) -> str:
    return "/dev/stdin" if name == "-" else name


file_argument = click.argument("file", type=FILE_NAME, callback=_file)


@click.command("verify")
@file_argument
@json_option
@offline_command
def verify(file: str, as_json: bool) -> int:
    """
    Verify all checksums of a backup, and print a summary of its contents.

    With - as FILE, it is read from standard input.  The exit status is 0 if the backup
    is complete, otherwise 1.
    """
    with progress_bar(
        f"reading {os.path.basename(file)}", archive.size_of(file)
    ) as progress:
        contents = archive.verify(file, progress)
    print_result(
        {
            **_header_fields(contents.header),
            "keys": contents.keys,
            "members": [f"{one.id}={one.url}" for one in contents.members],
            "outcomes": contents.outcomes,
            "bytes": contents.size,
            "sha256": contents.sha256,
            "digest": contents.digest,
        },
        is_json(as_json),
    )
    return DONE


def _header_fields(header: BackupHeader) -> dict[str, Any]:
    return {
        "cluster_id": f"{header.cluster_id:016x}",
        "revision": header.revision,
        "index": header.applied_index,
        "term": header.applied_term,
        "taken": utc(header.time_ms),
    }


@click.command("restore")
@file_argument
@click.option(
    "--data-dir",
    type=FILE_NAME,
    required=True,
    help="A new or empty directory, or the root of an empty volume.",
)
@click.option("--id", "node", type=NODE_ID, required=True, help="Id of the member.")
@cluster_option
@click.option(
    "--cluster-token", default="", help="Distinguishes clusters from the same backup."
)
@step_option
@accounts_option
@json_option
@offline_command
def restore(
    file: str,
    data_dir: str,
    node: int,
    cluster: dict[int, str],
    cluster_token: str,
    revision_step: int,
    without_accounts: bool,
    as_json: bool,
) -> int:
    """
    Create the data directory of one member of a new cluster from a backup.

    Run it for each member, with the same file and the same options except --id and
    --data-dir; then start the members.
    """
    new = NewCluster(
        members=cluster,
        token=cluster_token,
        revision_step=revision_step,
        without_accounts=without_accounts,
    )
    owner = other_owner(data_dir)
    with progress_bar(
        f"restoring {os.path.basename(file)}", archive.size_of(file)
    ) as progress:
        made = make(real_disk(), file, data_dir, node, new, progress)
    print_result(
        {
            "data_dir": data_dir,
            "cluster_id": f"{made.cluster_id:016x}",
            "revision": made.revision,
            "keys": made.contents.keys,
            "digest": made.contents.digest,
        },
        is_json(as_json),
    )
    warn_unlocked(made.was_locked, without_accounts)
    warn_owner(data_dir, owner)
    return DONE
