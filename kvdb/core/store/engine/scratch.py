"""
Temporary files on the disk of the store.

Rules: such a file is never synced; it has no name while it has data, so that a crash
frees its space; a failure ends the request that uses the file, and not the member.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from kvdb.core.store.errors import Unavailable
from kvdb.core.wal.filesystem import File, FileSystem

SCRATCH_NAME: Final = "scratch"
"""The name that a temporary file has for a moment, in the directory of the engines."""


@define(slots=True, eq=False)
class DiskScratchFile:
    """
    A `ScratchFile` in a `FileSystem`.

    @ivar _in_background: runs the closing of the file outside the reactor, because
        freeing its blocks may wait for the disk.
    """

    _file: File
    _in_background: Callable[[Callable[[], None]], object]
    _size: int = 0

    @classmethod
    def create(
        cls,
        filesystem: FileSystem,
        directory: str,
        in_background: Callable[[Callable[[], None]], object],
    ) -> DiskScratchFile:
        """Create an empty file in `directory`, as `Engines.open_scratch` describes."""
        path = f"{directory}/{SCRATCH_NAME}"
        file = None
        try:
            file = filesystem.open(path)
            filesystem.remove(path)
        except OSError as error:
            if file is not None:
                file.close()
            raise _failure(path, error.strerror) from error
        return cls(file, in_background)

    def append(self, data: bytes) -> int:
        offset = self._size
        try:
            self._file.write(offset, data)
        except OSError as error:
            raise _failure(self._file.path, error.strerror) from error
        self._size += len(data)
        return offset

    def read(self, offset: int, length: int) -> bytes:
        try:
            data = self._file.read(offset, length)
        except OSError as error:
            raise _failure(self._file.path, error.strerror) from error
        if len(data) < length:
            raise _failure(self._file.path, "its end is missing")
        return data

    def close(self) -> None:
        self._in_background(self._file.close)


def _failure(path: str, reason: str | None) -> Unavailable:
    return Unavailable(
        f"the temporary file {path} cannot be used ({reason})",
        "Try again, or ask another member.",
    )
