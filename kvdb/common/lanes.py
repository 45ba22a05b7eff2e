"""
How long work shares the reactor with everything else.  There are three ways to pause::

    Lane        says when work continues: it has a short time in every turn (iteration)
                of the reactor, and a queue for the work that finds this time used up
    time_limit  says when one slice of work ends, where the caller arranges the next
    FreeTime    runs work only while the member has nothing else to do

    peers, the Raft tick, results of syncs ------------------------------> run at once
    other work --> has its lane time left in this turn? --yes------------> runs at once
                                                         `--no--> queue --> a later turn

`Turns` holds the lanes in which clients are served.

For a client's request, `await turns.turn()` between slices.  Give the member's own work
a `Lane` if it must keep up.  Count the items that a slice examines, including those
that it skips.  Do not pause with `callLater(0)`, which is only for gathering what
arrives in one turn, or for leaving a caller that must not be re-entered.

Rules:

* A turn lasts no longer than the times of its lanes, plus one slice of work in each.
  Work that has no lane therefore waits for no more than that.
* Each lane has its own time and its own queue, so a flood of one kind of work does not
  hold up another kind.
* A queue is served in order, and each turn serves at least its first item.
* A slice that reads many records ends by time, because any of them may have to come
  from the disk.  It also ends by a count, because no time passes in the simulator.
* Only the clock and `callLater` of the given reactor are used, so all of this works on
  any reactor, and in virtual time.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvdb.common.large_reads import LargeReads
from kvdb.common.tasks import Wait, wait_for
from kvdb.common.waiting import Waiting, WaitingTask

LANE_SECONDS: Final = 0.01
"""How long one kind of work may run in a turn of the reactor.  It is long enough for a
batch of some hundred ordinary requests, and far shorter than the heartbeat interval."""

TURN_SECONDS: Final = 0.001
"""How long one iteration ("turn") of the reactor's event loop may spend on bulk work.
It is short because a write needs about five iterations on the leader, and is delayed in
each."""

FREE_SLICE_SECONDS: Final = 0.0001
"""The time after which a slice of background work takes no further items.  Finishing
those that it has taken may last a few times as long."""

QUIET_SECONDS: Final = 0.002
"""How long background work pauses after a member has had other work.  A client that
sends one write after another has sent its next one by then."""

IDLE_TURN_SECONDS: Final = 0.0001
"""A turn of the reactor that is shorter than this has served no request."""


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

    def count_waiting(self) -> int:
        """Return how many pieces of work wait for a later turn."""
        return len(self._waiting)

    def turn(self) -> Wait[None]:
        """In a task, wait until the lane has time, which may be at once."""
        return wait_for(self.later_turn() if self.is_over() else None)

    def later_turn(self) -> Deferred[None]:
        """Return a Deferred that fires when the lane has time in a later turn."""
        turn = WaitingTask(Deferred(lambda _: self.forget(turn)))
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
        waiting = self._waiting
        self.measured = bool(waiting)
        if not waiting:
            return
        self._deadline = self.clock.seconds() + self.seconds
        try:
            # Work that queues itself again gets its next slice in the next turn.
            for _ in range(len(waiting)):
                connection, _nothing = waiting.popitem(last=False)
                connection.next_turn()
                if not waiting or self.is_over():
                    break
        finally:
            # Only now, so that the calls which the work has scheduled, such as sending
            # its output, run before it produces more.
            self._next_turn_call = self.clock.callLater(0, self._serve_waiting)


@define(slots=True, eq=False)
class Turns(Lane):
    """
    The lane of bulk work, which also holds the lanes of short requests.

    Bulk work is ranges, long responses, and requests that a client has pipelined.
    Short requests never wait behind it.  On the fast path, the write of one key and the
    read of a short value that is in memory have no lane, because postponing them would
    cost about as much as serving them.

    @ivar requests: the lane in which all other requests of the HTTP API begin.
    @ivar probes: the lane of health checks and operators' requests.
    @ivar streams: the lane of the input of HTTP/2 connections.
    @ivar reads: the lane of reads of single keys, which may have to wait for the disk.
    @ivar renewals: the lane in which renewals of leases begin, and read their keys.
    @ivar large_reads: where bulk work waits for memory, and not for time.
    @ivar note_pile_up: is told whether the input of clients piles up unread
        (`kvdb.common.unread_input`).
    """

    seconds: float = field(default=TURN_SECONDS, kw_only=True)
    note_pile_up: Callable[[bool], None] = field(default=lambda _: None, kw_only=True)
    requests: Lane = field(init=False)
    probes: Lane = field(init=False)
    streams: Lane = field(init=False)
    reads: Lane = field(init=False)
    renewals: Lane = field(init=False)
    large_reads: LargeReads = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.requests, self.probes = Lane(self.clock), Lane(self.clock)
        self.streams, self.reads = Lane(self.clock), Lane(self.clock)
        self.renewals, self.large_reads = Lane(self.clock), LargeReads(self)

    def is_over(self) -> bool:
        """
        Whether bulk work has used up its time in this turn of the reactor.  The time
        counts from the first call in the turn, since a timer costs little beside a
        slice.
        """
        if not self.measured:
            self._start_measuring()
        return self.clock.seconds() >= self._deadline

    def forget(self, connection: Waiting) -> None:
        """Remove `connection` from the queues of all lanes."""
        Lane.forget(self, connection)
        for lane in (
            self.requests,
            self.probes,
            self.streams,
            self.reads,
            self.renewals,
            self.large_reads,
        ):
            lane.forget(connection)


def time_limit(
    clock: IReactorTime, seconds: float = LANE_SECONDS
) -> Callable[[], bool]:
    """
    Return a function that tells whether `seconds` have passed since this call.  It ends
    a slice of work whose items are quick only if they are in memory.
    """
    deadline = clock.seconds() + seconds
    return lambda: clock.seconds() >= deadline


@define(slots=True, eq=False)
class FreeTime:
    """
    Repeats a slice of background work for as long as the member has nothing else to do.

    ::

        wake --> wait QUIET_SECONDS --> time one turn of the reactor --idle--> one slice
                         ^                    |busy          ^                     |
                         `--------------------'              `-----more remains----'

    A lane would give the work its time in every turn, and a write, which needs several
    turns, would wait for it in each.  Here a request waits for at most one slice.  A
    member may never be free, so the owner of the work also advances it by other means.

    @param last_index: returns the index of the last entry in the log.
    @param is_writing: returns whether a write is in flight.  It may be so for long, so
        nothing polls meanwhile, and the owner calls `wake` when entries are applied.
    @param work: does one slice, and returns whether it should be called again.  Its
        argument tells whether the time of the slice is used up.
    """

    _clock: IReactorTime
    _last_index: Callable[[], int]
    _is_writing: Callable[[], bool]
    _work: Callable[[Callable[[], bool]], bool]
    _call: IDelayedCall | None = field(default=None, init=False)
    _index_at_pause: int = field(default=0, init=False)

    def wake(self) -> None:
        """Start the work once the member is free, unless that is already arranged."""
        if self._call is None:
            self._index_at_pause = self._last_index()
            self._call = self._clock.callLater(QUIET_SECONDS, self._time_turn)

    def stop(self) -> None:
        """Do no more of the work until `wake` is called."""
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _time_turn(self) -> None:
        self._call = self._clock.callLater(0, self._end_turn, self._clock.seconds())

    def _end_turn(self, began: float) -> None:
        self._call = None
        was_busy = self._clock.seconds() - began > IDLE_TURN_SECONDS
        if self._is_writing():
            return
        if was_busy or self._last_index() != self._index_at_pause:
            self.wake()
        elif self._work(time_limit(self._clock, FREE_SLICE_SECONDS)):
            self._time_turn()
