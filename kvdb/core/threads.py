"""
Starts threads on a machine that may refuse them.

A start fails while the machine is short of memory, or the process is at its limit of
tasks.  That usually passes, so a member must neither stop nor stay without the thread.

Rules:

* Work that can be repeated fails with `NoThread`, and its caller tries again.
* Other work waits for a `RetriedThread`, whose owner repeats the start.
* This module does not import Twisted, because short commands of `kvdbctl` use it.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock, Thread


class NoThread(OSError):
    """The system has refused to start a thread.  A later attempt may succeed."""

    def __init__(self) -> None:
        super().__init__(
            "no thread can be started now: the machine is short of memory, or the"
            " process is at its limit of tasks"
        )


def start_thread(
    name: str, work: Callable[[], object], *, daemon: bool = True
) -> Thread:
    """
    Run `work` in a new thread, and return that thread.

    @param daemon: whether the process exits without waiting for the thread.
    @raise NoThread: the thread was not started.
    """
    try:
        thread = Thread(target=work, name=name, daemon=daemon)
        thread.start()
    except (RuntimeError, MemoryError):
        raise NoThread from None
    return thread


class RetriedThread:
    """
    A thread that runs `work` once, from the first call of `try_start` that succeeds.

    @param daemon: whether the process exits without waiting for the thread.
    @ivar thread: the thread; None until it has started.
    """

    def __init__(
        self, name: str, work: Callable[[], object], *, daemon: bool = True
    ) -> None:
        self.name = name
        self.thread: Thread | None = None
        self._work: Callable[[], object] | None = work
        self._daemon = daemon
        self._starting = Lock()

    def try_start(self) -> bool:
        """Start the thread if that is still due, and return whether it has started."""
        # It does not wait for the lock, because a signal handler may re-enter it.
        if self._work is not None and self._starting.acquire(blocking=False):
            try:
                if (work := self._work) is not None:
                    self.thread = start_thread(self.name, work, daemon=self._daemon)
                    self._work = None  # which would keep its owner from being freed
            except NoThread:
                pass
            finally:
                self._starting.release()
        return self.thread is not None

    def join(self, seconds: float | None = None) -> bool:
        """
        Wait up to `seconds` for the thread to end, and return whether it has.  A thread
        that has not started counts as ended, and will not start any more.
        """
        with self._starting:
            self._work = None
        if self.thread is None:
            return True
        self.thread.join(seconds)
        return not self.thread.is_alive()
