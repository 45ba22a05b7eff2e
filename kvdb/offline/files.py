"""
File systems for offline tools.

`SynchronousThread` runs immediately what a node runs in a thread.  `ReadOnlyFileSystem`
discards all changes: a log that is opened with it is read as at the start of a node,
including a torn end, but stays unchanged.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Callable
from typing import Final

from attrs import define
from twisted.internet.defer import Deferred, maybeDeferred, succeed

from kvdb.wal.filesystem import DirectoryInUse, RealFileSystem, Space, read_at

_READ: Final = os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC
"""O_NONBLOCK: opening a FIFO in the place of a file would block."""

_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG)


class SynchronousThread:
    """Implements `SyncThread`."""

    def run(
        self, work: Callable[[], None], *, may_wait: bool = False
    ) -> Deferred[None]:
        """Call `work` immediately."""
        return maybeDeferred(work)


def exists(path: str) -> bool:
    """
    Whether a path exists.

    @raise OSError: it cannot be accessed.
    """
    try:
        os.stat(path)
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
        return False
    except ValueError:
        return False  # a null byte in the path
    return True


def is_directory(path: str) -> bool:
    """
    Whether a path is a directory.

    @raise OSError: it cannot be accessed.
    """
    return exists(path) and os.path.isdir(path)


def real_filesystem() -> RealFileSystem:
    """The file system of the machine, without a reactor."""
    return RealFileSystem(SynchronousThread())


@define(slots=True, eq=False)
class ReadOnlyFile:
    """
    Implements `File`: writes are discarded.
    """

    path: str
    _fd: int | None
    _size: int

    def size(self) -> int:
        return self._size

    def read(self, offset: int, length: int) -> bytes:
        return b"" if self._fd is None else read_at(self._fd, offset, length)

    def write(self, offset: int, data: bytes) -> None:
        """Discarded."""

    def allocate(self, length: int) -> None:
        """Only changes the reported size."""
        self._size = max(self._size, length)

    def allocate_later(self, length: int) -> Deferred[None]:
        """Likewise."""
        self.allocate(length)
        return succeed(None)

    def truncate(self, length: int) -> None:
        """Discarded."""

    def sync(self) -> None:
        """There is nothing to sync."""

    def sync_later(self, *, may_wait: bool = False) -> Deferred[None]:
        """Likewise."""
        return succeed(None)

    def close(self) -> None:
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None


@define(slots=True, eq=False)
class SharedLock:
    """
    A lock that tools can share.  Without a lock file, it locks nothing.
    """

    path: str
    _fd: int | None

    @property
    def held(self) -> bool:
        """Whether it prevents a node from starting."""
        return self._fd is not None

    def is_replaced(self) -> bool:
        """Never: only a running member asks."""
        return False

    def release(self) -> None:
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None


class ReadOnlyFileSystem:
    """Implements `FileSystem`."""

    def space_of(self, path: str) -> Space | None:
        """Unknown, and not needed without writes."""
        return None

    def make_directory(self, path: str) -> None:
        """Discarded."""

    def list(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def exists(self, path: str) -> bool:
        return exists(path)

    def open(self, path: str) -> ReadOnlyFile:
        """A file that does not exist is empty."""
        try:
            fd = os.open(path, _READ)
        except FileNotFoundError:
            return ReadOnlyFile(path, None, 0)
        return ReadOnlyFile(path, fd, os.fstat(fd).st_size)

    def rename(self, old: str, new: str) -> None:
        """Discarded."""

    def remove(self, path: str) -> None:
        """Discarded."""

    def sync_directory(self, path: str) -> None:
        """There is nothing to sync."""

    def sync_directory_later(self, path: str) -> Deferred[None]:
        """Likewise."""
        return succeed(None)

    def lock(self, path: str) -> SharedLock:
        """Take a shared lock, which excludes a node but not other tools."""
        try:
            fd = os.open(path, _READ)
        except FileNotFoundError:
            return SharedLock(path, None)
        try:
            fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(fd)
            raise DirectoryInUse(
                f"{os.path.dirname(os.path.dirname(path))} is in use: stop the node"
                " first"
            ) from None
        except OSError as error:
            os.close(fd)
            why = "its file system has no locks: copy the directory to a local disk"
            raise OSError(error.errno, why, path) from None
        return SharedLock(path, fd)
