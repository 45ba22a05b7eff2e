"""
Shared parts of the offline commands: options, output and error handling.

Rules:

* results go to standard output; errors, and progress on a terminal, to standard error;
* an error is one line;
* text from files, and their names, is always printed on one line and without control
  characters.
"""

from __future__ import annotations

import functools
import grp
import json
import os
import pwd
import shlex
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NoReturn

import click
from rich.console import Console
from rich.progress import (
    BarColumn,
    DownloadColumn,
    Progress,
    ProgressColumn,
)

from kvdb.common.api_limits import MAX_MEMBER_ID
from kvdb.common.escaping import json_escape, printable
from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.storage.interface import StorageError
from kvdb.core.store.codecs.command_codec import UnknownCommand
from kvdb.core.store.commands import MAX_FIRST_REVISION
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.store_state import StoreFormatError
from kvdb.core.wal.filesystem import DirectoryInUse, DiskFull, SyncFailed
from kvdb.core.wal.instance import PartsDiffer
from kvdb.core.wal.log import WalFormatError
from kvdb.core.wal.moves import InvalidMoves
from kvdb.core.wal.segment import CorruptLog
from kvdb.server.config.option_parsers import parse_cluster
from kvdb.tools.cli.runtime import console
from kvdb.tools.cli.runtime.console import (
    FAILED,
    NAME,
    PIPE_CLOSED,
    USAGE,
    error_json,
    note_json,
)
from kvdb.tools.cli.runtime.options import Invocation
from kvdb.tools.cli.runtime.progress import label_column
from kvdb.tools.cli.runtime.signals import restore_handlers, status_of
from kvdb.tools.cli.runtime.usage import without_values
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.offline.directory import UnusableDirectory

BAD: Final = (
    BadBackup,
    CorruptLog,
    EngineError,
    InvalidMoves,
    PartsDiffer,
    UnknownCommand,
    WalFormatError,
    StoreFormatError,
)
"""
The exceptions that mean that a file's content is invalid.  Their messages say what to
do.
"""

OUT_OF_REACH: Final = (
    DirectoryInUse,
    DiskFull,
    OSError,
    StorageError,
    SyncFailed,
    UnusableDirectory,
)
"""
The exceptions that mean that an offline command could not read or write its files.
"""

Work = Callable[..., int | None]


def offline_command(work: Work) -> Work:
    """
    Decorate an offline command so that its errors are printed as one line, and
    SIGTERM, SIGHUP and SIGQUIT clean up as Ctrl-C does.
    """

    @functools.wraps(work)
    def told(*args: Any, **more: Any) -> int | None:
        try:
            with _in_order():
                return work(*args, **more)
        except BAD as error:
            return _fail(FAILED, str(error))
        except DeployError as error:
            return _fail(USAGE, str(error))
        except BrokenPipeError:
            return PIPE_CLOSED  # there is no reader for a message
        except OUT_OF_REACH as error:
            why = _why(error) if isinstance(error, OSError) else str(error)
            return _fail(USAGE, why)

    return told


def _fail(status: int, text: str) -> int:
    """Print an error, and return the exit status."""
    context = click.get_current_context(silent=True)
    invocation = None if context is None else context.find_object(Invocation)
    if status == USAGE and invocation is not None:
        text = without_values(text, invocation.arguments)
    if is_json(False):
        click.echo(error_json(" ".join(text.split()), status), err=True)
    else:
        note(text)
    return status


@contextmanager
def _in_order() -> Iterator[None]:
    """
    Turn SIGTERM, SIGHUP and SIGQUIT into `SystemExit` during the block, so that
    unfinished files are removed.  A second SIGTERM or SIGQUIT kills the process.
    """
    numbers = [signal.SIGTERM] + [
        number
        for number in (signal.SIGHUP, signal.SIGQUIT)
        if signal.getsignal(number) is not signal.SIG_IGN  # as under nohup
    ]

    def end(number: int, frame: object) -> NoReturn:
        for one in numbers:
            signal.signal(one, signal.SIG_DFL)
        # Both the terminal and the shell send a hang-up.
        if signal.SIGHUP in numbers:
            signal.signal(signal.SIGHUP, signal.SIG_IGN)
        raise SystemExit(status_of(number))

    if threading.current_thread() is not threading.main_thread():
        yield  # only the main thread can handle signals
        return
    before = {one: signal.signal(one, end) for one in numbers}
    try:
        yield
    finally:
        restore_handlers(before)


def _why(error: OSError) -> str:
    text = (error.strerror or str(error)).lower()
    # With two names, the second is the one to be created.
    name = error.filename if error.filename2 is None else error.filename2
    return text if name is None else f"{name}: {text}"


def note(text: str, **more: object) -> None:
    """Print a line to standard error, with `more` fields if it is JSON."""
    text = " ".join(text.split())
    if is_json(False):
        click.echo(note_json(text, **more), err=True)
    else:
        click.echo(f"{NAME}: {printable(text, json_escape)}", err=True)


def note_from_threads() -> Callable[[str], None]:
    """Return a `note` for other threads, which do not see the command's `--json`."""
    return partial(console.note, sys.stderr, as_json=is_json(False))


