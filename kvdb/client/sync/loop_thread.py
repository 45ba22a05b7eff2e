"""
The thread that runs the watches, kept leases and recipes of blocking clients.

Rules:

* a process has one such thread, which starts when a client first needs it;
* a forked child starts its own, and uses nothing that it inherited.  It is recognized
  by its process id, because uWSGI forks without running Python's fork hooks;
* a call whose caller is interrupted is cancelled, so that it cleans up;
* what closes something works wherever Python destroys objects: in any thread, also this
  one, and while it is exiting, when this thread has been stopped.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent import futures
from typing import Any, Final, Protocol, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvdb.client.binding import INHERITED
from kvdb.client.network.loop_reactor import LoopReactor
from kvdb.client.sync.callers import LOOP_THREAD_NAME, Exiting

T = TypeVar("T")

CLEANUP_SECONDS: Final = 1.0
"""Seconds to wait for an interrupted call to clean up."""


class Runner(Protocol):
    """
    The interface through which a blocking client runs the Twisted client's coroutines
    and waits for their results.
    """

    def run(self, work: Coroutine[Any, Any, T], seconds: float | None = None) -> T:
        """
        Wait for `work`, and return or raise its result.

        @param seconds: the timeout; none by default.
        @raise TimeoutError: `work` took longer than `seconds`, and was cancelled.
        @raise Exiting: Python is exiting.
        """

    def end(self, work: Coroutine[Any, Any, object]) -> None:
        """
        Run `work`, which closes a client, watch or lease, and wait for it only if the
        calling thread can wait.
        """


class LoopThread:
    """
    The asyncio event loop, in a daemon thread, that does the I/O of blocking clients.

    @ivar reactor: for the clients; used in this thread only.
    @ivar lock: held while a client is created for this thread.
    """

    def __init__(self) -> None:
        # Unlike epoll, poll has no state in the kernel that a child could change.
        self._loop = asyncio.SelectorEventLoop(selectors.PollSelector())
        self.reactor = LoopReactor(self._loop)
        self.lock = threading.Lock()
        self._process = os.getpid()
        self._thread = threading.Thread(
            target=self._loop.run_forever, name=LOOP_THREAD_NAME, daemon=True
        )
        # A child that is forked in C while this thread holds or wants the GIL waits
        # for it forever.  So let the thread become idle before the caller goes on.
        is_running = threading.Event()
        self._loop.call_soon(is_running.set)
        self._thread.start()
        is_running.wait()

    @property
    def is_inherited(self) -> bool:
        """Whether the thread belongs to a parent process."""
        return self._process != os.getpid()

    def run(self, work: Coroutine[Any, Any, T], seconds: float | None = None) -> T:
        if sys.is_finalizing():
            work.close()
            raise Exiting
        if self.is_inherited:
            work.close()
            raise RuntimeError(INHERITED)
        if threading.get_ident() == self._thread.ident:
            work.close()
            raise RuntimeError(
                "a function that the client calls cannot call the client"
            )
        result: futures.Future[T] = futures.Future()
        working: Deferred[T] | None = None

        def begin() -> None:
            nonlocal working
            working = begun(work, seconds, self.reactor)
            working.addCallbacks(
                result.set_result, lambda failure: result.set_exception(failure.value)
            )

        def cancel() -> None:
            if working is not None:
                working.cancel()

        try:
            self._loop.call_soon_threadsafe(begin)
            return result.result()
        except BaseException:
            if not result.done():
                self._loop.call_soon_threadsafe(cancel)
                futures.wait((result,), CLEANUP_SECONDS)
            raise

    def end(self, work: Coroutine[Any, Any, object]) -> None:
        if sys.is_finalizing():
            work.close()  # the connections end with the process
        elif threading.get_ident() == self._thread.ident and not self.is_inherited:
            leave(work)
        else:
            self.run(work)

    def call_in_thread(self, function: Callable[[], T]) -> Deferred[T]:
        """
        Call a function of the program in a new daemon thread, where it can block
        without delaying any client.  Cancelling the Deferred does not stop the thread.
        """
        result: Deferred[T] = Deferred()

        def call() -> None:
            outcome: T | Failure
            try:
                outcome = function()
            except BaseException:
                outcome = Failure()
            self._loop.call_soon_threadsafe(result.callback, outcome)

        threading.Thread(target=call, name="kvdb-callback", daemon=True).start()
        return result


def runner_here(runner: Runner) -> Runner:
    """Return `runner`, or in a forked child the thread that takes its place."""
    is_inherited = isinstance(runner, LoopThread) and runner.is_inherited
    return loop_thread() if is_inherited else runner


def leave(work: Coroutine[Any, Any, object]) -> None:
    """Begin `work` without waiting for it; its errors are ignored."""
    Deferred.fromCoroutine(work).addErrback(lambda _: None)


def begun(
    work: Coroutine[Any, Any, T], seconds: float | None, reactor: Any
) -> Deferred[T]:
    """
    Start `work`, and return a Deferred that fails with `TimeoutError` after `seconds`.
    """

    def late(result: object, _: float) -> object:
        if isinstance(result, Failure) and result.check(CancelledError):
            raise TimeoutError(f"not done within {seconds:g} s")
        return result

    working = Deferred.fromCoroutine(work)
    if seconds is not None:
        working.addTimeout(seconds, reactor, late)
    return working


# Both are keyed by process id.  So a child takes no lock that was held at the fork, and
# its ancestors' threads stay referenced, whose work Python would otherwise finalize.
_threads: Final[dict[int, LoopThread]] = {}
_starting: Final[dict[int, threading.Lock]] = {}


def loop_thread() -> LoopThread:
    """
    Return the I/O thread of this process's blocking clients, starting it if necessary.

    @raise Exiting: the thread would have to start while Python is exiting.
    """
    process = os.getpid()
    if process not in _threads:
        if sys.is_finalizing():
            raise Exiting
        with _starting.setdefault(process, threading.Lock()):
            if process not in _threads:
                _threads[process] = LoopThread()
    return _threads[process]
