"""
Child processes that a command such as `lock` or `run` starts.

Each child leads a process group.  Signals go to that group and to the groups that its
descendants create.  While a child runs, the signals that `kvdbctl` gets are passed on
to it (`kvdb.tools.cli.runtime.reactor_run`).  The `PASSED_SIGNALS` ask for no stop, and
go to the child alone, because they would kill descendants that do not expect them.

A child that is asked to stop, or that a signal ends, counts as ended only when its
group is empty or killed.  If `kvdbctl` dies, a guard process kills the group.

A child with a `before_stop` function is a server.  SIGHUP asks it to reload, and is
treated like SIGUSR1.  A signal to stop reaches it after that function has returned, and
no SIGKILL follows, because only the sender knows how long a shutdown may take.

A child inherits the open files of the caller, and gets the terminal when it needs it.
Ctrl-Z suspends neither the child nor `kvdbctl`, which has a lease to renew.
"""

from __future__ import annotations

import math
import os
import signal
import subprocess
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

from attrs import define, field
from twisted.internet.defer import Deferred

from kvdb.common.portable import process_states
from kvdb.tools.cli.runtime.signals import (
    PASSED_SIGNALS,
    USER_SIGNALS,
    restore_handlers,
)
from kvdb.tools.cli.runtime.wrapping import inherited_environment

SIGNALLED: Final = 128
"""
A process that a signal ended gets this plus the signal's number as its exit status, as
in shells.
"""

STOP_SECONDS: Final = 10.0
"""Seconds that a child process has to exit after a forwarded signal, before SIGKILL."""

PROCESS_POLL_SECONDS: Final = 0.05
"""
Seconds between two polls of a child process.  Polling is needed because no event
reports that a process group is empty.
"""

TERMINAL_POLL_SECONDS: Final = 0.5
"""Seconds between two polls of a child's descendants, when running on a terminal."""

_GUARD: Final = 'read group && { read _; kill -s KILL -- "-$group"; }'
"""
The shell script of the guard process.  It reads the id of a process group, and kills
the group when its input ends, which happens if `kvdbctl` dies.
"""


class Process(Protocol):
    """
    A running process.

    @ivar ended: fires with its exit status.
    """

    ended: Deferred[int]

    def stop(self, seconds: float) -> None:
        """
        Send SIGTERM to the process and its descendants, and SIGKILL after `seconds`.
        """


BeforeStop = Callable[[], Coroutine[Any, Any, None]]
"""
The type of a function that prepares for the end of a server, in a bounded time.  It may
be called several times.
"""


class StartProcess(Protocol):
    """A function that starts a command as a process."""

    def __call__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        before_stop: BeforeStop | None = None,
    ) -> Process:
        """
        @param environment: additional variables.
        @param before_stop: makes the process a server, as this module describes.
        @raise OSError: the command cannot be started.
        """


