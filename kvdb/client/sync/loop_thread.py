"""
The thread that runs the watches, kept leases and recipes of blocking clients.

Rules:

* a process has one such thread, which starts when a client first needs it;
* a child process (`os.fork`) starts its own, and uses nothing that it inherited: the
  sockets and the selector are shared with its parent;
* a call whose caller is interrupted is cancelled, so that it cleans up;
* what closes something works wherever Python destroys objects: in any thread, also this
  one, and while it is exiting, when this thread has been stopped.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent import futures
from typing import Any, Final, Protocol, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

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
    @ivar is_inherited: whether the thread belongs to a parent process.
    """

    def __init__(self) -> None:
        self._loop = asyncio.SelectorEventLoop()
        self.reactor = LoopReactor(self._loop)
        self.lock = threading.Lock()
        self.is_inherited = False
        self._thread = threading.Thread(
            target=self._loop.run_forever, name=LOOP_THREAD_NAME, daemon=True
        )
        self._thread.start()

    def run(self, work: Coroutine[Any, Any, T], seconds: float | None = None) -> T:
        if sys.is_finalizing():
            work.close()
            raise Exiting
        if self.is_inherited:
            work.close()
            raise RuntimeError("opened before the process was forked: open it again")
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
        elif threading.get_ident() == self._thread.ident:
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


class _Process:
    """
    The I/O thread of this process's blocking clients, and those left over by forks.

    @ivar inherited: the `LoopThread` objects of ancestor processes.  They stay
        referenced, because Python would otherwise close their event loops.
    """

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.thread: LoopThread | None = None
        self.inherited: list[LoopThread] = []

    def forked(self) -> None:
        """
        Set the inherited I/O thread aside in a forked child, where it no longer runs.
        """
        self.lock = threading.Lock()
        if self.thread is not None:
            self.thread.is_inherited = True
            self.inherited.append(self.thread)
            self.thread = None


_process: Final = _Process()
os.register_at_fork(after_in_child=_process.forked)


def loop_thread() -> LoopThread:
    """
    Return the I/O thread of this process's blocking clients, starting it if necessary.

    @raise Exiting: the thread would have to start while Python is exiting.
    """
    thread = _process.thread
    if thread is None:
        if sys.is_finalizing():
            raise Exiting
        with _process.lock:
            thread = _process.thread = _process.thread or LoopThread()
    return thread
