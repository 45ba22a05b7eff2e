"""
The one rule by which a member shares its reactor: work that may come in any amount runs
in a lane, and each lane has a short time in every turn (iteration) of the reactor.

::

    peers, the Raft tick, results of syncs ------------------------------> run at once
    other work --> has its lane time left in this turn? --yes------------> runs at once
                                                         `--no--> queue --> a later turn

Rules:

* A turn lasts no longer than the times of its lanes, plus one piece of work in each.
  Work that has no lane therefore waits for no more than that.
* Each lane has its own time and its own queue, so a flood of one kind of work does not
  hold up another kind.
* A queue is served in order, and each turn serves at least its first item.
* A piece of work that reads many records ends by time (`time_limit`), because any of
  them may have to come from the disk.
* Only the clock and `callLater` of the given reactor are used, so lanes work on any
  reactor, and in virtual time.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final, Protocol

from attrs import define, field
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime

LANE_SECONDS: Final = 0.01
"""How long one kind of work may run in a turn of the reactor.  It is long enough for a
batch of some hundred ordinary requests, and far shorter than the heartbeat interval."""


class Waiting(Protocol):
    """Work that was postponed to a later turn of the reactor."""

    def next_turn(self) -> None:
        """Continue the postponed work, because its lane has time for it now."""


@define(slots=True, eq=False)
class _Turn:
    done: Deferred[None]

    def next_turn(self) -> None:
        self.done.callback(None)


@define(slots=True, eq=False)
class Lane:
    """
    The time that one kind of work has in each turn of the reactor, and the queue of
    that work which found the time used up.

    @ivar measured: whether the current turn is being timed.
    @ivar seconds: the lane's time in each turn.
    """

    clock: IReactorTime
    measured: bool = False
    _waiting: OrderedDict[Waiting, None] = field(factory=OrderedDict)
    _next_turn_call: IDelayedCall | None = None
    _deadline: float = 0.0
    seconds: float = field(default=LANE_SECONDS, kw_only=True)

    def __attrs_post_init__(self) -> None:
        self._deadline = self.clock.seconds() + self.seconds

    def is_over(self) -> bool:
        """Whether the lane has used up its time in this turn of the reactor."""
        # Only a timer shows where a turn ends, and one for each request would be slow.
        # So none is set before the last deadline, which can double the lane's time.
        if self.clock.seconds() < self._deadline:
            return False
        if self.measured:
            return True
        self._start_measuring()
        return False

    def _start_measuring(self) -> None:
        self._deadline = self.clock.seconds() + self.seconds
        self._next_turn_call = self.clock.callLater(0, self._serve_waiting)
        self.measured = True

    def shorten(self, seconds: float) -> None:
        """Leave the lane at most `seconds` more in this turn of the reactor."""
        if not self.measured:
            self._start_measuring()
        self._deadline = min(self._deadline, self.clock.seconds() + seconds)

    def wait(self, connection: Waiting) -> None:
        """Queue `connection`, so that its `next_turn` is called in a later turn."""
        self._waiting[connection] = None
        if not self.measured:
            self._start_measuring()

    def turn(self) -> Deferred[None]:
        """Return a Deferred that fires when the lane has time, which may be at once."""
        if not self.is_over():
            return succeed(None)
        turn = _Turn(Deferred(lambda _: self.forget(turn)))
        self.wait(turn)
        return turn.done

    def forget(self, connection: Waiting) -> None:
        """Remove `connection` from the queue, if it waits there."""
        # Ending the measurement for others too would renew the lane's time whenever a
        # connection closes.
        if connection in self._waiting:
            del self._waiting[connection]
            if not self._waiting and self._next_turn_call is not None:
                self._next_turn_call.cancel()
                self._next_turn_call = None
                self.measured = False

    def _serve_waiting(self) -> None:
        """Let postponed work continue, in order, until the lane's time is used up."""
        self._next_turn_call = None
        self.measured = False
        waiting = self._waiting
        if waiting:
            self._start_measuring()
        # Work that queues itself again gets its next slice in the next turn.
        for _ in range(len(waiting)):
            connection, _nothing = waiting.popitem(last=False)
            connection.next_turn()
            if not waiting or self.is_over():
                break


def time_limit(clock: IReactorTime) -> Callable[[], bool]:
    """
    Return a function that tells whether `LANE_SECONDS` have passed since this call.  It
    ends a slice of work whose items are quick only if they are in memory.
    """
    deadline = clock.seconds() + LANE_SECONDS
    return lambda: clock.seconds() >= deadline
