"""Copies a backup, or the data of etcd, into a temporary store that can be read."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager

from kvdb.common.recorded_times import describe_choice
from kvdb.common.scratch_directory import scratch_directory
from kvdb.core.backup.file_format import BadBackup
from kvdb.core.store.store import Store
from kvdb.tools.offline.backups.archive import read_through
from kvdb.tools.offline.backups.point_in_time import (
    Rebuilt,
    describe_end,
    describe_history,
    rebuilt,
)
from kvdb.tools.offline.backups.replay import write_all
from kvdb.tools.offline.directory import OneEngine, Progress, real_disk
from kvdb.tools.offline.etcd.restore import data_warnings, etcd_store
from kvdb.tools.offline.sources import ContinuousSource, Source


@contextmanager
def temporary_store(
    source: Source | ContinuousSource,
    revision: int | None = None,
    time_ms: int | None = None,
    progress: Progress = lambda done: None,
    *,
    skip_hash_check: bool = False,
    own: str = "",
    on_early_end: Callable[[int], None] = lambda end_ms: None,
) -> Iterator[tuple[Store, Sequence[str]]]:
    """
    Yield the store that `source` has at `revision` or at `time_ms`, or else its newest,
    and the notes for the user.  The store is built in the directory for temporary
    files, with the checks of a restore, and removed afterwards.

    @param skip_hash_check: accept a database of etcd with neither checksum nor log.
    @param own: the history to prefer; see `kvdb.core.backup.histories.choose_history`.
    @param on_early_end: called with the time at which a continuous backup ends, if that
        is before `time_ms`.  The store then has the backup's last state.
    @raise BadBackup: the source is damaged or incomplete, or does not have that state.
    @raise OSError, StorageError: the source cannot be read.
    """
    disk = real_disk()
    if isinstance(source, Source) and time_ms is not None:
        raise BadBackup(
            f"{source.name} has one state: a time needs a continuous backup"
        )
    if isinstance(source, Source) and source.is_of_etcd:
        with etcd_store(disk, source, progress, skip_hash_check) as (store, contents):
            if revision not in (None, store.revision):
                raise BadBackup(
                    f"{source.name} can be read only at its revision {store.revision}"
                )
            yield store, list(data_warnings(contents, source.member is not None))
        return
    with scratch_directory() as scratch:
        engines = disk.engines(f"{scratch}/store")
        if isinstance(source, ContinuousSource):
            with rebuilt(
                source.storage, engines, progress, revision, time_ms, own=own
            ) as found:
                if time_ms is not None and found.backup_end_ms is not None:
                    on_early_end(found.backup_end_ms)
                yield found.store, list(_notes(found, time_ms))
            return
        with closing(engines.open()) as engine:
            header = read_through(
                source, lambda pairs: write_all(engine, pairs), progress
            ).header
            if revision not in (None, header.revision):
                raise BadBackup(
                    f"{source.name} has only the revision {header.revision}"
                )
            engine.flush()
            yield Store.open(OneEngine(engine, engines.directory)), source.notes


def _notes(found: Rebuilt, time_ms: int | None) -> Iterator[str]:
    """Yield what the user must be told about a state from a continuous backup."""
    yield from (f"WARNING: {text}" for text in found.warnings)
    if found.other_histories:
        yield describe_history(found.history, found.other_histories)
    revision = found.store.revision
    if found.backup_end_ms is not None:
        yield describe_end(found.backup_end_ms, revision, time_ms)
    elif time_ms is not None:
        yield describe_choice(time_ms, revision, found.store.time_of(revision))
