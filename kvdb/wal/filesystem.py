"""
The file-system interface of the log.

All disk access of the log goes through a `FileSystem`, so that a simulated one can
lose, tear and refuse writes like a real disk.

Rules:

* a write is durable only after a sync of its file, and a name only after a sync of its
  directory;
* operations that wait for the disk have a variant that runs outside the reactor thread:
  `sync_later`, `allocate_later`, `sync_directory_later`.  The blocking variants are for
  opening the log, and for what happens once in a node's life; all other calls go no
  further than the page cache;
* the reactor thread waits for a sync only where the caller permits it, while the disk
  is quick, and for `QUICK_SECONDS`: a disk that hangs does not hold it;
* a lack of space is always `DiskFull`; a failed sync is `SyncFailed`, and must not be
  retried: the kernel may have dropped the data that it could not write, and reports
  that only once.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from threading import Lock as ThreadLock
from threading import Thread
from typing import Any, Final, Protocol

from attrs import define, field, frozen
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure


class DiskFull(Exception):
    """There is no space for a write; no part of it is valid."""


class SyncFailed(Exception):
    """Written data could not be made durable."""


class CannotLock(OSError):
    """The file system has no locks, as some that are shared over a network."""


class DirectoryInUse(Exception):
    """Another process holds the lock of a directory."""


class File(Protocol):
    """An open file."""

    path: str

    def size(self) -> int:
        """The length in bytes."""

    def read(self, offset: int, length: int) -> bytes:
        """Read up to `length` bytes at `offset`; fewer at the end of the file."""

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`."""

    def allocate(self, length: int) -> None:
        """Reserve space, and extend the file to `length` bytes with zeros."""

    def allocate_later(self, length: int) -> Deferred[None]:
        """Like `allocate`, outside the reactor thread; fires when it is done."""

    def truncate(self, length: int) -> None:
        """Truncate the file to `length` bytes."""

    def sync(self) -> None:
        """Make the file's data durable before returning."""

    def sync_later(self, *, may_wait: bool = False) -> Deferred[None]:
        """
        Make all data written so far durable; fires when it is.

        @param may_wait: nothing else is urgent: a quick disk may sync before this
            returns.
        """

    def close(self) -> None:
        """Close the file; operations in progress are still completed."""


class Lock(Protocol):
    """A held lock."""

    def is_replaced(self) -> bool:
        """Whether another file has taken the name of the locked one."""

    def release(self) -> None:
        """Release the lock."""


@frozen(slots=True)
class Space:
    """
    The space of a disk, in bytes.

    @ivar free: what this user may still use.
    @ivar total: the size of the disk.
    """

    free: int
    total: int


class FileSystem(Protocol):
    """Files and directories, by path."""

    def space_of(self, path: str) -> Space | None:
        """The space of the disk under `path`; None if unknown."""

    def make_directory(self, path: str) -> None:
        """Create a directory and its parents, unless they exist."""

    def list(self, path: str) -> list[str]:
        """The names in a directory, sorted."""

    def exists(self, path: str) -> bool:
        """Whether there is a file or directory at `path`."""

    def open(self, path: str) -> File:
        """Open a file for reading and writing; create it if it is missing."""

    def rename(self, old: str, new: str) -> None:
        """Rename a file, replacing any at `new`."""

    def remove(self, path: str) -> None:
        """Remove a file."""

    def sync_directory(self, path: str) -> None:
        """Make the names in a directory durable before returning."""

    def sync_directory_later(self, path: str) -> Deferred[None]:
        """Make the current names in a directory durable; fires when they are."""

    def lock(self, path: str) -> Lock:
        """
        Lock the file at `path`, until it is released or the process ends.

        @raise DirectoryInUse: another process holds the lock.
        """


