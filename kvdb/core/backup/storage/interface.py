"""The interface of a place that holds the objects of a continuous backup."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Protocol

from kvdb.core.backup.file_format import BadBackup

MAX_WHOLE_OBJECT_BYTES: Final = 32 << 20
"""
The largest object that `Storage.get` reads into memory.  A segment has at most 8 MiB of
entries, followed by one entry of at most 16 MiB.
"""


class StorageError(Exception):
    """A backup's storage cannot be used.  The message contains no credentials."""


class BusyStorage(StorageError):
    """The storage has refused a request for the moment, and may serve it later."""


class MissingObject(StorageError):
    """The storage has no object with the requested name."""


class MissingKey(StorageError):
    """The data is encrypted, and no key at hand opens it.  It may well be intact."""


class DamagedObject(StorageError, BadBackup):
    """An object was found, but cannot be what kvdb has written."""


def check_whole_size(place: str, size: int) -> None:
    """
    Check that the object at `place`, of `size` bytes, may be read into memory.

    @raise DamagedObject: it is too large.
    """
    if size > MAX_WHOLE_OBJECT_BYTES:
        raise DamagedObject(
            f"{place} has {size} bytes, but kvdb writes no such object of more than"
            f" {MAX_WHOLE_OBJECT_BYTES >> 20} MiB"
        )


class Storage(Protocol):
    """
    Named objects, each of which appears completely or not at all.  All methods block,
    may be called from several threads, and raise `StorageError` if they fail.
    """

    @property
    def url(self) -> str:
        """The place, as it is shown to users."""

    def put(self, name: str, data: bytes) -> None:
        """Create or replace an object, durably."""

    def put_stream(self, name: str, pieces: Iterable[bytes]) -> None:
        """
        Create or replace an object of any size.  If `pieces` raises an exception, the
        object stays as it was, and the exception is passed on.
        """

    def get(self, name: str) -> bytes:
        """
        Return the content of an object, or raise `MissingObject`.

        @raise DamagedObject: it exceeds `MAX_WHOLE_OBJECT_BYTES`, and was not read.
        """

    def stream(self, name: str) -> Iterator[bytes]:
        """Yield the content of an object in pieces, or raise `MissingObject`."""

    def list(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        """
        Yield the full name and the size of each object in `folder` whose full name
        sorts after `after`, in any order.
        """

    def delete(self, names: Sequence[str]) -> None:
        """Remove objects, in any order.  Those that do not exist are ignored."""
