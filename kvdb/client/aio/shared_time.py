"""
The time of an in-memory cluster that several asyncio event loops use.

Web frameworks' test clients run the application in another thread than the test, and
some start a new event loop for each request.  So the cluster belongs to no loop.

Rules:

* a client's timers run on the client's own event loop, because they complete futures
  and call the application;
* the members' timers run on whichever loop finds them due, and wait if none runs;
* every timer runs with one lock held, so only one thread at a time is inside a member.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from twisted.internet.base import DelayedCall

BLOCKED_SECONDS: Final = 1.0
"""
Seconds by which another thread's event loop may be late for a timer before advancing
the time no longer waits for that loop, which may itself be waiting for the advance.
"""


class Timers:
    """A set of timers with the interface of a reactor's clock, usable in any thread."""

    def __init__(self, shared: SharedTime, changed: Callable[[], None]) -> None:
        """@param changed: called when a timer may be due earlier than before."""
        self._shared = shared
        self._changed = changed
        self._calls: dict[DelayedCall, None] = {}

    def seconds(self) -> float:
        """Return the cluster's current time."""
        return self._shared.seconds()

    def callLater(
        self, delay: float, work: Callable[..., Any], *args: Any, **kwargs: Any
    ) -> DelayedCall:
        """Call `work` after `delay` seconds."""
        call = DelayedCall(
            self.seconds() + delay,
            work,
            args,
            kwargs,
            self._forget,
            lambda _: self._changed(),
            self.seconds,
        )
        with self._shared.lock:
            self._calls[call] = None
        self._changed()
        return call

    def getDelayedCalls(self) -> list[DelayedCall]:
        """Return the pending timers, the earliest first."""
        with self._shared.lock:
            return sorted(self._calls, key=DelayedCall.getTime)

    def next_due(self) -> float:
        """Return the time of the earliest timer; infinity if there is none."""
        with self._shared.lock:
            return min(map(DelayedCall.getTime, self._calls), default=float("inf"))

    def run_due(self) -> None:
        """Run the timers that are due now."""
        with self._shared.lock:
            now = self.seconds()
            for call in self.getDelayedCalls():
                if call.active() and call.getTime() <= now:
                    self._forget(call)
                    call.called = 1
                    call.func(*call.args, **call.kw)

    def _forget(self, call: DelayedCall) -> None:
        with self._shared.lock:
            self._calls.pop(call, None)


class LoopTimers(Timers):
    """The timers of the clients on one event loop, which also runs the members'."""

    def __init__(self, shared: SharedTime, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(shared, self.wake)
        self.loop = loop
        self._is_woken = False
        self._alarm: asyncio.TimerHandle | None = None

    def wake(self) -> None:
        """Make the event loop look at the timers again."""
        if not self._is_woken:
            self._is_woken = True
            with suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(self._run)

    def _run(self) -> None:
        self._is_woken = False
        members = self._shared.members
        try:
            members.run_due()
            self.run_due()
        finally:
            if self._alarm is not None:
                self._alarm.cancel()
            delay = min(members.next_due(), self.next_due()) - self.seconds()
            if delay != float("inf"):
                self._alarm = self.loop.call_later(max(delay, 0), self._run)


class SharedTime:
    """
    Real time that a test can move forward, with the timers of members and clients.

    @ivar lock: held while a timer runs.
    @ivar members: the timers of the cluster's members.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.members = Timers(self, self._wake_all)
        self._offset = time.time() - time.monotonic()
        self._loops: dict[asyncio.AbstractEventLoop, LoopTimers] = {}

    def seconds(self) -> float:
        """Return the seconds since 1970, plus those by which the time was advanced."""
        return time.monotonic() + self._offset

    def here(self) -> LoopTimers:
        """
        Return the timers of the running event loop.

        @raise RuntimeError: no event loop is running.
        """
        loop = asyncio.get_running_loop()
        with self.lock:
            if loop not in self._loops:
                self._loops = {one.loop: one for one in self._open_loops()}
                self._loops[loop] = LoopTimers(self, loop)
                self._loops[loop].wake()
            return self._loops[loop]

    async def advance(self, seconds: float) -> None:
        """Move the time forward by `seconds`, stopping at every timer to let it run."""
        own = self.here()
        end = self.seconds() + seconds
        while True:
            with self.lock:
                now = self.seconds()
                others = [
                    due
                    for one in self._open_loops()
                    if one is not own
                    and one.loop.is_running()
                    and (due := one.next_due()) > now - BLOCKED_SECONDS
                ]
                due = min(self.members.next_due(), own.next_due(), *others)
                self._offset += max(min(due, end) - now, 0)
            self._wake_all()
            # A real pause hands the interpreter to the other loop's thread.
            await asyncio.sleep(0.0001 if due in others else 0)
            if due > end:
                return

    def _open_loops(self) -> list[LoopTimers]:
        with self.lock:
            return [one for one in self._loops.values() if not one.loop.is_closed()]

    def _wake_all(self) -> None:
        for one in self._open_loops():
            one.wake()
