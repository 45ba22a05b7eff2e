"""
`lock`, `elect`: run a command while a lock is held; lead an election.

Rule: a command is killed before its lease can expire, so it gets SIGTERM some time
before that.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from kvdb.client.arguments import LOCK_SECONDS
from kvdb.client.errors import ClientError, LeaseLost
from kvdb.common.api_limits import MAX_TTL
from kvdb.common.escaping import escaped
from kvdb.common.json_fields import text_field
from kvdb.tools.cli.keys.owner import shown_value
from kvdb.tools.cli.runtime.console import BUSY, FAILED
from kvdb.tools.cli.runtime.options import (
    Amount,
    Command,
    Count,
    key_argument,
    profile_variables,
)
from kvdb.tools.cli.runtime.session import Job, Session
from kvdb.tools.cli.runtime.signals import surviving_user_signals
from kvdb.tools.cli.runtime.wrapping import WrapperCommand

if TYPE_CHECKING:
    from kvdb.client.locks import Lock
    from kvdb.client.model import KeyValue
    from kvdb.tools.cli.runtime.processes import Process

NOTICE_SHARE: Final = 0.2
"""
The fraction of its time to live that a lock's lease has left when the command under the
lock gets SIGTERM.
"""

TAKEN_SECONDS: Final = 0.2
"""Seconds from SIGTERM to SIGKILL if the lock was taken away."""

FIRST_CHECK_SECONDS: Final = 1.0
"""Seconds of waiting for a lock before `kvdbctl` names the keys ahead."""

HOLDER_SECONDS: Final = 1.0
"""The longest that the search for a lock's holder delays a message."""

CHECK_SECONDS: Final = 30.0
"""Seconds between later searches for ordinary keys, each of which lists all waiters."""

_TTL = click.option(
    "--ttl",
    type=Count(1, MAX_TTL),
    default=LOCK_SECONDS,
    show_default=True,
    metavar="SECONDS",
    help="How long others must wait if this process dies.",
)


@click.command(
    "lock",
    cls=WrapperCommand,
    epilog="Options end at -- or at the first word of COMMAND.  If the lock is "
    "lost, COMMAND and all that it started get SIGTERM, then SIGKILL.  "
    "Signals such as SIGUSR1 are passed on to COMMAND.  The lock's value is"
    " this host's name and process id, which `kvdbctl owner` shows.\n\n"
    "After an outage that outlasts its lease, a waiting command goes to the end of"
    " the queue.",
)
@click.argument("name")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@_TTL
@click.option(
    "--wait",
    type=Amount(0, MAX_TTL),
    metavar="SECONDS",
    help=f"Give up after this time, with the exit status {BUSY}.  0 tries once.",
)
@click.option(
    "--shared",
    is_flag=True,
    help="Hold the lock together with others that give this option.",
)
def lock(
    name: str,
    command: tuple[str, ...],
    ttl: int,
    wait: float | None = None,
    shared: bool = False,
) -> Job:
    """
    Wait for the lock NAME, and run COMMAND while it is held.

    COMMAND gets the variables KVDB_LOCK_KEY, KVDB_LOCK_LEASE and KVDB_LOCK_REVISION.
    The last is a fencing token: it is higher than that of all earlier exclusive
    holders.
    """
    raw = key_argument(name)
    if shutil.which(command[0]) is None:
        raise click.UsageError(f"{command[0]}: command not found")
    inherited = profile_variables(click.get_current_context().ensure_object(dict))

    async def job(session: Session) -> int:
        with surviving_user_signals():
            return await run(session, session.client.lock(raw, ttl=ttl, shared=shared))

    async def run(session: Session, wanted: Lock) -> int:
        status = None
        try:
            async with _held(session, wanted, raw, wait) as held:
                if held is None:
                    text = f"the lock {escaped(raw)} is taken: skipping the command"
                    holder = await _holder(session, wanted, raw)
                    session.note(f"{text} (held by {holder})" if holder else text)
                    return BUSY
                environment = inherited | {
                    "KVDB_LOCK_REVISION": str(held.revision),
                    "KVDB_LOCK_KEY": os.fsdecode(held.key),
                    "KVDB_LOCK_LEASE": held.lease.id,
                }
                assert session.start is not None, "main can start processes"
                try:
                    process = session.start(command, environment)
                except OSError as error:
                    raise click.UsageError(
                        f"{command[0]} cannot be started: {error.strerror}"
                    ) from None
                status = await _supervise(session, held, process)
        except LeaseLost:
            if status is None:
                raise
            return status or FAILED
        return status

    return job


@asynccontextmanager
async def _held(
    session: Session, wanted: Lock, name: bytes, seconds: float | None = None
) -> AsyncIterator[Lock | None]:
    """
    Hold a lock during the block, and name the keys that delay it.  Yield None if the
    lock was not acquired within `seconds`.
    """
    from twisted.internet.defer import CancelledError, Deferred

    async with AsyncExitStack() as stack:
        naming = Deferred.fromCoroutine(_name_keys_ahead(session, wanted, name))
        try:
            if is_acquired := await _acquire(session, wanted, seconds):
                stack.push_async_exit(wanted.__aexit__)
        finally:
            naming.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
        yield wanted if is_acquired else None


