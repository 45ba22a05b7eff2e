"""
Processes that a command starts.

Rules: they inherit the standard streams and the terminal; signals that this process
gets are passed on while one runs (`kvdb.cli.reactor_run`), so that it decides how to
end.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThreadPool

SIGNALLED: Final = 128
"""Added to the number of the signal that ended a process, as shells do."""


class Process(Protocol):
    """
    A running process.

    @ivar ended: fires with its exit status.
    """

    ended: Deferred[int]

    def send(self, number: int) -> None:
        """Send it a signal."""


StartProcess = Callable[[Sequence[str], Mapping[str, str]], Process]
"""Starts a command, with variables that are added to its environment."""


@define(slots=True, eq=False)
class ChildProcess:
    """Implements `Process`."""

    _process: subprocess.Popen[bytes]
    ended: Deferred[int] = field(init=False)

    @classmethod
    def start(
        cls, reactor: Any, command: Sequence[str], environment: Mapping[str, str]
    ) -> ChildProcess:
        """
        Start a command.

        @raise OSError: it cannot be started.
        """
        whole = {**os.environ, **environment}
        started = cls(subprocess.Popen(list(command), env=whole))
        # A thread, since the reactor does not handle SIGCHLD here.
        started.ended = deferToThreadPool(
            reactor, reactor.getThreadPool(), started._wait
        )
        return started

    def _wait(self) -> int:
        status = self._process.wait()
        return status if status >= 0 else SIGNALLED - status

    def send(self, number: int) -> None:
        self._process.send_signal(number)

    def pass_on(self, number: int) -> None:
        """Pass on a signal that this process got."""
        # The terminal has sent it to both.
        if number != signal.SIGINT or not _in_foreground():
            self.send(number)


def _in_foreground() -> bool:
    """Whether signals of the terminal's keys reach this process."""
    try:
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    except OSError:
        return False
    finally:
        os.close(terminal)
