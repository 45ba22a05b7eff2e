"""
Keeps the backups of `nightly-backup = true` from filling the disk of a member on this
machine.

The nightly backup runs on all machines at once, with files of the same size, so without
this check it would stop the writes of the whole cluster in one night.

Rules:

* a backup that does not fit fails, and no earlier one is deleted to make it fit;
* only a machine whose timer `apply` has enabled is checked.  Elsewhere the operator
  has chosen when and where to save, and the check could refuse a backup that fits.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import click

from kvdb.client.client import Client
from kvdb.client.profile import system_directory
from kvdb.common.saved_text import meant_path
from kvdb.core.wal.aside import PARTS
from kvdb.tools.cli.runtime.console import size_text
from kvdb.tools.cli.runtime.local_members import find_members
from kvdb.tools.deploy.apply.agent import TIMER_FILE
from kvdb.tools.deploy.templates import STATE_DIRECTORY

MARGIN_BYTES: Final = 256 << 20
"""
The free space that `snapshot save --keep` leaves on a member's disk besides the size of
the store.  It is the default of `--low-space`, so a backup does not raise that alarm.
"""


async def space_check(client: Client, directory: str) -> Callable[[], None] | None:
    """
    Return a function to call while a backup is written to `directory`.  It raises
    `click.ClickException` once the backup takes space that a member needs.  Return None
    if `apply` has not enabled the nightly backup here, or no member uses that disk.

    @raise ClientError: no member has told the size of its store.
    """
    configuration = system_directory(os.environ.get)
    if not os.path.exists(os.path.join(configuration, TIMER_FILE)):
        return None
    data_dir = _data_on_disk_of(directory)
    if data_dir is None:
        return None
    status = await client.status()
    # A member needs up to the size of its store again for a compaction or a snapshot.
    # The member that has answered may be new, and still empty.
    sizes = [status.store_bytes, *(one.store_bytes or 0 for one in status.members)]
    needed = MARGIN_BYTES + max(sizes)

    def check() -> None:
        if shutil.disk_usage(directory).free < needed:
            raise click.ClickException(
                f"the backup is not saved, because the member in {data_dir} needs"
                f" {size_text(needed)} of free space on the same disk: move backups out"
                f" of {directory}, or mount another disk there"
            )

    return check


def _data_on_disk_of(directory: str) -> str | None:
    """
    Return the data directory of a member that is configured on this machine, and has
    its log or its store on the file system of `directory`.
    """
    for member in find_members(system_directory(os.environ.get)).members:
        named = meant_path(str(member.options.get("data-dir", "")))
        data_dir = os.path.join(STATE_DIRECTORY, named)  # where its service runs
        for part in PARTS:
            with suppress(OSError):
                if os.stat(f"{data_dir}/{part}").st_dev == os.stat(directory).st_dev:
                    return data_dir
    return None
