"""
The clock of the client's timers and deadlines.

A lease ends by the cluster's clock, whatever happens to the time of day here.  If the
client's clock could be set back, or stood still while the machine is suspended, the
client would believe in a lock that another client has taken.

Rules:

* this module imports nothing of Twisted, so that every transport can use it;
* the clock of a test, such as Twisted's `Clock`, keeps its virtual time.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

LONGEST_SLEEP: Final = 1.0
"""
Seconds that an event loop may sleep while a timer is pending.  The system does not
count a suspension towards a sleep, so timers are late by at most this after one.
"""

CHECK_SECONDS: Final = 0.1
"""Seconds between two checks for timers that a Twisted reactor has failed to run."""

# Linux counts a suspension only in CLOCK_BOOTTIME, and macOS counts it in
# CLOCK_MONOTONIC, which `time.monotonic` does not use there.
_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
_elapsed = time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
_ORIGIN: Final = time.time() - _elapsed()


def now() -> float:
    """
    Return the seconds by a clock that cannot be set, and that includes suspensions.  It
    agrees with `time.time` until the time of day is changed.
    """
    return _ORIGIN + _elapsed()


class Timer:
    """A call that `SteadyReactor.callLater` has scheduled."""

    def __init__(
        self,
        reactor: Any,
        pending: dict[Timer, None],
        due: float,
        work: Callable[[], object],
    ) -> None:
        self._reactor = reactor
        self._pending = pending
        self._due = due
        self._work = work
        pending[self] = None
        self._schedule()

    def getTime(self) -> float:
        """Return the time by `now` at which the call is due."""
        return self._due

    def active(self) -> bool:
        """Whether the call has been neither made nor cancelled."""
        return self in self._pending

    def cancel(self) -> None:
        """Cancel the call, which must be active."""
        self._call.cancel()
        del self._pending[self]

    def reschedule(self) -> None:
        """Tell the reactor again how long it is until the call is due."""
        self._call.cancel()
        self._schedule()

    def _schedule(self) -> None:
        self._call = self._reactor.callLater(max(self._due - now(), 0), self._run)

    def _run(self) -> None:
        if now() < self._due:  # the time of day was set forward
            self._schedule()
        else:
            del self._pending[self]
            self._work()


class SteadyReactor:
    """
    A program's Twisted reactor, with `seconds` and `callLater` by the clock of `now`.

    The reactor's own timers follow the time of day.  After that is set back, none of
    them runs, so only another thread can notice.  That thread runs while timers are
    pending.
    """

    seconds = staticmethod(now)

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._pending: dict[Timer, None] = {}
        self._lock = threading.Lock()
        self._checker: threading.Thread | None = None
        self._is_woken = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def callLater(
        self, delay: float, work: Callable[..., object], *args: Any, **kwargs: Any
    ) -> Timer:
        """Call `work` in the reactor after `delay` seconds."""
        call = partial(work, *args, **kwargs)
        timer = Timer(self._reactor, self._pending, now() + delay, call)
        with self._lock:
            if self._checker is None or not self._checker.is_alive():  # after a fork
                self._checker = threading.Thread(
                    target=self._check, name="kvdb-clock", daemon=True
                )
                self._checker.start()
        return timer

    def _check(self) -> None:
        while True:
            time.sleep(CHECK_SECONDS)
            with self._lock:
                if not self._pending:
                    self._checker = None
                    return
            if not self._is_woken and self._overdue():
                self._is_woken = True
                self._reactor.callFromThread(self._reschedule)

    def _overdue(self) -> list[Timer]:
        moment = now()
        return [timer for timer in self._pending.copy() if timer.getTime() <= moment]

    def _reschedule(self) -> None:
        self._is_woken = False
        for timer in sorted(self._overdue(), key=Timer.getTime):
            timer.reschedule()


_steady: Final[WeakValueDictionary[int, SteadyReactor]] = WeakValueDictionary()


def steady(reactor: Any) -> Any:
    """
    Return a `SteadyReactor` for a real Twisted reactor that follows the time of day.
    Any other clock is returned as it is.
    """
    base = sys.modules.get("twisted.internet.base")
    if base is None or not isinstance(reactor, base.ReactorBase):
        return reactor
    if reactor.seconds is now:
        return reactor
    return _steady.setdefault(id(reactor), SteadyReactor(reactor))
