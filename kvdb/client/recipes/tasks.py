"""
Background work of the recipes: starting it, waiting for it, and stopping it.

Rule: work that waits is resumed or cancelled from the reactor, never from inside other
work.  Twisted cannot cancel a coroutine that is on the current call stack.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Coroutine
from typing import Any, Generic, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

T = TypeVar("T")


def is_discarded() -> bool:
    """
    Whether the garbage collector is closing the calling coroutine, for example after a
    test has dropped its in-memory cluster.  The coroutine's cleanup must not wait then.
    """
    error = sys.exception()
    if not isinstance(error, GeneratorExit) or error.__traceback__ is None:
        return False
    # An asynchronous generator that is closed early handles a GeneratorExit too, but
    # its cleanup can wait, and must end the recipes that the generator has started.
    return bool(error.__traceback__.tb_frame.f_code.co_flags & inspect.CO_COROUTINE)


class Flag:
    """A condition that is set once, and for which any number of coroutines can wait."""

    def __init__(self, reactor: Any) -> None:
        self.is_set = False
        self._reactor = reactor
        self._waiting: dict[Deferred[None], None] = {}

    def set(self, _: object = None) -> None:
        """Set the flag.  The argument is ignored, so that this can be a callback."""
        self.is_set = True
        for waiting in tuple(self._waiting):
            self._reactor.callLater(0, _wake, waiting)

    async def wait(self, seconds: float | None = None) -> bool:
        """Wait until the flag is set or `seconds` have passed; return `is_set`."""
        if self.is_set:
            return True
        waiting: Deferred[None] = Deferred()
        self._waiting[waiting] = None
        late = None
        if seconds is not None:
            late = self._reactor.callLater(seconds, _wake, waiting)
        try:
            await waiting
        finally:
            del self._waiting[waiting]
            if late is not None and late.active():
                late.cancel()
        return self.is_set


def _wake(waiting: Deferred[None]) -> None:
    if not waiting.called:
        waiting.callback(None)


class Task(Generic[T]):
    """
    A coroutine that runs in the background.

    @ivar ended: set when the coroutine has ended, including its cleanup.
    """

    def __init__(self, reactor: Any, work: Coroutine[Any, Any, T]) -> None:
        self.ended = Flag(reactor)
        self._reactor = reactor
        self._is_stopped = False
        self._outcome: T | Failure | None = None
        self._running = Deferred.fromCoroutine(work)
        self._running.addBoth(self._end)

    def _end(self, outcome: T | Failure) -> None:
        is_cancelled = isinstance(outcome, Failure) and outcome.check(CancelledError)
        if not (self._is_stopped and is_cancelled):
            self._outcome = outcome
        self.ended.set()

    async def stop(self) -> None:
        """Cancel the coroutine, and wait until it has cleaned up."""
        if is_discarded():
            return
        if not self._is_stopped and not self.ended.is_set:
            self._is_stopped = True
            self._reactor.callLater(0, self._running.cancel)
        await self.ended.wait()

    async def result(self) -> T | None:
        """
        Wait for the coroutine, and return or raise its result; None if it was stopped.
        Cancelling this call stops the coroutine.
        """
        try:
            await self.ended.wait()
        finally:
            await self.stop()
        if isinstance(self._outcome, Failure):
            self._outcome.raiseException()
        return self._outcome


class Tasks:
    """The running tasks of one client's recipes, which end when the client closes."""

    def __init__(self, reactor: Any, running: dict[Task[Any], None]) -> None:
        self._reactor = reactor
        self._running = running

    def start(self, work: Coroutine[Any, Any, T]) -> Task[T]:
        """Run `work` in the background."""
        task = Task(self._reactor, work)
        self._running[task] = None
        task._running.addCallback(lambda _: self._running.pop(task))
        return task

    async def stop(self) -> None:
        """Stop all tasks at the same time, and wait until they have cleaned up."""
        while running := list(self._running):
            for stopping in [Deferred.fromCoroutine(one.stop()) for one in running]:
                await stopping


async def sleep(reactor: Any, seconds: float) -> None:
    """Wait for `seconds` by the clock of `reactor`."""
    await deferLater(reactor, seconds)
