"""
The file-system interface of the log.

All disk access of the log goes through a `FileSystem`, so that a simulated one can
lose, tear and refuse writes like a real disk.

Rules:

* a write is durable only after a sync of its file, and a name only after a sync of its
  directory;
* operations that wait for the disk have a variant that runs outside the reactor thread:
  `sync_later`, `allocate_later`, `sync_directory_later`.  The blocking variants are for
  opening the log, and for what happens once in a member's life; all other calls go no
  further than the page cache;
* the reactor thread waits for a sync only where the caller permits it, while the disk
  is fast, and for at most `QUICK_SECONDS` (see `kvdb.core.wal.sync_thread`);
* a lack of space is always `DiskFull`; a failed sync is `SyncFailed`, and must not be
  retried: the kernel may have dropped the data that it could not write, and reports
  that only once;
* while a log or a store is open, a path in it means the directory that was opened,
  whatever has that directory's path by now (see `kvdb.core.wal.pin`).
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, Protocol

from attrs import define, field, frozen
from twisted.internet.defer import Deferred

from kvdb.common import portable
from kvdb.core.wal.pin import Pin, with_real_path
from kvdb.core.wal.sync_thread import (
    SyncThread,
)


class DiskFull(Exception):
    """The disk has no free space for a write.  No part of that write is valid."""


class SyncFailed(Exception):
    """Written data could not be made durable."""


class CannotLock(OSError):
    """The file system does not support locks, like some network file systems."""


class CannotRead(OSError):
    """The operating system has failed a read.  The file's contents may be intact."""

    def __str__(self) -> str:
        return (
            f"the disk could not read {self.filename} ({self.strerror}).  Start again:"
            " the error may have passed.  If it persists, check the disk"
        )


class DirectoryInUse(Exception):
    """Another process holds the lock of a directory."""