def line(text: str) -> None:
    """
    Print a line of the result.

    @raise UnusableDirectory: the output cannot be written.
    """
    try:
        click.echo(printable(text, json_escape))
    except BrokenPipeError:
        raise
    except OSError as error:
        raise UnusableDirectory(
            f"the output cannot be written: {_why(error)}"
        ) from error


def json_line(value: dict[str, Any]) -> None:
    """Print an object as a line of JSON."""
    line(json.dumps(value, ensure_ascii=False))


def print_result(value: dict[str, Any], as_json: bool) -> None:
    """Print the result: as a line of JSON, or with a line for each name."""
    if as_json:
        json_line(value)
        return
    width = max(map(len, value))
    for name, one in value.items():
        for text in one if isinstance(one, list) else [one]:
            line(f"{name.replace('_', ' '):{width}}  {text}")


def is_json(given: bool) -> bool:
    """Whether --json was given, after or before the command."""
    context = click.get_current_context(silent=True)
    kept = None if context is None else context.find_object(dict)
    return given or bool((kept or {}).get("json"))


def warn_owner(directory: str, owner: tuple[int, int] | None) -> None:
    """
    Warn if the user who runs the member probably cannot open a new data directory.

    @param owner: the user and group ids that `other_owner` returned; None for no
        warning.
    """
    if owner is None:
        return
    user, group = _user(owner[0]), _group(owner[1])
    note(
        f"WARNING: {directory} belongs to {_user(os.geteuid())}, not to {user}: a node"
        f" that runs as {user} cannot open it.  Before its start, run: chown -R"
        f" {shlex.quote(f'{user}:{group}')} {shlex.quote(directory)}",
        by_hand=True,
    )


def note_revision_jump() -> None:
    """Say that the new cluster will not stay at the revision that was printed."""
    note(
        "when the cluster starts, its revision will jump to a number that follows from"
        " the time, so that none is used twice: check the machines' clocks first",
        by_hand=True,
    )


def warn_unlocked(was_locked: bool, without_accounts: bool) -> None:
    """
    Warn if the restored cluster's users and roles were left out, or had to be disabled.

    @param was_locked: see `kvdb.tools.offline.restore.Restored`.
    """
    if without_accounts:
        note(
            "WARNING: the new cluster has no users and roles: all who reach it may read"
            " and write.  To enable them again, start the members with"
            " --initial-accounts, or run: kvdbctl user add root --role root; kvdbctl"
            " auth enable"
        )
    elif was_locked:
        note(
            "WARNING: users and roles were enabled, but without a user root, so nobody"
            " could log in.  They are disabled in the new cluster: all who reach it may"
            " read and write.  To enable them again, run: kvdbctl user add root --role"
            " root; kvdbctl auth enable"
        )


def note_restored_accounts(
    has_authentication: bool, was_locked: bool, without_accounts: bool
) -> None:
    """Say who can use a restored cluster.  `apply` compares the accounts instead."""
    if was_locked or without_accounts:
        warn_unlocked(was_locked, without_accounts)
    elif has_authentication:
        note(
            "users, passwords and roles are as in the backup: repeat any later deletion"
            " of a user, change of a password, or revocation",
            by_hand=True,
        )
    else:
        note(
            "users and roles are as in the backup, which has authentication off.  It"
            " stays off unless the members have --initial-accounts or an access file",
            by_hand=True,
        )


def _user(number: int) -> str:
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return str(number)


def _group(number: int) -> str:
    try:
        return grp.getgrgid(number).gr_name
    except KeyError:
        return str(number)


@contextmanager
def progress_bar(
    what: str, total: float | None, *, of_bytes: bool = True
) -> Iterator[Callable[[float], None]]:
    """Show progress on a terminal, in bytes or seconds."""
    console = Console(stderr=True, highlight=False)
    columns: list[ProgressColumn] = [label_column(what), BarColumn()]
    if of_bytes:
        columns.append(DownloadColumn(binary_units=True))
    with Progress(
        *columns, console=console, disable=not console.is_terminal, transient=True
    ) as shown:
        task = shown.add_task("", total=total)
        yield lambda done: shown.update(task, completed=done)


def _keep_json(context: click.Context, parameter: click.Parameter, given: bool) -> bool:
    if given:
        context.ensure_object(dict)["json"] = True
    return given


json_option = click.option(
    "--json", "as_json", is_flag=True, callback=_keep_json, help="Print JSON."
)
accounts_option = click.option(
    "--without-accounts",
    is_flag=True,
    help="Leave out all users and roles, as when root's password is forgotten.",
)
NODE_ID: Final = click.IntRange(1, MAX_MEMBER_ID)
step_option = click.option(
    "--revision-step",
    type=click.IntRange(1, MAX_FIRST_REVISION),
    help="The least number of revisions to skip.",
)


def _cluster(
    context: click.Context, parameter: click.Parameter, text: str | None
) -> dict[int, str] | None:
    try:
        return None if text is None else parse_cluster(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


optional_cluster_option = functools.partial(
    click.option,
    "--cluster",
    metavar="ID=URL,...",
    callback=_cluster,
    help="All members, and their new peer URLs.",
)
cluster_option = optional_cluster_option(required=True)
