"""
Virtual time: one event queue for all machines, and a clock for each of them.

Everything happens in events, which run in the order of their times, and at equal
times in the order in which they were scheduled.  So a seed reproduces its run.

Each machine has its own monotonic clock, which may run fast or slow.  Events of a
paused machine wait; those of a stopped one are dropped.

An event normally takes no time.  To simulate a slow CPU, a clock can advance whenever
the program reads it; timers then wait until virtual time has caught up with the clock.
On a machine that `blocks`, all other events wait for that too.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any, Final

from attrs import define, field
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from zope.interface import implementer

Work = Callable[..., Any]


ROUNDING_SECONDS: Final = 1e-6
"""By how many seconds a simulated timer may fire early, to allow for rounding."""

MAX_BUSY_SECONDS: Final = 1.0
"""How far a slow CPU can put a machine's clock ahead of virtual time."""

MAX_TURNS_AT_ONCE: Final = 1000
"""How many timers without a delay a machine may set at one moment of virtual time,
before the next one waits for the CPU time that it has used."""

MANY_TURNS_SECONDS: Final = 0.01
"""The least CPU time that `MAX_TURNS_AT_ONCE` turns of a simulated machine use."""


@implementer(IDelayedCall)
class Timer:
    """A delayed call on a simulated machine's clock, as `callLater` returns it."""

    __slots__ = ("_args", "_clock", "_kw", "_token", "_work", "called", "time")

    def __init__(
        self, clock: MachineClock, work: Work, args: Any, kw: dict[str, Any]
    ) -> None:
        self._clock = clock
        self._work: Work | None = work
        self._args = args
        self._kw = kw
        self._token = 0
        self.time = 0.0
        self.called = False

    def start(self, delay: float) -> None:
        """Schedule this timer to fire after `delay` seconds on its machine's clock."""
        clock = self._clock
        self.time = clock.peek() + delay
        self._token += 1
        if clock.work_seconds:
            delay += clock.busy_seconds
        elif not delay and clock.count_turn() > MAX_TURNS_AT_ONCE:
            # Timers from a time with a slow CPU still wait when that has ended.  A
            # program that polls for one would otherwise keep virtual time from passing.
            delay = max(clock.busy_seconds, MANY_TURNS_SECONDS)
        clock.timeline.at(
            clock.timeline.now + delay / clock.rate, self._due, self._token, clock.life
        )

    def _due(self, token: int, life: int) -> None:
        clock = self._clock
        if token != self._token or life != clock.life or self._work is None:
            return
        if clock.paused or clock.is_blocked:
            clock.waiting.append((self._due, (token, life)))
            return
        left = self.time - clock.peek()
        if left > ROUNDING_SECONDS:  # the clock has become slower meanwhile
            clock.timeline.after(left / clock.rate, self._due, token, life)
            return
        self.called = True
        # Rounding must not make the clock show less than the timer's due time.
        clock.reached = max(clock.reached, self.time)
        work, self._work = self._work, None
        work(*self._args, **self._kw)
        clock.end_event()

    def getTime(self) -> float:
        return self.time

    def _check(self) -> None:
        if self.called:
            raise AlreadyCalled
        if self._work is None:
            raise AlreadyCancelled

    def cancel(self) -> None:
        self._check()
        self._work = None

    def reset(self, secondsFromNow: float) -> None:
        self._check()
        self.start(secondsFromNow)

    def delay(self, secondsLater: float) -> None:
        self._check()
        self.start(self.time + secondsLater - self._clock.peek())

    def active(self) -> bool:
        return self._work is not None


@define(slots=True, eq=False)
class Timeline:
    """
    The virtual time of a simulation, and the queue of events of all its machines.

    @ivar now: virtual time, in seconds.
    @ivar events: how many have run.
    """

    now: float = 0.0
    events: int = 0
    stopped: bool = False
    _heap: list[tuple[float, int, Work, tuple[Any, ...]]] = field(factory=list)
    _count: int = 0

    def at(self, when: float, work: Work, *args: Any) -> None:
        """Schedule `work` for a time; a past time means now."""
        self._count += 1
        heappush(self._heap, (max(when, self.now), self._count, work, args))

    def after(self, delay: float, work: Work, *args: Any) -> None:
        """Schedule `work` to run after `delay` virtual seconds."""
        self.at(self.now + delay, work, *args)

    def run(self, until: float) -> None:
        """Run events up to the time `until`, or until `stop`."""
        heap = self._heap
        self.stopped = False
        while heap and heap[0][0] <= until and not self.stopped:
            self.now, _, work, args = heappop(heap)
            self.events += 1
            work(*args)
        if not self.stopped:
            self.now = max(self.now, until)

    def stop(self) -> None:
        """Make `run` return after the current event."""
        self.stopped = True