class File(Protocol):
    """An open file of a `FileSystem`, read and written at explicit offsets."""

    path: str

    def size(self) -> int:
        """Return the length of the file in bytes."""

    def read(self, offset: int, length: int) -> bytes:
        """Read up to `length` bytes at `offset`; fewer at the end of the file."""

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`."""

    def allocate(self, length: int) -> None:
        """Reserve space, and extend the file to `length` bytes with zeros."""

    def allocate_later(self, length: int) -> Deferred[None]:
        """
        Run `allocate` outside the reactor thread; the Deferred fires when it is done.
        """

    def truncate(self, length: int) -> None:
        """Truncate the file to `length` bytes."""

    def sync(self) -> None:
        """Make the file's data durable before returning."""

    def sync_later(self, *, may_wait: bool = False) -> Deferred[None]:
        """
        Make all data written so far durable, outside the reactor thread.  The Deferred
        fires when the data is durable.

        @param may_wait: whether the reactor thread may wait briefly for the sync, so
            that on a fast disk the Deferred has already fired on return.
        """

    def close(self) -> None:
        """Close the file; operations in progress are still completed."""


class Lock(Protocol):
    """An exclusive lock on a file, held by this process."""

    def is_replaced(self) -> bool:
        """Whether the locked file's path, or its directory's, now leads elsewhere."""

    def release(self) -> None:
        """Release the lock."""


@frozen(slots=True)
class Space:
    """
    The free space and the size of a disk, in bytes.

    @ivar free: the bytes that this process's user may still use.
    @ivar total: the size of the disk.
    """

    free: int
    total: int


class FileSystem(Protocol):
    """The operations on files and directories that the log needs, real or simulated."""

    def space_of(self, path: str) -> Space | None:
        """
        Return the free space and size of the disk that holds `path`; None if unknown.
        """

    def make_directory(self, path: str) -> None:
        """Create a directory and its parents, unless they exist."""

    def list(self, path: str) -> list[str]:
        """Return the sorted names of the entries in the directory `path`."""

    def exists(self, path: str) -> bool:
        """Whether there is a file or directory at `path`."""

    def open(self, path: str) -> File:
        """Open a file for reading and writing; create it if it is missing."""

    def rename(self, old: str, new: str) -> None:
        """Rename a file, replacing any at `new`."""

    def remove(self, path: str) -> None:
        """Remove a file."""

    def remove_tree(self, path: str) -> None:
        """Remove a directory with all that it contains."""

    def sync_directory(self, path: str) -> None:
        """Make the names in a directory durable before returning."""

    def sync_directory_later(self, path: str) -> Deferred[None]:
        """
        Sync a directory outside the reactor thread.  The Deferred fires when the
        directory's current file names are durable.
        """

    def lock(self, path: str) -> Lock:
        """
        Lock the file at `path` until the lock is released or the process ends.  For
        that time, paths in the file's directory mean the directory that has the lock.

        @raise DirectoryInUse: another process holds the lock.
        """


def replace_file(filesystem: FileSystem, path: str, data: bytes) -> None:
    """
    Replace the content of a short file atomically and durably.  A crash may leave a
    temporary file behind, named `path` with the suffix `.new`.
    """
    file = filesystem.open(f"{path}.new")
    try:
        file.truncate(0)
        file.write(0, data)
        file.sync()
    finally:
        file.close()
    filesystem.rename(f"{path}.new", path)
    filesystem.sync_directory(str(Path(path).parent))


def _disk_full(path: str, error: OSError) -> DiskFull:
    return DiskFull(f"no space on the disk for {path} ({error.strerror})")


_NO_SPACE = (errno.ENOSPC, errno.EDQUOT)

ZEROS_AHEAD_BYTES: Final = 128 << 10
"""
How many zeros follow a short write into space that was allocated but never written.

File systems such as ext4 and XFS record which allocated blocks hold data.  The first
write to a block changes that record, so its sync must also write metadata, which takes
up to three times as long.  With the zeros, one sync does so for many later writes.
"""

SHORT_WRITE_BYTES: Final = 16 << 10
"""
The longest write that is followed by `ZEROS_AHEAD_BYTES`.  For longer writes, writing
every block twice would cost more than the metadata does.
"""


def read_at(fd: int, offset: int, length: int) -> bytes:
    """Read up to `length` bytes of an open file; fewer at its end."""
    parts = []
    while length > 0:
        part = os.pread(fd, length, offset)
        if not part:
            break
        parts.append(part)
        offset += len(part)
        length -= len(part)
    return b"".join(parts)


@define(slots=True, eq=False)
class RealFile:
    """
    A `File` backed by a file descriptor of the operating system.

    @ivar _unwritten_start, _unwritten_end: the part of the file that `allocate` has
        added, and that no write has reached yet.
    """

    path: str
    _fd: int
    thread: SyncThread
    _in_flight: int = 0
    _closing: bool = False
    _unwritten_start: int = 0
    _unwritten_end: int = 0

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def read(self, offset: int, length: int) -> bytes:
        try:
            return read_at(self._fd, offset, length)
        except OSError as error:
            raise CannotRead(error.errno, error.strerror, self.path) from error

    def write(self, offset: int, data: bytes) -> None:
        end = offset + len(data)
        if end > self._unwritten_start:
            if len(data) <= SHORT_WRITE_BYTES and end < self._unwritten_end:
                data += bytes(min(ZEROS_AHEAD_BYTES, self._unwritten_end - end))
            self._unwritten_start = offset + len(data)
        try:
            written = os.pwrite(self._fd, data, offset)
            while written < len(data):
                written += os.pwrite(self._fd, data[written:], offset + written)
        except OSError as error:
            if error.errno in _NO_SPACE:
                raise _disk_full(self.path, error) from error
            raise

    def allocate(self, length: int) -> None:
        before = self.size()
        try:
            portable.allocate(self._fd, length)
        except OSError as error:
            if error.errno in _NO_SPACE:
                raise _disk_full(self.path, error) from error
            raise
        self._unwritten_start, self._unwritten_end = before, length

    def allocate_later(self, length: int) -> Deferred[None]:
        return self._run_in_thread(lambda: self.allocate(length))

    def truncate(self, length: int) -> None:
        os.ftruncate(self._fd, length)
        self._unwritten_end = 0

    def sync(self) -> None:
        try:
            portable.sync_data(self._fd)
        except OSError as error:
            raise SyncFailed(
                f"the disk could not sync {self.path} ({error.strerror}): the last"
                " writes may be lost.  Check the disk"
            ) from error

    def sync_later(self, *, may_wait: bool = False) -> Deferred[None]:
        return self._run_in_thread(self.sync, may_wait=may_wait)

    def _run_in_thread(
        self, work: Callable[[], None], *, may_wait: bool = False
    ) -> Deferred[None]:
        self._in_flight += 1
        return self.thread.run(work, may_wait=may_wait).addBoth(self._finish_operation)

    def _finish_operation(self, result: Any) -> Any:
        self._in_flight -= 1
        if self._closing and not self._in_flight:
            os.close(self._fd)
        return result

    def close(self) -> None:
        if self._in_flight:
            # The sync thread still uses the descriptor. Closing it now could let the
            # thread work on another file that gets the same number.
            self._closing = True
        else:
            os.close(self._fd)


@define(slots=True, eq=False)
class _RealLock:
    _fd: int
    _path: str

    def is_replaced(self) -> bool:
        try:
            return not os.path.samestat(os.fstat(self._fd), os.stat(self._path))
        except FileNotFoundError:
            return False

    def release(self) -> None:
        os.close(self._fd)


@define(slots=True, eq=False)
class _PinningLock:
    """A `Lock` that keeps the directory of its file pinned until it is released."""

    _filesystem: RealFileSystem
    _pin: Pin | None
    _lock: Lock

    def is_replaced(self) -> bool:
        if self._pin is None:
            return False
        try:
            return self._pin.is_moved() or self._lock.is_replaced()
        except PermissionError:
            return False  # the same directory, to which the pin still gives access

    def release(self) -> None:
        pin, self._pin = self._pin, None
        if pin is not None:
            self._filesystem.unpin(pin)
            self._lock.release()


@define(slots=True, eq=False)
class RealFileSystem:
    """
    The `FileSystem` of the operating system.

    @ivar thread: runs the operations whose names end in `later`.
    """

    thread: SyncThread
    # Replaced as a whole, because other threads read it.
    _pins: tuple[Pin, ...] = field(default=(), init=False)

    def pin(self, directory: str) -> Pin:
        """
        Until `unpin`, let `directory` and all paths below it mean the directory that
        has this path now.
        """
        pin = Pin.open(directory)
        self._pins = (pin, *self._pins)
        return pin

    def unpin(self, pin: Pin) -> None:
        """Let the paths that `pin` covers mean again whatever they lead to."""
        self._pins = tuple(one for one in self._pins if one is not pin)

    def pin_of(self, path: str) -> Pin | None:
        """Return the newest pin that covers `path`, if any does."""
        for pin in self._pins:
            if pin.covers(path):
                return pin
        return None

    @contextmanager
    def _route(self, path: str) -> Iterator[str]:
        """Provide the route for `path`, and put `path` back into any `OSError`."""
        pin = self.pin_of(path)
        if pin is None:
            yield path
            return
        route = pin.route(path)
        try:
            yield route
        except OSError as error:
            for attribute in ("filename", "filename2"):
                name = getattr(error, attribute)
                if name is not None and f"{name}/".startswith(f"{route}/"):
                    setattr(error, attribute, with_real_path(str(name), pin.path))
            raise
        finally:
            del pin  # or a traceback would keep the descriptor open

    def space_of(self, path: str) -> Space | None:
        pin = self.pin_of(path)
        try:
            found = os.statvfs(path if pin is None else pin.route(path))
        except OSError:
            return None
        return Space(found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize)

    def make_directory(self, path: str) -> None:
        with self._route(path) as route:
            if Path(route).is_dir():
                return
            above = str(Path(path).parent)
            self.make_directory(above)
            Path(route).mkdir(mode=0o700, exist_ok=True)
        self.sync_directory(above)

    def list(self, path: str) -> list[str]:
        with self._route(path) as route:
            return sorted(os.listdir(route))

    def exists(self, path: str) -> bool:
        # Each tick asks for files that exist, for which `_route` is too slow.
        pin = self.pin_of(path)
        try:
            if pin is not None and os.access(pin.route(path), os.F_OK):
                return True
            del pin  # or a traceback would keep the descriptor open
            with self._route(path) as route:
                return Path(route).exists()
        except FileNotFoundError:  # its directory is unreachable
            return False

    def open(self, path: str) -> RealFile:
        try:
            with self._route(path) as route:
                fd = os.open(route, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            if error.errno in _NO_SPACE:
                raise _disk_full(path, error) from error
            raise
        return RealFile(path, fd, self.thread)

    def rename(self, old: str, new: str) -> None:
        try:
            with self._route(old) as source, self._route(new) as target:
                os.replace(source, target)
        except OSError as error:
            if error.errno in _NO_SPACE:
                raise _disk_full(new, error) from error
            raise

    def remove(self, path: str) -> None:
        with self._route(path) as route:
            os.unlink(route)

    def remove_tree(self, path: str) -> None:
        with self._route(path) as route:
            shutil.rmtree(route)

    def sync_directory(self, path: str) -> None:
        with self._route(path) as route:
            fd = os.open(route, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            portable.sync_file(fd)
        except OSError as error:
            raise SyncFailed(
                f"the disk could not sync the directory {path} ({error.strerror}): the"
                " last writes may be lost.  Check the disk"
            ) from error
        finally:
            os.close(fd)

    def sync_directory_later(self, path: str) -> Deferred[None]:
        return self.thread.run(lambda: self.sync_directory(path))

    def lock(self, path: str) -> Lock:
        pin = self.pin(str(Path(path).parent))
        try:
            return _PinningLock(self, pin, hold_lock(path))
        except BaseException:
            self.unpin(pin)
            del pin  # or the traceback would keep the descriptor open
            raise


def is_pinned(filesystem: FileSystem, directory: str) -> bool:
    """Whether `directory` belongs to a log or a store that is open on a real disk."""
    return isinstance(filesystem, RealFileSystem) and bool(filesystem.pin_of(directory))


def hold_lock(path: str) -> Lock:
    """
    Take an exclusive lock on the file at `path`, creating the file if necessary.

    @raise DirectoryInUse: another process holds the lock.
    @raise CannotLock: the file system does not support locks.
    """
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(fd)
        raise DirectoryInUse(
            f"the data directory {Path(path).parent} is in use by another process"
        ) from None
    except OSError as error:
        os.close(fd)
        why = f"{error.strerror}: requires a file system with locks, as on a local disk"
        raise CannotLock(error.errno, why, path) from None
    return _RealLock(fd, path)
