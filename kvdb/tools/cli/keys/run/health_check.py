"""
Runs the shell command of `run --check` once.

Rule: a check has neither the terminal nor the standard streams, and its process group
does not outlive it, even if `kvdbctl` is killed.
"""

from __future__ import annotations

import os
from contextlib import suppress
from subprocess import DEVNULL, Popen
from typing import Any, Final

from kvdb.tools.cli.runtime.processes import PROCESS_POLL_SECONDS, start_guarded
from kvdb.tools.cli.runtime.session import Session

CHECK_LIMIT_SECONDS: Final = 5.0
"""Seconds after which a check is killed, and counts as failed."""

REAP_ATTEMPTS: Final = 200
"""How often the processes of a killed check are polled.  One that hangs on a dead disk
survives SIGKILL, and is then left alone."""


async def run_check(session: Session, command: str) -> str | None:
    """Run a check, and return why it has failed, or None if it has succeeded."""
    try:
        process, guard = start_guarded(
            ["/bin/sh", "-c", command],
            stdin=DEVNULL,
            stdout=DEVNULL,
            stderr=DEVNULL,
            start_new_session=True,
        )
    except OSError as error:
        return f"it cannot be started: {error.strerror}"
    try:
        deadline = session.reactor.seconds() + CHECK_LIMIT_SECONDS
        while (status := process.poll()) is None:
            if session.reactor.seconds() >= deadline:
                return f"no result within {CHECK_LIMIT_SECONDS:g} s"
            await session.sleep(PROCESS_POLL_SECONDS)
    finally:
        guard.communicate()  # which makes the guard kill the group
        _reap(session.reactor, process, REAP_ATTEMPTS)
    if status < 0:
        return f"signal {-status}"
    return f"exit status {status}" if status else None


def _reap(reactor: Any, process: Popen[bytes], attempts: int) -> None:
    """Reap a killed check, and its orphans, which process 1 inherits."""
    with suppress(ChildProcessError):  # none of its group is left
        if process.poll() is not None:
            while os.waitpid(-process.pid, os.WNOHANG)[0]:
                pass
        if attempts:
            reactor.callLater(
                PROCESS_POLL_SECONDS, _reap, reactor, process, attempts - 1
            )
