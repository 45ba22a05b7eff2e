"""
The options of `run`, and the start of its command.

Rules:

* The variables go only to the command, and never into this process's environment, where
  they would configure the client and the check.
* Only the reading of the variables may delay or prevent the command's start.
"""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import NoReturn

import click
from click.core import ParameterSource

from kvdb.client.arguments import LOCK_SECONDS
from kvdb.common.api_limits import MAX_TTL
from kvdb.tools.cli.keys.run.variables import read_variables
from kvdb.tools.cli.runtime.options import Count, at_most_once, key_argument
from kvdb.tools.cli.runtime.session import Job, Session, ShortJob
from kvdb.tools.cli.runtime.signals import surviving_user_signals
from kvdb.tools.cli.runtime.wrapping import WrapperCommand, inherited_environment


def _folder(prefix: str) -> bytes:
    """End `prefix` with a separator, so that /web does not cover the keys of /web2/."""
    return key_argument(f"{prefix}/" if prefix[-1].isalnum() else prefix)


@click.command(
    "run",
    cls=WrapperCommand,
    epilog="Options end at -- or at the first word of COMMAND.\n\n"
    "A variable that is already set wins, also over stored names that "
    "differ only in case.  Those that systems set unasked, such as USER, "
    "PATH, TZ and http_proxy, win only in their own spelling.  A stored key"
    " wins over Kubernetes' NAME_PORT=tcp://... for a Service.\n\n"
    "Under --register, SIGTERM goes to COMMAND's own process, so that it can drain "
    "its workers.  They get SIGTERM once it has exited.  To end a shutdown that takes "
    "too long, kill kvdbctl with SIGKILL, which kills them all.  A systemd unit with "
    "Type=notify needs NotifyAccess=all.",
)
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option(
    "--env",
    multiple=True,
    metavar="PREFIX",
    help="Set a variable for each key under PREFIX.  If repeated, a later one wins.",
)
@click.option(
    "--stale",
    is_flag=True,
    help="If no majority responds, read one member's data, which may be out of date.",
)
@click.option(
    "--register",
    multiple=True,
    callback=at_most_once,
    metavar="KEY=VALUE",
    help="Keep this one key in existence while COMMAND runs.",
)
@click.option(
    "--ttl",
    type=Count(1, MAX_TTL),
    default=LOCK_SECONDS,
    metavar="SECONDS",
    help="How long the key stays if this process dies.",
)
@click.option(
    "--check",
    multiple=True,
    callback=at_most_once,
    metavar="COMMAND",
    help="Keep the key only while this shell command succeeds.",
)
def run(
    *,
    command: tuple[str, ...],
    env: tuple[str, ...],
    stale: bool,
    register: str | None,
    ttl: int,
    check: str | None,
) -> Job:
    """
    Run COMMAND with settings from keys, and register it while it runs.

    With `--env /config/web/`, the key /config/web/db/read-host sets DB_READ_HOST.  The
    exit status is that of COMMAND, and signals are passed on to it.  An outage does not
    stop it, and its key returns afterwards.
    """
    ttl_source = click.get_current_context().get_parameter_source("ttl")
    if not register and (check or ttl_source is not ParameterSource.DEFAULT):
        raise click.UsageError(f"{'--check' if check else '--ttl'} requires --register")
    if stale and not env:
        raise click.UsageError("--stale requires --env")
    if not env and not register:
        raise click.UsageError("give --env, --register or both")
    if "" in env:
        raise click.UsageError("the prefix of --env is empty")
    if shutil.which(command[0]) is None:
        raise click.UsageError(f"{command[0]}: command not found")
    prefixes = [_folder(prefix) for prefix in env]

    async def replace(session: Session) -> NoReturn:
        variables = await read_variables(session, prefixes, stale)
        with _starting(command):
            _replace_process(command, variables)

    if register is None:
        return ShortJob(replace)
    name, equals, value = register.partition("=")
    if not equals:
        raise click.UsageError("write --register as KEY=VALUE")
    key = key_argument(name)

    async def supervise(session: Session) -> int:
        from kvdb.tools.cli.keys.run.registrar import Registrar  # and Twisted

        registration = session.client.registration(key, os.fsencode(value), ttl=ttl)
        registrar = Registrar(session, registration, check)
        assert session.start is not None, "main can start processes"
        with surviving_user_signals():
            variables = await read_variables(session, prefixes, stale) if env else {}
            with _starting(command):
                process = session.start(command, variables, registrar.stop)
            registrar.start()
            try:
                return await process.ended
            finally:
                await registrar.stop()

    return supervise


@contextmanager
def _starting(command: Sequence[str]) -> Iterator[None]:
    """Turn the block's failure to start `command` into a `click.UsageError`."""
    try:
        yield
    except OSError as error:
        raise click.UsageError(
            f"{command[0]} cannot be started: {error.strerror}"
        ) from None


def _replace_process(command: Sequence[str], variables: Mapping[str, str]) -> NoReturn:
    # Python ignores these signals, and the command would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    os.execvpe(command[0], list(command), {**inherited_environment(), **variables})
