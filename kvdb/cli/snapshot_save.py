"""
`snapshot save`: a backup of a running cluster.

Rules: the backup is written to `FILE.part`, and renamed to `FILE` only when it is
complete and durable.  On standard output it is streamed, and only the exit status says
whether it is complete.  In a directory, see `kvdb.cli.backup_directory`.
"""

from __future__ import annotations

import fcntl
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO, Final

import click
from rich.progress import (
    DownloadColumn,
    Progress,
    SpinnerColumn,
    TransferSpeedColumn,
)

from kvdb.cli.backup_directory import (
    PART,
    Verified,
    delete_oldest,
    has_later_header,
    verify,
)
from kvdb.cli.console import size_text
from kvdb.cli.options import FILE_NAME, Command
from kvdb.cli.progress import label_column
from kvdb.cli.session import Job, Session
from kvdb.cli.stale_reads import stale_option, stale_reads

STANDARD_OUTPUT: Final = "-"


@click.command("save", cls=Command)
@click.argument("file", type=FILE_NAME)
@click.option(
    "--keep",
    metavar="N",
    type=click.IntRange(min=1),
    help="If FILE is a directory: delete all backups in it but the newest N.",
)
@stale_option
def save(file: str, keep: int | None, stale: bool) -> Job:
    """
    Write a backup of the whole store to FILE, or to standard output if FILE is -.

    If FILE is a directory, the backup is verified, and named after its time.
    """
    if stale and keep is not None:
        raise click.UsageError(
            "--stale and --keep exclude each other, so that a possibly stale backup"
            " never replaces a good one"
        )
    if file != STANDARD_OUTPUT:
        _check_place(file)
        if os.path.isdir(file):
            return _save_in(file, keep, stale)
    if keep is not None:
        raise click.UsageError(f"--keep requires a directory that exists: {file}")

    async def job(session: Session) -> None:
        if file == STANDARD_OUTPUT:
            if session.on_terminal:
                raise click.UsageError(
                    "standard output is a terminal: redirect it, or name a file"
                )
            size = await _load(session, session, "standard output", stale)
            session.note(f"standard output: {size_text(size)}", bytes=size)
            return
        path = Path(os.path.realpath(file))
        part = path.with_name(path.name + ".part")
        with _whole_or_not_at_all(part, lambda: path) as out:
            size = await _load(session, out, path.name, stale)
            out.flush()
            is_later = has_later_header(part)
        if is_later:
            _warn_later(session, path)
        fields = {"file": file, "bytes": size} | ({"stale": True} if stale else {})
        session.result(fields, f"{file}: {size_text(size)}")

    return job


def _save_in(directory: str, keep: int | None, stale: bool) -> Job:
    part = Path(directory) / PART

    async def job(session: Session) -> None:
        made: list[Verified] = []

        def name() -> Path:
            made.append(verify(part, stale))
            return made[0].path

        with _whole_or_not_at_all(part, name) as out:
            size = await _load(session, out, "a backup", stale)
        [(path, is_later)] = made
        if is_later:
            _warn_later(session, path)
        deleted = [] if keep is None else delete_oldest(path, keep)
        if session.as_json:
            names = [str(one) for one in deleted]
            fields = {"file": str(path), "bytes": size, "deleted": names}
            session.json(fields | ({"stale": True} if stale else {}))
        else:
            session.line(f"{path}: {size_text(size)}")

    return job


def _warn_later(session: Session, path: Path) -> None:
    session.note(
        f"WARNING: {path} has the format of a later release.  Its checksum is valid,"
        " but this kvdbctl cannot verify its contents or restore it: upgrade kvdbctl"
    )


def _check_place(file: str) -> None:
    """
    Check that `file` can be the destination of a backup.

    @raise click.UsageError: `file` is neither a regular file nor a directory.
    """
    try:
        mode = os.stat(file).st_mode
    except OSError:
        return  # it does not exist, or the error is reported when it is written
    if not stat.S_ISREG(mode) and not stat.S_ISDIR(mode):
        raise click.UsageError(
            f"{file} is not a regular file: name one, or - for standard output"
        )


async def _load(session: Session, out: Any, name: str, stale: bool) -> int:
    """Write the backup to `out`, with progress on a terminal."""
    console = session.console
    with (
        stale_reads(session, stale),
        Progress(
            SpinnerColumn(),
            label_column(f"saving {name}"),
            DownloadColumn(binary_units=True),
            TransferSpeedColumn(),
            console=console,
            disable=not console.is_terminal,
            transient=True,
        ) as bar,
    ):
        task = bar.add_task("", total=None)
        return await session.client.snapshot(
            out, progress=lambda done: bar.update(task, completed=done), stale=stale
        )


@contextmanager
def _whole_or_not_at_all(part: Path, name: Callable[[], Path]) -> Iterator[BinaryIO]:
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
    Open, lock and empty the file `part` for a new backup.  Only its owner can read it.
    """
    # A backup contains all secrets in the store.  Without O_NONBLOCK, opening a FIFO
    # would block.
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
