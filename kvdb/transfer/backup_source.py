"""Reads the keys in a backup of kvdb, for `export --from` and `import`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager

from attrs import frozen

from kvdb.backup.file_format import BadBackup
from kvdb.backup.storage.interface import StorageError
from kvdb.client.errors import Refused
from kvdb.common.key_range import with_prefix
from kvdb.offline.backups.backup_store import open_backup
from kvdb.store.codecs.record_codec import decode_record
from kvdb.store.ranges.range_part import parts_of
from kvdb.store.store import Store, StoreFormatError
from kvdb.transfer.key_source import SourceKey, SourcePage, in_pages


@frozen(slots=True)
class BackupSource:
    """The keys of a backup that `backup_source` has verified and opened."""

    _store: Store

    @property
    def revision(self) -> int:
        """The revision as of which the keys are read."""
        return self._store.revision

    def keys(self, prefix: bytes) -> Iterator[SourceKey]:
        """Yield the keys that begin with `prefix`, in byte order."""
        for part in parts_of(self._store.read, with_prefix(prefix), 0, 1 << 20):
            for key, raw in part.found():
                record = decode_record(raw)
                yield SourceKey(key, record.value, record.lease != 0)

    async def pages(self, prefix: bytes) -> AsyncIterator[SourcePage]:
        """Yield the keys that begin with `prefix` in pages, without their number."""
        for entries in in_pages(self.keys(prefix)):
            yield SourcePage(self.revision, 0, entries)


@contextmanager
def backup_source(
    location: str, revision: int | None = None, name: str | None = None
) -> Iterator[BackupSource]:
    """
    Open a backup file or a continuous backup, at `revision` or at its newest state.

    @param name: what messages call the backup, if not by its `location`.
    @raise Refused: the backup cannot be read, is damaged, or lacks that revision.
    """
    with ExitStack() as cleanup:
        try:
            store = cleanup.enter_context(open_backup(location, revision=revision))
        except (BadBackup, StorageError, StoreFormatError) as error:
            raise Refused(str(error).replace(location, name or location)) from error
        except OSError as error:
            what = error.filename or location
            raise Refused(f"{what}: {error.strerror or error}") from error
        yield BackupSource(store)
