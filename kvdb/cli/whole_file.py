"""Writes a file so that it appears complete and durable, or not at all."""

from __future__ import annotations

import fcntl
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

import click


@contextmanager
def whole_or_not_at_all(part: Path, name: Callable[[], Path]) -> Iterator[BinaryIO]:
    """
    Write to `part`, and rename it once it is complete.

    @param name: called once the file is complete; returns its new name, in the same
        directory.
    """
    try:
        with _taken(part) as out:
            try:
                yield out
                out.flush()
                os.fsync(out.fileno())
                part.replace(name())
            except BaseException:
                part.unlink(missing_ok=True)
                raise
        directory = os.open(part.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
    except OSError as error:
        why = error.strerror or str(error)
        what = error.filename or part
        raise click.ClickException(f"{what} cannot be written: {why}") from None


def _taken(part: Path) -> BinaryIO:
    """
    Open, lock and empty the file `part`.  Only its owner can read it.
    """
    # A backup or an export contains the secrets in the store.  Without O_NONBLOCK,
    # opening a FIFO would block.
    flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    try:
        out = os.fdopen(os.open(part, flags, 0o600), "wb")
    except OSError:
        if os.path.lexists(part) and not _is_file(part):
            raise _in_the_way(part) from None
        raise
    try:
        found = os.fstat(out.fileno())
        if not _is_leftover(found):
            raise _in_the_way(part)
        fcntl.flock(out, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # Another run may have renamed it before it was locked here.
        if not os.path.samestat(found, part.stat()):
            raise BlockingIOError
        os.fchmod(out.fileno(), 0o600)
        out.truncate(0)
    except (BlockingIOError, FileNotFoundError):
        out.close()
        raise click.ClickException(
            f"{part} is being written by another process: wait for it, or name"
            " another file"
        ) from None
    except BaseException:
        out.close()
        raise
    return out


def _is_file(path: Path) -> bool:
    return stat.S_ISREG(path.lstat().st_mode)


def _is_leftover(found: os.stat_result) -> bool:
    """Whether the file can be a leftover of a killed run.  The owner of a file can read
    it whatever its mode, and a file with a second hard link is in use elsewhere."""
    return (
        stat.S_ISREG(found.st_mode)
        and found.st_uid == os.geteuid()
        and found.st_nlink <= 1
    )


def _in_the_way(part: Path) -> click.ClickException:
    return click.ClickException(
        f"{part} exists, and is not from an earlier run: remove it, or name another"
        " file"
    )
