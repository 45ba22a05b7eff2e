"""
Runs a job in a reactor, until it ends or a signal cancels it.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from attrs import define, field
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvdb.common.resolver import Resolver
from kvdb.tools.cli.runtime.console import INTERRUPTED
from kvdb.tools.cli.runtime.processes import BeforeStop, ChildProcess
from kvdb.tools.cli.runtime.signals import handle_signals, status_of
from kvdb.tools.transfer.caller import Readable


@define(slots=True, eq=False)
class Input:
    """
    Wraps standard input, so that a signal handler can see whether a read is blocking.

    @ivar is_waited_for: whether a read is blocking the process.
    @ivar is_interrupted: whether a signal has come, after which no read may block.
    """

    _file: Readable
    is_waited_for: bool = False
    is_interrupted: bool = False

    def read(self, size: int = -1) -> bytes:
        """Read up to `size` bytes, or to the end."""
        self.is_waited_for = True
        try:
            if self.is_interrupted:
                # The reactor cannot cancel the job while this read blocks it.
                raise CancelledError
            return self._file.read(size)
        finally:
            self.is_waited_for = False


@define(slots=True, eq=False)
class Run:
    """
    Runs a job in the process's reactor.  The signals that end a command cancel it, or
    are passed on to the process that it runs.
    """

    reactor: Any
    _input: Input
    _doing: Deferred[int] | None = None
    _signalled: int = 0
    _results: list[Any] = field(factory=list)
    _process: ChildProcess | None = None
    _held: list[int] | None = None

    def start(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        before_stop: BeforeStop | None = None,
    ) -> ChildProcess:
        """Start `command` as a child process, to which later signals are forwarded."""
        if self._signalled:
            raise CancelledError
        held: list[int] = []
        self._held = held  # a signal may come before the process is known here
        try:
            process = ChildProcess.start(
                self.reactor, command, environment, before_stop
            )
            # The cleanup after a server is brief, and a signal during it must not
            # replace the server's exit status.
            if before_stop is None:
                process.ended.addBoth(self._process_ended)
            self._process = process
        finally:
            self._held = None
            for number in held:
                self._signal(number, None)
        return process

    def _process_ended(self, status: Any) -> Any:
        self._process = None
        return status

    def run(self, work: Callable[[], Any]) -> int:
        """
        Run `work`, and return its exit status.

        @raise Exception: any error of `work`.
        """
        handle_signals(self._signal)
        self.reactor.installNameResolver(Resolver(self.reactor.callFromThread))
        self.reactor.callWhenRunning(self._begin, work)
        self.reactor.run(installSignalHandlers=False)
        [result] = self._results
        if self._signalled:
            return status_of(self._signalled)
        if isinstance(result, Failure):
            result.raiseException()
        return int(result)

    def _begin(self, work: Callable[[], Any]) -> None:
        self._doing = Deferred.fromCoroutine(work())
        self._doing.addBoth(self._done)
        if self._signalled:
            self._cancel()

    def _done(self, result: Any) -> None:
        if isinstance(result, Failure) and result.check(CancelledError):
            result = INTERRUPTED
        self._results.append(result)
        self.reactor.stop()

    def _signal(self, number: int, frame: Any) -> None:
        if self._held is not None:
            self._held.append(number)
            return
        if self._process is not None:
            self._process.pass_on(number)
            return
        if self._signalled and number == signal.SIGHUP:
            return  # both the terminal and the shell send one
        if self._signalled:
            os._exit(status_of(number))  # the second signal: exit immediately
        self._signalled = number
        self._input.is_interrupted = True
        if self._input.is_waited_for:
            raise CancelledError  # otherwise the blocking read would resume
        self.reactor.callFromThread(self._cancel)

    def _cancel(self) -> None:
        if self._doing is not None:  # otherwise `_begin` cancels it
            self._doing.cancel()
