"""Reads the keys in a backup or in etcd's files, for `import` and for `--from`."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, contextmanager

from attrs import frozen

from kvdb.client.errors import Refused
from kvdb.common.key_range import with_prefix
from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.storage.interface import StorageError
from kvdb.core.backup.storage.patience import Patience
from kvdb.core.store.codecs.record_codec import decode_record
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.ranges.range_part import parts_of
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import StoreFormatError
from kvdb.core.wal.filesystem import DirectoryInUse, DiskFull
from kvdb.tools.offline.backups.backup_store import temporary_store
from kvdb.tools.offline.directory import Progress, UnusableDirectory
from kvdb.tools.offline.sources import Source, open_source
from kvdb.tools.transfer.key_source import SourceKey, SourcePage, in_pages


@frozen(slots=True)
class BackupSource:
    """
    The keys of a source that `backup_source` has verified and opened.

    @ivar notes: what the user must be told about the source.
    @ivar _file: identifies the file that was read; None for a continuous backup.
    @ivar ends_early: whether a continuous backup ends before the requested time.  The
        keys are then those of its last state.
    """

    _store: Store
    notes: Sequence[str] = ()
    _file: os.stat_result | None = None
    ends_early: bool = False

    @property
    def revision(self) -> int:
        """The revision as of which the keys are read."""
        return self._store.revision

    @property
    def cluster_id(self) -> int:
        """The id of the cluster that the keys come from."""
        return self._store.cluster_id

    def is_read_from(self, path: str) -> bool:
        """Whether `path` names the file that was read."""
        if self._file is None or not os.path.exists(path):
            return False
        return os.path.samestat(self._file, os.stat(path))

    def keys(self, prefix: bytes) -> Iterator[SourceKey]:
        """Yield the keys that begin with `prefix`, in byte order."""
        return (entry for entry, _ in self.keys_with_leases(prefix))

    def keys_with_leases(self, prefix: bytes) -> Iterator[tuple[SourceKey, int]]:
        """Like `keys`, but with the id of each key's lease; 0 for none."""
        for part in parts_of(self._store.read, with_prefix(prefix), 0, 1 << 20):
            for key, raw in part.found():
                record = decode_record(raw)
                yield SourceKey(key, record.value, record.lease != 0), record.lease

    async def pages(self, prefix: bytes) -> AsyncIterator[SourcePage]:
        """Yield the keys that begin with `prefix` in pages, without their number."""
        for entries in in_pages(self.keys(prefix)):
            yield SourcePage(self.revision, 0, entries)


@contextmanager
def backup_source(
    location: str,
    revision: int | None = None,
    name: str | None = None,
    *,
    skip_hash_check: bool = False,
    of_etcd: bool | None = None,
    progress: Progress = lambda done: None,
    time_ms: int | None = None,
    own: str = "",
    patience: Patience | None = None,
) -> Iterator[BackupSource]:
    """
    Open any source of `kvdb.tools.offline.sources`, at `revision`, at `time_ms`, or
    else at its newest state.

    @param name: what messages call the source, if not by its `location`.
    @param skip_hash_check: accept a database of etcd with neither checksum nor log.
    @param of_etcd: whether the source must come from etcd or from kvdb; None for any.
    @param progress: called with the number of bytes that have been read.
    @param own: the history to prefer; see `kvdb.core.backup.histories.choose_history`.
    @param patience: with this, reads wait for a busy storage.
    @raise Refused: the source cannot be read, is damaged or incomplete, or lacks that
        state.
    """
    ends: list[int] = []
    with ExitStack() as cleanup:
        try:
            source = cleanup.enter_context(open_source(location, name, patience))
            if of_etcd not in (None, isinstance(source, Source) and source.is_of_etcd):
                wanted = "a file of etcd" if of_etcd else "a backup of kvdb"
                raise Refused(f"{name or location}: it is not {wanted}")
            store, notes = cleanup.enter_context(
                temporary_store(
                    source,
                    revision,
                    time_ms,
                    progress,
                    skip_hash_check=skip_hash_check,
                    own=own,
                    on_early_end=ends.append,
                )
            )
        except (
            BadBackup,
            DirectoryInUse,
            DiskFull,
            EngineError,
            StorageError,
            StoreFormatError,
            UnusableDirectory,
        ) as error:
            raise Refused(str(error)) from error
        except OSError as error:
            what = error.filename or location
            raise Refused(f"{what}: {error.strerror or error}") from error
        file = os.fstat(source.file.fileno()) if isinstance(source, Source) else None
        yield BackupSource(store, notes, file, bool(ends))
