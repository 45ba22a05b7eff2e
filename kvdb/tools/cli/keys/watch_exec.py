"""
`watch --exec`: runs a command with the keys of a prefix, whenever they have changed.

Rules:

* One command runs at a time, with the keys of one revision, and after no stale read.
* Keys and values reach the command only through a pipe, and no message has a value.
* Once the keys have been read, no error of the cluster or the command ends the work.
"""

from __future__ import annotations

import json
from typing import Final

from kvdb.client.errors import ClientError, NotTrusted
from kvdb.client.leased.tasks import Flag, Task
from kvdb.client.recipes.context import PERMANENT_ERRORS
from kvdb.client.recipes.mapping import Change, WatchedMapping
from kvdb.common.escaping import escaped
from kvdb.tools.cli.runtime.command_client import for_side_question
from kvdb.tools.cli.runtime.session import Session
from kvdb.tools.cli.runtime.shell_command import run_shell

FIRST_PAUSE_SECONDS: Final = 1.0
"""Seconds until a failed command runs again.  Each further failure doubles them."""

LONGEST_PAUSE_SECONDS: Final = 30.0
"""The most seconds until a failed command runs again."""

COMMAND_STOP_SECONDS: Final = 2.0
"""Seconds in which a command that is ended can clean up, from SIGTERM to SIGKILL."""

CONNECTION_CHECK_SECONDS: Final = 1.0
"""Seconds between attempts at the start, and between looks at the connection."""

CAUSE_CHECK_SECONDS: Final = 5.0
"""Seconds between two requests that ask why the connection does not return."""


async def follow(
    session: Session, prefix: bytes, command: str, limit_seconds: float
) -> None:
    """
    Run `command` with the keys under `prefix` and after their changes, until cancelled.

    @param limit_seconds: the longest that one run may take.
    @raise ClientError: the cluster refuses the first reading of the keys.
    """
    keys = _Keys(session, prefix)
    mapping = session.client.watched_mapping(prefix, on_change=keys.update)
    await _start(session, mapping)
    reporting = Task(session.reactor, _report_connection(session, mapping, prefix))
    try:
        await _keep_running(session, keys, command, limit_seconds)
    finally:
        await reporting.stop()
        await mapping.close()


class _Keys:
    """The keys and values of a watched mapping that are text, at its last change."""

    def __init__(self, session: Session, prefix: bytes) -> None:
        self.texts: dict[str, str] = {}
        self._session = session
        self._prefix = prefix
        self._is_read = False
        self._changed = Flag(session.reactor)

    def update(self, change: Change[bytes]) -> None:
        """Apply a change.  A decoder would keep a key's last valid value."""
        for name in change.keys:
            self.texts.pop(name, None)
            if (value := change.after.get(name)) is None:
                continue
            raw = name.encode(errors="surrogateescape")
            try:
                self.texts[raw.decode()] = value.decode()
            except UnicodeDecodeError:
                self._session.note(
                    f"{escaped(self._prefix + raw)} is left out, because the key or its"
                    " value is not UTF-8"
                )
        self._is_read = True
        self._changed.set()

    async def wait_for_other(
        self, known: dict[str, str] | None, seconds: float | None
    ) -> None:
        """Wait until `texts` differs from `known`, or else for `seconds` if given."""
        reactor = self._session.reactor
        deadline = None if seconds is None else reactor.seconds() + seconds
        while not self._is_read or self.texts == known:
            self._changed = Flag(reactor)
            left = None if deadline is None else max(deadline - reactor.seconds(), 0)
            if not await self._changed.wait(left):
                return


async def _keep_running(
    session: Session, keys: _Keys, command: str, limit_seconds: float
) -> None:
    given: dict[str, str] | None = None  # to the last run
    pause: float | None = None  # while the last run has failed
    while True:
        await keys.wait_for_other(given, pause)
        given = keys.texts.copy()
        data = f"{json.dumps(given, ensure_ascii=False, sort_keys=True)}\n".encode()
        reason = await run_shell(
            session.reactor, command, limit_seconds, data, COMMAND_STOP_SECONDS
        )
        if reason is None:
            if pause is not None:
                session.note("the command has succeeded")
            pause = None
        else:
            pause = FIRST_PAUSE_SECONDS if pause is None else 2 * pause
            pause = min(pause, LONGEST_PAUSE_SECONDS)
            session.note(f"the command has failed ({reason}): retrying in {pause:g} s")


async def _start(session: Session, mapping: WatchedMapping[bytes]) -> None:
    """Start the mapping, after any outage."""
    is_reported = False
    while True:
        try:
            await mapping.start()
            return
        except (*PERMANENT_ERRORS, NotTrusted):
            raise
        except ClientError as error:
            if not is_reported:
                session.note(f"waiting for the cluster: {error}")
            is_reported = True
        await session.sleep(CONNECTION_CHECK_SECONDS)


async def _report_connection(
    session: Session, mapping: WatchedMapping[bytes], prefix: bytes
) -> None:
    """Report the loss of the connection, each kind of cause, and its return."""
    while True:
        while mapping.is_connected:
            await session.sleep(CONNECTION_CHECK_SECONDS)
        session.note("the connection to the cluster is lost: retrying")
        reported: set[type[ClientError]] = set()
        while not mapping.is_connected:
            # The mapping retries without ever failing, so ask for the cause.
            client = for_side_question(session.client)
            try:
                await anext(client.pages(prefix, keys_only=True, page_keys=1))
            except ClientError as error:
                if type(error) not in reported and not mapping.is_connected:
                    reported.add(type(error))
                    session.note(f"the keys cannot be read: {error}")
            await session.sleep(CAUSE_CHECK_SECONDS)
        session.note("following the keys again")
