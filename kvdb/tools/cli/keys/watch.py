"""`watch`: prints changes of keys.  `watch_exec` has its option `--exec`."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from kvdb.client import lazy_model as model
from kvdb.common.api_limits import MAX_TTL
from kvdb.common.escaping import escaped
from kvdb.common.json_fields import text_field
from kvdb.tools.cli.runtime.options import (
    Amount,
    Command,
    Count,
    at_most_once,
    key_argument,
)
from kvdb.tools.cli.runtime.session import Job, Session

if TYPE_CHECKING:
    from kvdb.client.watch import Watch

WATCH_CHECK_SECONDS: Final = 1.0
"""Seconds between two checks by `kvdbctl watch` of whether it is still connected."""

EXEC_SECONDS: Final = 120
"""The default of `--exec-timeout`."""


@click.command(
    "watch",
    cls=Command,
    epilog="With --exec, COMMAND never runs twice at once, and changes during a run "
    "cause one more.  An outage causes no run, and is waited out, also at the start.  "
    "A key whose name or value is not UTF-8 is left out.\n\n"
    "What COMMAND leaves running is killed, unless it has begun a session of its own.  "
    "So restart a program through its supervisor, such as systemd.",
)
@click.argument("prefix", default="")
@click.option("--exact", is_flag=True, help="Watch only the key PREFIX.")
@click.option("--since", type=Count(0), help="Begin after this revision.")
@click.option("--count", type=Count(1), help="Exit after this number of changes.")
@click.option("--previous", is_flag=True, help="Print the previous values too.")
@click.option("--keys-only", is_flag=True, help="Print no values.")
@click.option(
    "--exec",
    "command",
    multiple=True,
    callback=at_most_once,
    metavar="COMMAND",
    help="Run this shell command instead of printing: at the start, whenever the keys"
    " differ from those of its last run, and after a failure until it succeeds.  It"
    " reads the keys, without PREFIX, as one JSON object on standard input.",
)
@click.option(
    "--exec-timeout",
    type=Amount(0.1, MAX_TTL),
    default=EXEC_SECONDS,
    metavar="SECONDS",
    help="End a run of COMMAND after this time, and count it as failed.",
)
def watch(
    *,
    prefix: str,
    exact: bool,
    since: int | None,
    count: int | None,
    previous: bool,
    keys_only: bool,
    command: str | None,
    exec_timeout: float,
) -> Job:
    """
    Print changes of all keys, or of those that begin with PREFIX, as they happen.

    Each change is printed once, in order, even if members fail.
    """
    raw = key_argument(prefix, or_all=not exact)
    if previous and keys_only:
        raise click.UsageError("--previous and --keys-only exclude each other")
    if command is not None:
        if exact or previous or keys_only or count or since is not None:
            raise click.UsageError(
                "--exec excludes --exact, --since, --count, --previous and --keys-only"
            )
        from kvdb.tools.cli.keys.watch_exec import follow  # and Twisted

        return lambda session: follow(session, raw, command, exec_timeout)
    source = click.get_current_context().get_parameter_source("exec_timeout")
    if source is not ParameterSource.DEFAULT:
        raise click.UsageError("--exec-timeout requires --exec")

    async def job(session: Session) -> None:
        numbers = itertools.count(1)
        chosen = {"key": raw} if exact else {"prefix": raw}
        watching = session.client.watch(
            since=since, previous=previous, keys_only=keys_only, **chosen
        )
        async with watching as events, _announced(session, watching, raw, exact):
            async for event in events:
                if session.as_json:
                    fields = _event_json(event, previous)
                    if keys_only:
                        fields.pop("value", None)
                    session.json(fields)
                else:
                    session.line(_event_line(event))
                if next(numbers) == count:
                    return

    return job


@asynccontextmanager
async def _announced(
    session: Session, watching: Watch, key: bytes, exact: bool
) -> AsyncIterator[None]:
    """
    Report on standard error where a watch starts, and when it disconnects or
    reconnects.
    """
    call: Any = None
    what = escaped(key)
    if not exact:
        what = f"keys that begin with {what}" if key else "all keys"

    def check(before: str | None) -> None:
        nonlocal call
        endpoint = watching.endpoint if watching.is_connected else None
        after = f"after revision {watching.revision}"
        if endpoint != before:
            session.note(
                f"watching {what} {after} ({endpoint})"
                if endpoint
                else f"the connection to the cluster is lost {after}: retrying"
            )
        call = session.reactor.callLater(WATCH_CHECK_SECONDS, check, endpoint)

    check(None)
    try:
        yield
    finally:
        call.cancel()


def _event_json(event: model.Event, previous: bool) -> dict[str, Any]:
    fields: dict[str, Any] = {
        "event": "put" if isinstance(event, model.Put) else "delete"
    }
    fields |= text_field("key", event.key)
    if isinstance(event, model.Put):
        fields |= text_field("value", event.value)
    fields["revision"] = event.revision
    if isinstance(event, model.Put):
        fields["create_revision"] = event.create_revision
        fields["version"] = event.version
        if event.lease is not None:
            fields["lease"] = event.lease
    fields["previous_revision"] = event.previous_revision
    if previous and event.previous_value is None:
        fields["previous_value"] = None
    elif event.previous_value is not None:
        fields |= text_field("previous_value", event.previous_value)
    fields["time"] = event.time
    if isinstance(event, model.Delete) and event.expired:
        fields["expired"] = True
    return fields


def _event_line(event: model.Event) -> str:
    if isinstance(event, model.Put):
        line = f"{event.revision}  put     {escaped(event.key)}"
        if event.value:
            line += f"  {escaped(event.value)}"
    else:
        line = f"{event.revision}  delete  {escaped(event.key)}"
        if event.expired:
            line += "  (expired)"
    before = event.previous_value
    return line if before is None else f"{line}  (before: {escaped(before)})"
