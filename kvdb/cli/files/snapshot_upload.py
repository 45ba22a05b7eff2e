"""Adds a backup file to a continuous backup, for `snapshot save URL`."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import BinaryIO

from kvdb.backup.names import Full
from kvdb.backup.owner import Owner
from kvdb.backup.storage.interface import Storage, StorageError
from kvdb.backup.writer import Writer
from kvdb.offline.backups.archive import ARCHIVE_READ_BYTES, verify
from kvdb.offline.directory import Progress
from kvdb.offline.sources import Source


def upload(
    file: BinaryIO, storage: Storage, progress: Progress, stop: threading.Event
) -> Full:
    """
    Verify the backup in `file`, and store it if the place is empty or belongs to the
    backup's cluster.

    @param stop: aborts the upload when it is set.
    @raise BadBackup: the backup is damaged.
    @raise StorageError: it was not stored.
    """

    def check_stop(done: int) -> None:
        if stop.is_set():
            raise StorageError("the upload was interrupted")

    def pieces() -> Iterator[bytes]:
        file.seek(0)
        while piece := file.read(ARCHIVE_READ_BYTES):
            check_stop(file.tell())
            progress(file.tell())
            yield piece

    file.seek(0)
    contents = verify(Source("the backup", file, b"", None), check_stop)
    writer = Writer(storage)
    writer.claim(Owner.of(contents.header.cluster_id, contents.members))
    header = writer.put_full(pieces())
    return Full(header.applied_index, header.revision, header.time_ms, contents.size)