@implementer(IReactorTime)
@define(slots=True, eq=False)
class MachineClock:
    """
    The clock and timers of one simulated machine, which can drift, pause and stop.

    @ivar rate: the clock's speed relative to virtual time.
    @ivar life: increases when the machine stops; events of earlier lives are dropped.
    @ivar waiting: events that were due while it was paused or blocked.
    @ivar worked: called after each event.
    @ivar reached: the lowest time that it may show.
    @ivar work_seconds: the CPU time that the program uses between two readings of the
        clock.
    @ivar blocks: whether the time that an event uses delays all later events, as in a
        reactor.  Otherwise it delays only timers.
    @ivar is_blocked: whether events wait now for the time that the last one has used.
    """

    timeline: Timeline
    worked: Callable[[], None]
    rate: float = 1.0
    life: int = 0
    paused: bool = False
    waiting: list[tuple[Work, tuple[Any, ...]]] = field(factory=list)
    reached: float = 0.0
    work_seconds: float = 0.0
    blocks: bool = field(default=False, kw_only=True)
    is_blocked: bool = field(default=False, kw_only=True)
    _base: float = 0.0
    _since: float = 0.0
    _turns: int = 0
    _turns_at: float = 0.0

    def seconds(self) -> float:
        if self.work_seconds and self.busy_seconds < MAX_BUSY_SECONDS:
            self.spend(self.work_seconds)
        return self.peek()

    def spend(self, seconds: float) -> None:
        """Make the current event take `seconds` longer."""
        self.reached = self.peek() + seconds

    def count_turn(self) -> int:
        """Count a timer without a delay, and return how many were set at this time."""
        if self._turns_at != self.timeline.now:
            self._turns, self._turns_at = 0, self.timeline.now
        self._turns += 1
        return self._turns

    def end_event(self) -> None:
        """Finish an event, and hold back the next one for the time that it has used."""
        self.worked()
        if self.blocks and not self.is_blocked and self.busy_seconds > ROUNDING_SECONDS:
            self.is_blocked = True
            self.timeline.after(self.busy_seconds / self.rate, self._unblock, self.life)

    def _unblock(self, life: int) -> None:
        if life == self.life:
            self.is_blocked = False
            while self.waiting and not (self.paused or self.is_blocked):
                work, args = self.waiting.pop(0)
                work(*args)

    def peek(self) -> float:
        """Read the clock from outside the machine, which costs it no CPU time."""
        now = self._base + (self.timeline.now - self._since) * self.rate
        return now if now > self.reached else self.reached

    @property
    def busy_seconds(self) -> float:
        """How far the clock is ahead because of the CPU time that was used."""
        return self.peek() - self._base - (self.timeline.now - self._since) * self.rate

    def run_at(self, rate: float) -> None:
        """
        Change this clock's speed.  If it gets faster, timers that are already set fire
        late.
        """
        self._base = self.peek()
        self._since = self.timeline.now
        self.rate = rate

    def callLater(self, delay: float, callable: Work, *args: Any, **kw: Any) -> Timer:
        timer = Timer(self, callable, args, kw)
        timer.start(delay)
        return timer

    def getDelayedCalls(self) -> list[Timer]:
        """Raise `NotImplementedError`: a simulated clock does not list its timers."""
        raise NotImplementedError

    def pause(self) -> None:
        """Hold back all events until `resume`."""
        self.paused = True

    def resume(self) -> None:
        """Run the events that were due during the pause."""
        self.paused = False
        waiting, self.waiting = self.waiting, []
        for work, args in waiting:
            self.timeline.after(0, work, *args)

    def end(self) -> None:
        """Drop all events: the machine has stopped."""
        self.life += 1
        self.paused = self.is_blocked = False
        self.waiting = []

    def arrange(self, work: Work, *args: Any) -> None:
        """Run `work` on this machine now, or once it is neither paused nor blocked."""
        if self.paused or self.is_blocked:
            self.waiting.append((self.arrange, (work, *args)))
        else:
            work(*args)
            self.end_event()