def replace_file(filesystem: FileSystem, path: str, data: bytes) -> None:
    """
    Give a short file another content, in one step that is durable on return.  A crash
    may leave `path` with the suffix `.new`.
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


QUICK_SECONDS: Final = 0.002
"""How long the reactor thread waits for a sync.  That costs less than being woken for
its result."""

FIRST_PAUSE_SECONDS: Final = 0.02
LONGEST_PAUSE_SECONDS: Final = 64.0
"""After one that took longer there is none for so long; twice as long each time that
the first one after the pause is slow too."""


class SyncThread(Protocol):
    """Runs syncs outside the reactor thread."""

    def run(
        self, work: Callable[[], None], *, may_wait: bool = False
    ) -> Deferred[None]:
        """
        Run `work` after all earlier work.

        @param may_wait: it may also be done before this returns, if it is quick.
        """


@define(slots=True, eq=False)
class _Job:
    """
    @ivar ended: released once the work is done.
    @ivar claim: taken by the thread when it is done, or by the caller when it waits no
        longer.  Whichever comes second has `done` fired.
    """

    work: Callable[[], None]
    done: Deferred[None] = field(factory=Deferred)
    failure: Failure | None = None
    ended: ThreadLock = field(factory=ThreadLock)
    claim: ThreadLock = field(factory=ThreadLock)


@define(slots=True, eq=False)
class OneThread:
    """
    A dedicated thread that runs syncs in order, started on first use.

    @ivar reactor: its thread gets the results.
    """

    reactor: Any
    _queued: int = 0
    _queue: SimpleQueue[_Job | None] = field(factory=SimpleQueue)
    _thread: Thread | None = None
    _pause: float = FIRST_PAUSE_SECONDS
    _paused_until: float = 0.0

    def run(
        self, work: Callable[[], None], *, may_wait: bool = False
    ) -> Deferred[None]:
        if self._thread is None:
            self._thread = Thread(target=self._work, name="sync", daemon=True)
            self._thread.start()
        job = _Job(work)
        job.ended.acquire()
        waits = (
            may_wait
            and not self._queued
            and self.reactor.seconds() >= self._paused_until
        )
        if not waits:
            job.claim.acquire()
        self._queued += 1
        self._queue.put(job)
        if waits:
            self._wait(job)
        return job.done

    def _wait(self, job: _Job) -> None:
        job.ended.acquire(timeout=QUICK_SECONDS)
        if job.claim.acquire(blocking=False):
            self._paused_until = self.reactor.seconds() + self._pause
            self._pause = min(2 * self._pause, LONGEST_PAUSE_SECONDS)
        else:
            self._pause = FIRST_PAUSE_SECONDS
            self._done(job)

    def _done(self, job: _Job) -> None:
        self._queued -= 1
        if job.failure is None:
            job.done.callback(None)
        else:
            job.done.errback(job.failure)

    def stop(self) -> None:
        """End the thread after the work already queued."""
        if self._thread is not None:
            self._queue.put(None)
            self._thread = None

    def _work(self) -> None:
        while (job := self._queue.get()) is not None:
            try:
                job.work()
            except BaseException:
                job.failure = Failure()
            if job.claim.acquire(blocking=False):
                job.ended.release()
            else:
                self.reactor.callFromThread(self._done, job)


def _full(path: str, error: OSError) -> DiskFull:
    return DiskFull(f"no space on the disk for {path} ({error.strerror})")


_NO_SPACE = (errno.ENOSPC, errno.EDQUOT)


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
    """A file of the operating system."""

    path: str
    _fd: int
    _thread: SyncThread
    _under_way: int = 0
    _closing: bool = False

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def read(self, offset: int, length: int) -> bytes:
        return read_at(self._fd, offset, length)

    def write(self, offset: int, data: bytes) -> None:
        try:
            written = os.pwrite(self._fd, data, offset)
            while written < len(data):
                written += os.pwrite(self._fd, data[written:], offset + written)
        except OSError as error:
            if error.errno in _NO_SPACE:
                raise _full(self.path, error) from error
            raise

    def allocate(self, length: int) -> None:
        try:
            os.posix_fallocate(self._fd, 0, length)
        except OSError as error:
            if error.errno in _NO_SPACE:
                raise _full(self.path, error) from error
            raise

    def allocate_later(self, length: int) -> Deferred[None]:
        return self._later(lambda: self.allocate(length))

    def truncate(self, length: int) -> None:
        os.ftruncate(self._fd, length)

    def sync(self) -> None:
        try:
            os.fdatasync(self._fd)
        except OSError as error:
            raise SyncFailed(
                f"the disk could not sync {self.path} ({error.strerror}): the last"
                " writes may be lost.  Check the disk"
            ) from error

    def sync_later(self, *, may_wait: bool = False) -> Deferred[None]:
        return self._later(self.sync, may_wait=may_wait)

    def _later(
        self, work: Callable[[], None], *, may_wait: bool = False
    ) -> Deferred[None]:
        self._under_way += 1
        return self._thread.run(work, may_wait=may_wait).addBoth(self._done)

    def _done(self, result: Any) -> Any:
        self._under_way -= 1
        if self._closing and not self._under_way:
            os.close(self._fd)
        return result

    def close(self) -> None:
        if self._under_way:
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
class RealFileSystem:
    """
    The operating system's files.

    @ivar thread: runs the operations whose names end in `later`.
    """

    thread: SyncThread

    def space_of(self, path: str) -> Space | None:
        try:
            found = os.statvfs(path)
        except OSError:
            return None
        return Space(found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize)

    def make_directory(self, path: str) -> None:
        if Path(path).is_dir():
            return
        above = str(Path(path).parent)
        self.make_directory(above)
        Path(path).mkdir(mode=0o700, exist_ok=True)
        self.sync_directory(above)

    def list(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def exists(self, path: str) -> bool:
        return Path(path).exists()

    def open(self, path: str) -> RealFile:
        try:
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            if error.errno in _NO_SPACE:
                raise _full(path, error) from error
            raise
        return RealFile(path, fd, self.thread)

    def rename(self, old: str, new: str) -> None:
        try:
            os.replace(old, new)
        except OSError as error:
            if error.errno in _NO_SPACE:
                raise _full(new, error) from error
            raise

    def remove(self, path: str) -> None:
        os.unlink(path)

    def sync_directory(self, path: str) -> None:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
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
        return hold_lock(path)


def hold_lock(path: str) -> Lock:
    """See `FileSystem.lock`."""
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