def start_guarded(
    command: Sequence[str], **options: Any
) -> tuple[subprocess.Popen[bytes], subprocess.Popen[bytes]]:
    """
    Start a command, and return its process and its guard.  The guard kills the
    command's process group when the guard's input is closed.

    @param options: for `Popen`; they must give the command a group of its own.
    @raise OSError: the command cannot be started.
    """
    if signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # or exit statuses are discarded
    guard = subprocess.Popen(
        ["/bin/sh", "-c", _GUARD],
        bufsize=0,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    assert guard.stdin is not None, "it is a pipe"
    pipe = guard.stdin.fileno()
    try:
        # The child tells the guard before it runs the command, as this process may
        # die at any moment.  That takes no lock which another thread could hold.
        process = subprocess.Popen(
            list(command),
            preexec_fn=lambda: os.write(pipe, b"%d\n" % os.getpid()),  # noqa: PLW1509
            **options,
        )
    except OSError:
        guard.kill()  # the id that it got is free again
        guard.communicate()
        raise
    return process, guard


@define(slots=True, eq=False)
class ChildProcess:
    """A real child process in its own process group, which implements `Process`."""

    _reactor: Any
    _process: subprocess.Popen[bytes]
    _guard: subprocess.Popen[bytes]
    _before_stop: BeforeStop | None = None
    ended: Deferred[int] = field(factory=Deferred)
    _handlers: dict[int, Any] = field(factory=dict)
    _sent: set[int] = field(factory=set)
    _kill_at: float = math.inf
    _groups: set[int] = field(factory=set)
    _is_server_stopping: bool = False
    _needs_terminal: bool = False
    _has_terminal: bool = False
    _look_at: float = 0.0

    @classmethod
    def start(
        cls,
        reactor: Any,
        command: Sequence[str],
        environment: Mapping[str, str],
        before_stop: BeforeStop | None = None,
    ) -> ChildProcess:
        """
        Start a command.

        @raise OSError: it cannot be started.
        """
        whole = {**inherited_environment(), **environment}
        # Python opens all of its own descriptors so that they close at the start.
        process, guard = start_guarded(
            command, env=whole, process_group=0, close_fds=False
        )
        started = cls(reactor, process, guard, before_stop, groups={process.pid})
        started._take_signals()
        reactor.callLater(PROCESS_POLL_SECONDS, started._poll)
        return started

    def stop(self, seconds: float) -> None:
        self._kill_at = min(self._kill_at, self._reactor.seconds() + seconds)
        if signal.SIGTERM not in self._sent:
            self._ask_to_stop(signal.SIGTERM)

    def pass_on(self, number: int, frame: object = None) -> None:
        """
        Forward a signal that `kvdbctl` received to the child.  Unless the child is a
        server, set a deadline for SIGKILL.
        """
        if self._before_stop is None:
            self._ask_to_stop(number)
        elif number == signal.SIGHUP:
            self._tell(number, frame)
        else:
            self._is_server_stopping = True
            # A signal handler may have interrupted the reactor anywhere.
            self._reactor.callFromThread(
                lambda: Deferred.fromCoroutine(self._stop_server(number))
            )

    async def _stop_server(self, number: int) -> None:
        assert self._before_stop is not None, "the child is a server"
        try:
            await self._before_stop()
        finally:
            if number != signal.SIGINT:
                # A server ends its own workers, after they have finished their work.
                self._tell(number, None)
                self._tell(signal.SIGCONT, None)
            elif not self.ended.called:  # otherwise its id may be another's by now
                self._ask_to_stop(number)

    @property
    def _stop_seconds(self) -> float:
        """Seconds from a signal to stop until SIGKILL."""
        return math.inf if self._is_server_stopping else STOP_SECONDS

    def _ask_to_stop(self, number: int) -> None:
        self._kill_at = min(self._kill_at, self._reactor.seconds() + self._stop_seconds)
        self._sent.add(number)
        self._send(number)
        self._send(signal.SIGCONT)  # a suspended process handles no signal

    def _tell(self, number: int, frame: object) -> None:
        """Forward a signal to the child's own process, unless that has ended."""
        if self._process.returncode is None:
            with suppress(PermissionError, ProcessLookupError):
                os.kill(self._process.pid, number)

    def _take_signals(self) -> None:
        for number in PASSED_SIGNALS:
            # A preloaded library, such as a profiler, keeps the signals it handles.
            if number in USER_SIGNALS or signal.getsignal(number) is not None:
                self._handlers[number] = signal.signal(number, self._tell)
        for number in (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
            self._handlers[number] = signal.signal(number, signal.SIG_IGN)
        for number in (signal.SIGHUP, signal.SIGQUIT):
            # nohup ignores SIGHUP, but a server under it can still handle a reload.
            is_reload = number == signal.SIGHUP and self._before_stop is not None
            if is_reload or signal.getsignal(number) is not signal.SIG_IGN:
                self._handlers[number] = signal.signal(number, self.pass_on)

    def _send(self, number: int) -> bool:
        """
        Send signal `number` to the child's process groups, and return whether any
        process got it.
        """
        groups = _with_descendants(self._groups) if number else self._groups
        reached = set()
        for group in groups:
            with suppress(PermissionError, ProcessLookupError):
                os.killpg(group, number)
                reached.add(group)
        self._groups = reached
        return bool(reached)

    def _poll(self) -> None:
        # SIGKILL may come early, but must not come late.
        is_killed = self._reactor.seconds() + PROCESS_POLL_SECONDS >= self._kill_at
        if is_killed:
            self._send(signal.SIGKILL)
            if self._process.returncode is None:
                with suppress(PermissionError):  # it may have left its group
                    os.kill(self._process.pid, signal.SIGKILL)
        status = self._status()
        is_interrupted = status and self._has_terminal  # perhaps: Ctrl-C goes past us
        is_asked = self._sent or self._is_server_stopping
        has_crashed = status and (status < 0 or self._before_stop is not None)
        if status is not None and (has_crashed or is_asked or is_interrupted):
            if self._before_stop is not None and not is_asked:
                # The server is dead, although `ended` still waits for its workers.
                Deferred.fromCoroutine(self._before_stop())
            self.stop(self._stop_seconds)
            with suppress(ChildProcessError):  # process 1 inherits the orphans
                os.waitpid(-self._process.pid, os.WNOHANG)
            if self._send(0) and not is_killed:
                status = None
        if status is None:
            self._reactor.callLater(PROCESS_POLL_SECONDS, self._poll)
            return
        self._guard.kill()
        self._guard.communicate()
        _move_terminal(self._process.pid, os.getpgrp())
        restore_handlers(self._handlers)
        self.ended.callback(status if status >= 0 else SIGNALLED - status)

    def _status(self) -> int | None:
        """
        Return the child's exit status, or None while it runs, as `Popen.poll` does.  A
        child that the terminal has suspended is continued.
        """
        process = self._process
        if process.returncode is None:
            changed, how = os.waitpid(process.pid, os.WNOHANG | os.WUNTRACED)
            if changed and not os.WIFSTOPPED(how):
                process.returncode = os.waitstatus_to_exitcode(how)
            elif changed and os.WSTOPSIG(how) == signal.SIGTSTP:
                self._send(signal.SIGCONT)
            elif changed and os.WSTOPSIG(how) != signal.SIGSTOP:
                self._needs_terminal = True
        now = self._reactor.seconds()
        if now >= self._look_at and not self._has_terminal and os.isatty(0):
            self._look_at = now + TERMINAL_POLL_SECONDS
            found = process_states().values()
            self._needs_terminal |= any(
                one.is_suspended and one.group in self._groups for one in found
            )
        if self._needs_terminal and _move_terminal(os.getpgrp(), process.pid):
            self._needs_terminal, self._has_terminal = False, True
            self._send(signal.SIGCONT)
        return process.returncode


def _with_descendants(groups: set[int]) -> set[int]:
    """
    Return the process groups `groups`, and the groups that their processes have
    created, as the program `timeout` does.
    """
    found = process_states()
    made = {
        (found[one.parent].group, pid)
        for pid, one in found.items()
        if one.group == pid and one.parent in found
    }
    while more := {group for maker, group in made if maker in groups} - groups:
        groups = groups | more
    return groups


def _move_terminal(owner: int, to: int) -> bool:
    """
    Give the terminal to process group `to` if group `owner` has it.  Return whether it
    did.
    """
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        if os.tcgetpgrp(terminal.fileno()) == owner:
            os.tcsetpgrp(terminal.fileno(), to)
            return True
    return False
