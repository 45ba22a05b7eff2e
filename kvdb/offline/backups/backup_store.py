"""Opens a backup file, or a point of a continuous backup, as a temporary store."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager

from kvdb.backup.file_format import BadBackup
from kvdb.backup.storage.destination import is_continuous, open_storage
from kvdb.offline.backups.archive import read_through
from kvdb.offline.backups.point_in_time import rebuilt
from kvdb.offline.backups.replay import write_all
from kvdb.offline.directory import OneEngine, Progress, real_disk
from kvdb.store.store import Store


@contextmanager
def open_backup(
    place: str,
    revision: int | None = None,
    time_ms: int | None = None,
    progress: Progress = lambda done: None,
) -> Iterator[Store]:
    """
    Yield the store that a backup has at `revision` or at `time_ms`, or else its newest.
    The store is built in the directory for temporary files, and removed afterwards.

    @param place: the path of a backup file, or the URL of a continuous backup.
    @raise BadBackup: the backup is damaged, or does not have that state.
    @raise OSError, StorageError: the backup cannot be read.
    """
    with tempfile.TemporaryDirectory(prefix="kvdb-") as scratch:
        engines = real_disk().engines(f"{scratch}/store")
        if is_continuous(place):
            storage = open_storage(place, os.environ)
            with rebuilt(storage, engines, progress, revision, time_ms) as found:
                yield found.store
            return
        if time_ms is not None:
            raise BadBackup(f"{place} has one state: a time needs a continuous backup")
        with closing(engines.open()) as engine:
            header = read_through(
                place, lambda pairs: write_all(engine, pairs), progress
            ).header
            if revision not in (None, header.revision):
                raise BadBackup(f"{place} has only the revision {header.revision}")
            engine.flush()
            yield Store.open(OneEngine(engine, engines.directory))
