"""
A thread that runs blocking work, such as syncs, outside the reactor thread.

A caller may let the reactor thread wait for the result, which on a fast disk costs less
than being woken for it.  The wait ends after `QUICK_SECONDS`, so a disk that hangs does
not block the reactor, and after a slow sync the reactor does not wait for a while.
"""

from __future__ import annotations

from collections.abc import Callable
from queue import SimpleQueue
from threading import Lock as ThreadLock
from threading import Thread
from typing import Any, Final, Protocol

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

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
    _thread: Thread | None = None
    _pause: float = FIRST_PAUSE_SECONDS
    _paused_until: float = 0.0

    def run(
        self, work: Callable[[], None], *, may_wait: bool = False
    ) -> Deferred[None]:
        if self._thread is None:
            self._thread = Thread(target=self._work, name="sync", daemon=True)
            self._thread.start()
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
        if self._thread is not None:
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
