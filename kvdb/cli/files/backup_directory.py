"""
A directory of backups, each named after the time at which it was taken.

Rules:

* a backup is verified before it gets its name, so every file with such a name can be
  restored.  One in the format of a later release is kept if its checksums are valid,
  because backups must not stop when the members are upgraded first;
* the newest backup is determined from the backups' contents, not their names, because
  clocks can be wrong or set back;
* only older backups of the same cluster are deleted: those of different clusters cannot
  be ordered;
* a possibly stale backup has a name of its own, and is neither counted nor deleted, so
  the backups of an outage cannot push out those from before it.
"""

from __future__ import annotations

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

import click

from kvdb.backup.file_directory import BACKUP_NAME, place_of
from kvdb.client.backups import EndCheck

PART: Final = "kvdb.backup.part"
"""The file name of a backup while it is being written to a backup directory."""


class Verified(NamedTuple):
    """
    A backup that has passed verification and may be kept in the backup directory.

    @ivar path: the backup's final path, named after its time, such as
        `kvdb-20261217T020000Z.backup`.  If that name is taken, the next free second is
        used.
    @ivar is_later: whether the backup has the format of a later release.
    """

    path: Path
    is_later: bool


def verify(part: Path, stale: bool = False) -> Verified:
    """
    Verify the backup file `part`, and choose its final name.  If the backup has the
    format of a later release, only its checksums can be verified.

    @param stale: whether the backup was taken without asking a majority.
    @raise click.ClickException: the backup cannot be restored.
    """
    # Imported on demand, like the offline commands.
    from kvdb.backup.file_format import BadBackup, LaterBackup
    from kvdb.offline.backups import archive
    from kvdb.store.store import StoreFormatError

    try:
        try:
            contents = archive.verify(str(part), lambda size: None)
            time_ms, is_later = contents.header.time_ms, False
        except (LaterBackup, StoreFormatError):
            time_ms, is_later = _time_if_whole(part), True
        taken = datetime.fromtimestamp(time_ms / 1000, UTC)
        while os.path.lexists(path := part.with_name(_name_of(taken, stale))):
            taken += timedelta(seconds=1)
        return Verified(path, is_later)
    except (BadBackup, OverflowError, ValueError) as error:
        raise click.ClickException(f"the backup is invalid: {error}") from None


def _time_if_whole(path: Path) -> int:
    """
    Check the checksums of a backup of any format, and return its time in milliseconds.

    @raise BadBackup: it is damaged or truncated.
    """
    from kvdb.backup.file_format import HEADER_BYTES, BadBackup, decode_header
    from kvdb.offline.backups.archive import ARCHIVE_READ_BYTES

    end = EndCheck()
    with path.open("rb") as file:
        data = file.read(HEADER_BYTES)
        header = decode_header(data, or_later=True)
        while data:
            end.feed(data)
            data = file.read(ARCHIVE_READ_BYTES)
    if not end.is_whole():
        raise BadBackup(f"{path} is damaged or truncated: its checksum does not match")
    return header.time_ms


def has_later_header(path: Path) -> bool:
    """Whether the header of a backup announces the format of a later release."""
    from kvdb.backup.file_format import (
        HEADER_BYTES,
        BadBackup,
        LaterBackup,
        decode_header,
    )

    with path.open("rb") as file:
        try:
            decode_header(file.read(HEADER_BYTES))
        except BadBackup as error:
            return isinstance(error, LaterBackup)
    return False


def _name_of(taken: datetime, stale: bool) -> str:
    ending = ".stale.backup" if stale else ".backup"
    return f"kvdb-{taken:%Y%m%dT%H%M%SZ}{ending}"


def delete_oldest(newest: Path, keep: int) -> list[Path]:
    """
    Delete all but `keep` backups of a cluster, in the directory of the newest one.

    @return: the deleted files.
    @raise click.ClickException: a backup cannot be read or deleted.
    """
    try:
        cluster, _ = place_of(newest)
        others = []
        for one in newest.parent.iterdir():
            if BACKUP_NAME.fullmatch(one.name) and one.name != newest.name:
                its_cluster, index = place_of(one)
                if its_cluster == cluster:
                    others.append((index, one))
        others.sort()
        deleted = [one for _, one in others[: max(0, len(others) + 1 - keep)]]
        for one in deleted:
            one.unlink(missing_ok=True)
    except OSError as error:
        raise click.ClickException(
            f"{newest} is saved, but {error.filename} cannot be deleted:"
            f" {error.strerror}"
        ) from None
    return deleted