async def _acquire(session: Session, wanted: Lock, seconds: float | None) -> bool:
    """Wait for a lock for at most `seconds`, and return whether it was acquired."""
    wanted._on_requeue = partial(
        session.note, "the cluster did not respond in time: queueing again"
    )
    if seconds is None:
        return await wanted.acquire()
    deadline = session.reactor.seconds() + seconds
    # A first attempt has the whole `--timeout`, so that it gets past a hung member.
    if await wanted.acquire(timeout=0):
        return True
    left = deadline - session.reactor.seconds()
    return left > 0 and await wanted.acquire(timeout=left)


async def _name_keys_ahead(session: Session, wanted: Lock, name: bytes) -> None:
    """
    Until cancelled, report on standard error who holds a lock, and the keys ahead that
    belong to no lock.  These count as contenders too, but nobody will release them.
    """
    from kvdb.client.model import KeyValue

    named = None
    await session.sleep(FIRST_CHECK_SECONDS)
    if holder := await _holder(session, wanted, name):
        session.note(f"waiting for {escaped(name)}, which is held by {holder}")
    while True:
        first, count = None, 0
        with suppress(ClientError):  # the wait itself reports a lasting failure
            level = session.client.list(name + b"/", delimiter="/", keys_only=True)
            async for item in level:
                if isinstance(item, KeyValue) and _is_in_the_way(item, wanted):
                    first, count = first or item, count + 1
            if first is not None and first.key != named:
                named = first.key
                session.note(_advice(first, count), **text_field("key", named))
        await session.sleep(CHECK_SECONDS)


async def _holder(session: Session, wanted: Lock, name: bytes) -> str:
    """Describe the contender that keeps `wanted` waiting; empty if none is known."""
    from twisted.internet import defer

    asking = defer.Deferred.fromCoroutine(session.client.owner(name))
    try:
        found = await asking.addTimeout(HOLDER_SECONDS, session.reactor)
    except (ClientError, defer.TimeoutError):
        return ""
    # The value of an ordinary key may be a secret.
    if found is None or found.key == wanted.key or not _is_named_after_lease(found):
        return ""
    lease = f"lease {found.lease}"
    return f"{shown_value(found.value)}, with {lease}" if found.value else lease


def _is_named_after_lease(entry: KeyValue[Any]) -> bool:
    """Whether a key ends with its lease's id in any spelling, as a contender's does."""
    name = entry.key.rpartition(b"/")[2].lstrip(b"0").lower()
    return entry.lease is not None and name == b"%x" % int(entry.lease, 16)


def _is_in_the_way(entry: KeyValue, wanted: Lock) -> bool:
    """
    Whether a key directly below a lock's name is an ordinary one that `wanted` must
    wait for.
    """
    if 0 < wanted.revision <= entry.create_revision:
        return False
    return not _is_named_after_lease(entry)


def _advice(first: KeyValue, count: int) -> str:
    """The message about `count` ordinary keys ahead of a contender."""
    more = f" (and {count - 1} more)" if count > 1 else ""
    end = "never expires" if first.lease is None else "lasts as long as its lease"
    return (
        f"waiting for the ordinary key {escaped(first.key)}{more}, which {end}."
        " Choose a NAME that has no keys directly below it, or delete them."
    )


async def _supervise(session: Session, held: Lock, process: Process) -> int:
    """Wait for a process, stop it if the lock is lost, and return the exit status."""
    from twisted.internet.defer import CancelledError, Deferred

    lease = held.lease
    is_lost = False

    def stop(seconds: float) -> None:
        nonlocal is_lost
        was_lost, is_lost = is_lost, True
        process.stop(seconds)
        if not was_lost:
            session.note("the lock is lost: stopping the command")

    async def at_expiry() -> None:
        while (spare := round(lease.seconds_left - lease.ttl * NOTICE_SHARE, 3)) > 0:
            await session.sleep(spare)
        stop(lease.seconds_left)

    async def at_loss() -> None:
        await lease.when_lost()
        stop(TAKEN_SECONDS)

    checks = [Deferred.fromCoroutine(at()) for at in (at_expiry, at_loss)]
    try:
        status = await process.ended
    finally:
        for check in checks:
            check.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    return status or (FAILED if is_lost else status)


@click.command("elect", cls=Command)
@click.argument("name")
@click.argument("value")
@_TTL
def elect(name: str, value: str, ttl: int) -> Job:
    """
    Lead the election NAME until interrupted.

    It prints a line once it leads, and exits with status 1 if it loses the leadership.
    Others find VALUE, such as an address, in the oldest key below NAME/.
    """
    raw = key_argument(name)
    data = os.fsencode(value)

    async def job(session: Session) -> None:
        candidacy = session.client.elect(raw, data, ttl=ttl)
        async with _held(session, candidacy, raw) as elected:
            assert elected is not None, "the wait has no limit"
            if session.as_json:
                revision, lease = elected.revision, elected.lease.id
                session.json({"revision": revision, "lease": lease})
            else:
                session.line(f"elected, revision {elected.revision}")
            await elected.lease.when_lost()

    return job
