"""
File systems for offline tools.

`SynchronousThread` runs immediately what a member runs in a thread.
`ReadOnlyFileSystem` discards all changes: a log is read as at the start of a member,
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

from kvdb.core.wal.filesystem import DirectoryInUse, RealFileSystem, Space, read_at

_READ: Final = os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC
"""
The flags with which offline tools open files.  Without `O_NONBLOCK`, opening a FIFO
that has taken the place of a file would block.
"""

_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG)


class SynchronousThread:
    """A `SyncThread` without a thread: it runs the work in the caller's thread."""

    def run(
        self, work: Callable[[], None], *, may_wait: bool = False
    ) -> Deferred[None]:
        """Call `work` immediately."""
        return maybeDeferred(work)


def exists(path: str) -> bool:
    """
    Whether `path` exists.  Unlike `os.path.exists`, this does not hide a lack of
    permission.

    @raise OSError: the path cannot be accessed.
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

    @raise OSError: the path cannot be accessed.
    """
    return exists(path) and os.path.isdir(path)


def real_filesystem() -> RealFileSystem:
    """Return the machine's file system, with all syncs run in the caller's thread."""
    return RealFileSystem(SynchronousThread())


@define(slots=True, eq=False)
class ReadOnlyFile:
    """A `File` that reads from the disk, and discards all writes."""

    path: str
    _fd: int | None
    _size: int

    def size(self) -> int:
        return self._size

    def read(self, offset: int, length: int) -> bytes:
        return b"" if self._fd is None else read_at(self._fd, offset, length)

    def write(self, offset: int, data: bytes) -> None:
        """Discard the write, and leave the file on disk unchanged."""

    def allocate(self, length: int) -> None:
        """Raise the size that `size` reports to `length`, without changing the file."""
        self._size = max(self._size, length)

    def allocate_later(self, length: int) -> Deferred[None]:
        """Raise the reported size as `allocate` does, and return a fired Deferred."""
        self.allocate(length)
        return succeed(None)

    def truncate(self, length: int) -> None:
        """Ignore the truncation, and leave the file on disk unchanged."""

    def sync(self) -> None:
        """Do nothing, because a read-only file has no changes to sync."""

    def sync_later(self, *, may_wait: bool = False) -> Deferred[None]:
        """Return a fired Deferred, because a read-only file has no changes to sync."""
        return succeed(None)

    def close(self) -> None:
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None


@define(slots=True, eq=False)
class SharedLock:
    """
    A lock on a data directory that excludes a member, but not other offline tools.  If
    the directory has no lock file, nothing is locked.
    """

    path: str
    _fd: int | None

    @property
    def held(self) -> bool:
        """Whether the lock file is really locked, so that no member can start."""
        return self._fd is not None

    def is_replaced(self) -> bool:
        """
        Return False: only a running member checks whether its lock file was replaced.
        """
        return False

    def release(self) -> None:
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None


class ReadOnlyFileSystem:
    """A `FileSystem` that reads the real files, and silently discards all changes."""

    def space_of(self, path: str) -> Space | None:
        """
        Return None for unknown: free space does not matter when nothing is written.
        """
        return None

    def make_directory(self, path: str) -> None:
        """Ignore the request, and create no directory."""

    def list(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def exists(self, path: str) -> bool:
        return exists(path)

    def open(self, path: str) -> ReadOnlyFile:
        """Open the file at `path` for reading.  A missing file reads as empty."""
        try:
            fd = os.open(path, _READ)
        except FileNotFoundError:
            return ReadOnlyFile(path, None, 0)
        return ReadOnlyFile(path, fd, os.fstat(fd).st_size)

    def rename(self, old: str, new: str) -> None:
        """Ignore the request, and leave the file under its old name."""

    def remove(self, path: str) -> None:
        """Ignore the request, and leave the file in place."""

    def remove_tree(self, path: str) -> None:
        """Ignore the request, and leave the directory in place."""

    def sync_directory(self, path: str) -> None:
        """Do nothing, because a read-only file system has no changes to sync."""

    def sync_directory_later(self, path: str) -> Deferred[None]:
        """Return a fired Deferred, because there are no changes to sync."""
        return succeed(None)

    def lock(self, path: str) -> SharedLock:
        """Take a shared lock, which excludes a member but not other offline tools."""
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


def etcd_member_directory(path: str) -> str | None:
    """
    Find etcd's directory `member`, given that directory, its parent, or its database.
    Return None for any other path.
    """
    if not is_directory(path):
        real = os.path.realpath(path)
        return real.removesuffix("/snap/db") if real.endswith("/snap/db") else None
    members = (f"{path}/member", path)
    return next((one for one in members if exists(f"{one}/snap/db")), None)
