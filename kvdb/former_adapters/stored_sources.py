"""The readers of backups and of etcd's files that `kvdb.offline.sources` replaced."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any, BinaryIO, Final

from attrs import define

from kvdb.backup.storage.destination import open_storage
from kvdb.cli.files.snapshot_continuous import restore_continuous, verify_continuous
from kvdb.offline.backups.backup_store import temporary_store
from kvdb.offline.directory import Progress
from kvdb.offline.sources import open_source
from kvdb.store.store import Store
from kvdb.transfer.backup_source import backup_source
from kvdb.transfer.key_source import SourcePage, in_pages

SECTOR_BYTES: Final = 512


@define(slots=True, eq=False)
class EtcdFile:
    """An open snapshot or database of etcd, which need not have a checksum."""

    name: str
    file: BinaryIO

    async def pages(self, prefix: bytes) -> AsyncIterator[SourcePage]:
        """Yield the keys that begin with `prefix`, in byte order."""
        with tempfile.NamedTemporaryFile() as copy:
            self.file.seek(0)
            shutil.copyfileobj(self.file, copy)
            copy.flush()
            with backup_source(
                copy.name, name=self.name, skip_hash_check=True, of_etcd=True
            ) as source:
                left = sum(1 for _ in source.keys(prefix))
                for entries in in_pages(source.keys(prefix)):
                    yield SourcePage(source.revision, left, entries)
                    left -= len(entries)


@contextmanager
def open_backup(
    place: str,
    revision: int | None = None,
    time_ms: int | None = None,
    progress: Progress = lambda done: None,
) -> Iterator[Store]:
    """Yield the store of `temporary_store` for the backup at a path or URL."""
    with (
        open_source(place) as source,
        temporary_store(source, revision, time_ms, progress) as (store, _),
    ):
        yield store


def verify_url(url: str, as_json: bool) -> int:
    """Call `verify_continuous` for the backup at `url`."""
    return verify_continuous(open_storage(url, os.environ), as_json)


def restore_url(url: str, *args: Any, **more: Any) -> None:
    """Call `restore_continuous` for the backup at `url`."""
    restore_continuous(open_storage(url, os.environ), *args, **more)
