"""
Writes a file so that it appears complete and durable, or not at all.

The content goes into a part, a file with a temporary name, which `atomic_file` syncs
and renames.  `unique_part` and `locked_part` are the two ways to create a part.

Rules:

* only its owner can read a part, because the content may have secrets;
* a symbolic link is never followed: one at the final name is replaced;
* after an error or an interruption, the part is removed and the old file is unchanged.
"""

from __future__ import annotations

import fcntl
import os
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from kvdb.common.portable import sync_file


class Part(NamedTuple):
    """An empty file with a temporary name, open for writing."""

    path: Path
    file: BinaryIO


class PartInUse(Exception):
    """Another process is writing the part that `locked_part` was to open."""


class PartInTheWay(Exception):
    """The name for a part is taken by something that no earlier run can have left."""


@contextmanager
def atomic_file(part: Part, name: Callable[[], Path]) -> Iterator[BinaryIO]:
    """
    Yield the file of `part`.  After the block, make it durable under its final name.

    @param name: called once the content is on the disk; returns the final name, which
        must be in the same file system.
    @raise OSError: the file cannot be written.
    """
    try:
        yield part.file
        part.file.flush()
        sync_file(part.file.fileno())
        target = name()
        part.path.replace(target)
    except BaseException:
        with suppress(OSError):
            part.path.unlink()
        raise
    finally:
        # Closing releases the lock, so it comes last.  On a full disk it fails to flush
        # again, which must not hide the first error.
        with suppress(OSError):
            part.file.close()
    sync_directory(target.parent)


def unique_part(directory: Path, prefix: str, suffix: str = "") -> Part:
    """Create a part with an unused name, so that writers need not take turns."""
    descriptor, path = tempfile.mkstemp(suffix, prefix, directory)
    return Part(Path(path), os.fdopen(descriptor, "wb"))


def locked_part(path: Path) -> Part:
    """
    Create and lock the part `path`, or reuse the one that a killed process has left.

    @raise PartInUse: another process has locked it.
    @raise PartInTheWay: `path` exists, and is not such a leftover.
    """
    # Without O_NONBLOCK, opening a FIFO would block.
    flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    try:
        file = os.fdopen(os.open(path, flags, 0o600), "wb")
    except OSError:
        if os.path.lexists(path) and not stat.S_ISREG(path.lstat().st_mode):
            raise PartInTheWay(path) from None
        raise
    try:
        found = os.fstat(file.fileno())
        if not _is_leftover(found):
            raise PartInTheWay(path)
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # Another run may have renamed it before it was locked here.
        if not os.path.samestat(found, path.stat()):
            raise PartInUse(path)
        os.fchmod(file.fileno(), 0o600)
        file.truncate(0)
    except (BlockingIOError, FileNotFoundError):
        file.close()
        raise PartInUse(path) from None
    except BaseException:
        file.close()
        raise
    return Part(path, file)


def _is_leftover(found: os.stat_result) -> bool:
    """
    Whether a file can be a leftover of a killed run.  The owner of a file can read it
    whatever its mode, and a file with a second hard link is in use elsewhere.
    """
    return (
        stat.S_ISREG(found.st_mode)
        and found.st_uid == os.geteuid()
        and found.st_nlink <= 1
    )


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)
