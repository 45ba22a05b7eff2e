"""
Runs a user's shell command once, for `run --check` and `watch --exec`.

Rule: the command leads a session without a terminal, and no process of that session
outlives it.  If `kvdbctl` is killed, a guard process kills the command's own group.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from subprocess import DEVNULL, PIPE, Popen
from typing import IO, Any, Final

from twisted.internet import fdesc
from twisted.internet.abstract import FileDescriptor
from twisted.internet.main import CONNECTION_DONE
from twisted.python.failure import Failure

from kvdb.client.leased.tasks import sleep
from kvdb.common.portable import process_ids
from kvdb.tools.cli.runtime.processes import PROCESS_POLL_SECONDS, start_guarded
from kvdb.tools.cli.runtime.wrapping import inherited_environment

REAP_ATTEMPTS: Final = 200
"""How often the processes of a killed command are polled.  One that hangs on a dead
disk survives SIGKILL, and is then left alone."""


async def run_shell(
    reactor: Any,
    command: str,
    limit_seconds: float,
    data: bytes | None = None,
    stop_seconds: float = 0,
) -> str | None:
    """
    Run a command, and return why it has failed, or None if it has succeeded.

    @param limit_seconds: after this time the command is ended, and has failed.
    @param data: the command's input, which it need not read.  Its output then goes to
        that of `kvdbctl`.  With None, it has no standard streams.
    @param stop_seconds: how long a command that is late or cancelled may take to exit
        after SIGTERM.
    """
    output = DEVNULL if data is None else None
    try:
        process, guard = start_guarded(
            ["/bin/sh", "-c", command],
            stdin=DEVNULL if data is None else PIPE,
            stdout=output,
            stderr=output,
            env=inherited_environment(),
            start_new_session=True,
        )
    except OSError as error:
        return f"it cannot be started: {error.strerror}"
    pipe = None if process.stdin is None else _Pipe(reactor, process.stdin, data or b"")
    try:
        status = await _wait(reactor, process, limit_seconds)
    finally:
        try:
            if process.returncode is None:
                _signal_session(process.pid, signal.SIGTERM)
                await _wait(reactor, process, stop_seconds)
        finally:
            _signal_session(process.pid, signal.SIGKILL)
            guard.communicate()
            _reap(reactor, process, REAP_ATTEMPTS)
            if pipe is not None:
                pipe.connectionLost(Failure(CONNECTION_DONE))
    if status is None:
        return f"no result within {limit_seconds:g} s"
    if status < 0:
        return f"signal {-status}"
    return f"exit status {status}" if status else None


class _Pipe(FileDescriptor):
    """Writes `data` to a pipe as fast as it is read, and then closes the pipe."""

    def __init__(self, reactor: Any, file: IO[bytes], data: bytes) -> None:
        super().__init__(reactor)
        self._file = file
        self._descriptor = file.fileno()
        os.set_blocking(self._descriptor, False)
        self.connected = 1
        self.write(data)
        self.loseConnection()

    def fileno(self) -> int:
        return self._descriptor

    def writeSomeData(self, data: bytes) -> Any:
        return fdesc.writeToFD(self._descriptor, data)

    def connectionLost(self, reason: Failure) -> None:
        if self.connected:
            super().connectionLost(reason)
            self._file.close()


async def _wait(reactor: Any, process: Popen[bytes], seconds: float) -> int | None:
    """Return the exit status of `process`, or None if it still runs after `seconds`."""
    deadline = reactor.seconds() + seconds
    while process.poll() is None and reactor.seconds() < deadline:
        await sleep(reactor, PROCESS_POLL_SECONDS)
    return process.returncode


def _signal_session(leader: int, number: int) -> None:
    """Signal each group of a session.  Programs such as `timeout` create their own."""
    groups = set()
    for pid in process_ids():
        with suppress(PermissionError, ProcessLookupError):
            if os.getsid(pid) == leader:
                groups.add(os.getpgid(pid))
    for group in groups:
        with suppress(PermissionError, ProcessLookupError):
            os.killpg(group, number)


def _reap(reactor: Any, process: Popen[bytes], attempts: int) -> None:
    """Reap a killed command, and its orphans, which process 1 inherits."""
    with suppress(ChildProcessError):  # none of its group is left
        if process.poll() is not None:
            while os.waitpid(-process.pid, os.WNOHANG)[0]:
                pass
        if attempts:
            reactor.callLater(
                PROCESS_POLL_SECONDS, _reap, reactor, process, attempts - 1
            )
