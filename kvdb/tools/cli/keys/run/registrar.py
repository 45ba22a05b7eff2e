"""
Keeps the key of `run --register` while the command runs and its check succeeds.

Rules:

* No error of the cluster ends the work.  Each kind is reported once, until a success.
* The key is removed only by ending its lease, which cannot hit a successor's key.
"""

from __future__ import annotations

from typing import Final

from kvdb.client.errors import ClientError, LeaseLost
from kvdb.client.leased.tasks import Task
from kvdb.client.recipes.registration import (
    Registration,
    confirm_removal,
    keep_registered,
)
from kvdb.common.escaping import escaped
from kvdb.tools.cli.runtime.session import Session
from kvdb.tools.cli.runtime.shell_command import run_shell

CHECK_LIMIT_SECONDS: Final = 5.0
"""Seconds after which a check is killed, and counts as failed."""

CHECK_PAUSE_SECONDS: Final = 2.0
"""Seconds from the end of one check to the start of the next."""

MAX_FAILED_CHECKS: Final = 3
"""The number of failed checks in a row at which the key is removed."""


async def run_check(session: Session, command: str) -> str | None:
    """Run a check, and return why it has failed, or None if it has succeeded."""
    return await run_shell(session.reactor, command, CHECK_LIMIT_SECONDS)


class Registrar:
    """
    Keeps a registration in the background, from `start` to `stop`.

    @param check: the shell command that tells whether the key should exist, or None.
    """

    def __init__(
        self, session: Session, registration: Registration, check: str | None
    ) -> None:
        self._session = session
        self._registration = registration
        self._check = check
        self._key = escaped(registration.key)
        self._task: Task[None] | None = None
        self._reported: set[type[ClientError]] = set()

    def start(self) -> None:
        """Begin to check and to register, without waiting for either."""
        work = self._keep() if self._check is None else self._follow(self._check)
        self._task = Task(self._session.reactor, work)

    async def stop(self) -> None:
        """End the checks and the lease.  The cluster gets `CLEANUP_SECONDS` for it."""
        if self._task is not None:
            await self._task.stop()
            await self._task.result()

    async def _keep(self) -> None:
        await keep_registered(self._registration, self._report)

    async def _follow(self, check: str) -> None:
        """Keep the key whenever the command is healthy, until cancelled."""
        session, has_succeeded = self._session, False
        while True:
            removing = Task(session.reactor, confirm_removal(self._registration))
            try:
                await self._wait_until_healthy(check, is_reported=has_succeeded)
            finally:
                await removing.stop()
            has_succeeded = True
            session.note(f"the check succeeds: registering {self._key}")
            keeping = Task(session.reactor, self._keep())
            try:
                await self._wait_until_sick(check)
            finally:
                await keeping.stop()
            await keeping.result()
            await session.sleep(CHECK_PAUSE_SECONDS)

    async def _wait_until_healthy(self, check: str, *, is_reported: bool) -> None:
        failures = 0
        while (reason := await run_check(self._session, check)) is not None:
            failures += 1
            # A server that is starting fails its first checks, which is no news.
            if failures == MAX_FAILED_CHECKS and not is_reported:
                self._session.note(
                    f"the check has not succeeded yet ({reason}), so {self._key} is not"
                    " registered"
                )
            await self._session.sleep(CHECK_PAUSE_SECONDS)

    async def _wait_until_sick(self, check: str) -> None:
        failures = 0
        while failures < MAX_FAILED_CHECKS:
            await self._session.sleep(CHECK_PAUSE_SECONDS)
            reason = await run_check(self._session, check)
            failures = 0 if reason is None else failures + 1
        self._session.note(
            f"the check has failed {failures} times ({reason}): removing {self._key}"
        )

    def _report(self, error: ClientError | None) -> None:
        if error is None:
            if self._reported:
                self._session.note(f"{self._key} is registered")
            self._reported.clear()
        elif type(error) not in self._reported:
            self._reported.add(type(error))
            what = f"cannot register {self._key}"
            if isinstance(error, LeaseLost):
                what = f"{self._key} may have expired"
            self._session.note(f"{what}, still trying: {error}")
