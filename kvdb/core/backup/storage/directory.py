"""
Keeps the objects of a continuous backup as files in a directory.

An object is written under a temporary name, synced, and renamed.  Only the owner can
read the files, because a backup contains all secrets of the store.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from attrs import frozen

from kvdb.common.atomic_file import atomic_file, sync_directory, unique_part
from kvdb.core.backup.storage.interface import (
    MissingObject,
    StorageError,
    check_whole_size,
)

UPLOADS: Final = "uploads"
"""The subdirectory for files that are still being written."""

ABANDONED_SECONDS: Final = 3600
"""How long after its last change an unfinished file is removed as abandoned."""

_READ_BYTES: Final = 256 << 10


@frozen(slots=True)
class DirectoryStorage:
    """Implements `Storage` on the directory `url`, which the first write creates."""

    url: str

    def put(self, name: str, data: bytes) -> None:
        self.put_stream(name, [data])

    def put_stream(self, name: str, pieces: Iterable[bytes]) -> None:
        target, uploads = Path(self.url, name), Path(self.url, UPLOADS)
        # An error of `pieces` is not one of this storage, and must stay as it is.
        with ExitStack() as writing:
            with self._errors("written"):
                _make_directory(uploads)
                _make_directory(target.parent)
                _remove_abandoned(uploads)
                part = unique_part(uploads, "kvdb-", ".part")
                file = writing.enter_context(atomic_file(part, lambda: target))
            for piece in pieces:
                with self._errors("written"):
                    file.write(piece)
            with self._errors("written"):
                writing.close()

    def get(self, name: str) -> bytes:
        with self._open(name) as file:
            size = os.fstat(file.fileno()).st_size
            check_whole_size(f"{self.url}/{name}", size)
            return file.read(size)

    def stream(self, name: str) -> Iterator[bytes]:
        with self._open(name) as file:
            while piece := file.read(_READ_BYTES):
                yield piece

    @contextmanager
    def _open(self, name: str) -> Iterator[BinaryIO]:
        with self._errors("read"):
            try:
                with Path(self.url, name).open("rb") as file:
                    yield file
            except FileNotFoundError:
                raise MissingObject(f"{self.url}/{name} is missing") from None

    def list(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        with (
            self._errors("read"),
            suppress(FileNotFoundError),
            os.scandir(Path(self.url, folder)) as files,
        ):
            start = after.removeprefix(f"{folder}/")
            # Sorted, so that a caller who wants only the first ones can stop early.
            for name in sorted(file.name for file in files if file.name > start):
                with suppress(FileNotFoundError):  # it was pruned meanwhile
                    size = os.stat(f"{self.url}/{folder}/{name}").st_size
                    yield f"{folder}/{name}", size

    def delete(self, names: Sequence[str]) -> None:
        with self._errors("written"):
            for name in names:
                Path(self.url, name).unlink(missing_ok=True)

    @contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            why = (error.strerror or str(error)).lower()
            raise StorageError(f"{self.url} cannot be {action}: {why}") from error


def _make_directory(path: Path) -> None:
    """Create a directory and its missing parents, durably."""
    if not path.is_dir():
        _make_directory(path.parent)
        path.mkdir(0o700, exist_ok=True)
        sync_directory(path.parent)


def _remove_abandoned(uploads: Path) -> None:
    """Remove the unfinished files that killed processes have left."""
    for path in uploads.glob("kvdb-*.part"):
        with suppress(FileNotFoundError):
            if path.stat().st_mtime < time.time() - ABANDONED_SECONDS:
                path.unlink()
