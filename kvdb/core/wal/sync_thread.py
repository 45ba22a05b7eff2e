"""
A thread that runs blocking work, such as syncs, outside the reactor thread.

A caller may let the reactor thread wait for the result, which on a fast disk costs less
than being woken for it.  The wait ends after `QUICK_SECONDS`, so a disk that hangs does
not block the reactor, and after a slow sync the reactor does not wait for a while.

If the system refuses to start the thread, work waits for it as for a slow disk.
"""

from __future__ import annotations

from collections.abc import Callable
from queue import SimpleQueue
from threading import Lock as ThreadLock
from typing import Any, Final, Protocol

from attrs import Factory, define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.core.threads import NoThread, RetriedThread

log = Logger(namespace="kvdb.server")

START_RETRY_SECONDS: Final = 0.1
"""The interval between attempts to start a thread that the system has refused."""

QUICK_SECONDS: Final = 0.002
"""
The longest time for which the reactor thread waits for a sync.  For a sync this fast,
waiting costs less than being woken for the result.
"""

FIRST_PAUSE_SECONDS: Final = 0.02
"""
The reactor thread normally blocks briefly for a small sync.  After a sync that was too
slow for that, it does not block for syncs for this many seconds.
"""

LONGEST_PAUSE_SECONDS: Final = 64.0
"""
The longest period for which the reactor thread, after slow syncs, gives up blocking
briefly for a sync's result.  The period starts at `FIRST_PAUSE_SECONDS`, and doubles
each time that the first sync after it is slow too.
"""


@define(slots=True, eq=False)
class ThreadStarter:
    """
    Starts threads, and repeats the starts that fail every `START_RETRY_SECONDS`.

    @ivar reactor: the reactor in whose thread the methods are called.
    """

    reactor: Any
    _retries: dict[RetriedThread, IDelayedCall] = field(factory=dict, init=False)

    def start(self, thread: RetriedThread) -> None:
        """Start `thread` as soon as the system allows it, unless it has started."""
        if not thread.try_start() and thread not in self._retries:
            log.warn(
                "the thread {name} is delayed: {why}", name=thread.name, why=NoThread()
            )
            self._retry(thread)

    def _retry(self, thread: RetriedThread) -> None:
        if thread.try_start():
            self._retries.pop(thread, None)
        else:
            retry = self.reactor.callLater(START_RETRY_SECONDS, self._retry, thread)
            self._retries[thread] = retry

    def stop(self) -> None:
        """Try the delayed starts for the last time."""
        retries, self._retries = self._retries, {}
        for thread, retry in retries.items():
            retry.cancel()
            thread.try_start()


class SyncThread(Protocol):
    """Runs syncs outside the reactor thread."""

    def run(
        self, work: Callable[[], None], *, may_wait: bool = False
    ) -> Deferred[None]:
        """
        Run `work` after all work submitted earlier; the Deferred fires when it is done.

        @param may_wait: whether the caller may be blocked briefly, so that for fast
            work the Deferred has already fired on return.
        """


@define(slots=True, eq=False)
class _Job:
    """
    One call queued for the sync thread, and the hand-over of its result.

    @ivar ended: a lock that the thread releases when the work is done.
    @ivar claim: a lock that the thread takes when the work is done, and that the caller
        takes when it stops waiting.  The side that finds it taken fires `done`.
    """

    work: Callable[[], None]
    done: Deferred[None] = field(factory=Deferred)
    failure: Failure | None = None
    ended: ThreadLock = field(factory=ThreadLock)
    claim: ThreadLock = field(factory=ThreadLock)


@define(slots=True, eq=False)
class OneThread:
    """
    A dedicated thread that runs syncs in order, started on first use.

    @ivar reactor: the reactor in whose thread the results are delivered.
    """

    reactor: Any
    _queued: int = 0
    _queue: SimpleQueue[_Job | None] = field(factory=SimpleQueue)
    _thread: RetriedThread | None = None
    _pause: float = FIRST_PAUSE_SECONDS
    _paused_until: float = 0.0
    _starter: ThreadStarter = field(
        default=Factory(lambda self: ThreadStarter(self.reactor), takes_self=True),
        init=False,
    )

    def try_start(self) -> bool:
        """Start the thread unless it runs, and return False if the system refuses."""
        return self._current_thread().try_start()

    def _current_thread(self) -> RetriedThread:
        if self._thread is None:
            self._thread = RetriedThread("sync", self._work)
        return self._thread

    def run(
        self, work: Callable[[], None], *, may_wait: bool = False
    ) -> Deferred[None]:
        if self._thread is None or self._thread.thread is None:
            self._starter.start(self._current_thread())
        job = _Job(work)
        job.ended.acquire()
        will_wait = (
            may_wait
            and not self._queued
            and self.reactor.seconds() >= self._paused_until
        )
        if not will_wait:
            job.claim.acquire()
        self._queued += 1
        self._queue.put(job)
        if will_wait:
            self._wait(job)
        return job.done

    def _wait(self, job: _Job) -> None:
        job.ended.acquire(timeout=QUICK_SECONDS)
        if job.claim.acquire(blocking=False):
            self._paused_until = self.reactor.seconds() + self._pause
            self._pause = min(2 * self._pause, LONGEST_PAUSE_SECONDS)
        else:
            self._pause = FIRST_PAUSE_SECONDS
            self._done(job)

    def _done(self, job: _Job) -> None:
        self._queued -= 1
        if job.failure is None:
            job.done.callback(None)
        else:
            job.done.errback(job.failure)

    def stop(self) -> None:
        """End the thread after the work already queued."""
        self._starter.stop()
        if self._thread is not None and self._thread.thread is not None:
            self._queue.put(None)
        self._thread = None

    def _work(self) -> None:
        while (job := self._queue.get()) is not None:
            try:
                job.work()
            except BaseException:
                job.failure = Failure()
            if job.claim.acquire(blocking=False):
                job.ended.release()
            else:
                self.reactor.callFromThread(self._done, job)
