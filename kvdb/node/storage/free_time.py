"""
Runs background work in the time that a member has free.

::

    wake --> wait QUIET_SECONDS --> time one turn of the reactor --idle--> one slice
                     ^                    |busy          ^                     |
                     `--------------------'              `-----more remains----'

A lane (`kvdb.common.lanes`) would give the work its time in every turn, and a write,
which needs several turns, would wait for it in each.

Rules:

* A request waits for at most one slice, the one during which it arrives.
* A member may never be free, so the owner of the work also advances it by other means.
* In virtual time every turn seems idle, so a slice must also end by a count.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from kvdb.node.raft_state import RaftState
from kvdb.store.store import Store
from kvdb.wal.log import WriteAheadLog

FREE_SLICE_SECONDS: Final = 0.0001
"""The time after which a slice of background work takes no further items.  Finishing
those that it has taken may last a few times as long."""

QUIET_SECONDS: Final = 0.002
"""How long background work pauses after a member has had other work.  A client that
sends one write after another has sent its next one by then."""

IDLE_TURN_SECONDS: Final = 0.0001
"""A turn of the reactor that is shorter than this has served no request."""


@define(slots=True, eq=False)
class FreeTime:
    """
    Repeats a slice of background work for as long as the member has nothing else to do.

    @param work: does one slice, and returns whether it should be called again.  Its
        argument tells whether the time of the slice is used up.
    """

    _clock: IReactorTime
    _store: Store
    _log: WriteAheadLog
    _raft: RaftState
    _fail: Callable[[Failure], None]
    _work: Callable[[Callable[[], bool]], bool]
    _call: IDelayedCall | None = field(default=None, init=False)
    _last_index: int = field(default=0, init=False)  # of the log, when the pause began

    def wake(self) -> None:
        """Start the work once the member is free, unless that is already arranged."""
        if self._call is None and self._raft.running:
            self._last_index = self._log.last_index()
            self._call = self._clock.callLater(QUIET_SECONDS, self._time_turn)

    def stop(self) -> None:
        """Do no more of the work until `wake` is called."""
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _time_turn(self) -> None:
        clock = self._clock
        self._call = clock.callLater(0, self._end_turn, clock.seconds())

    def _end_turn(self, began: float) -> None:
        self._call = None
        now, last_index = self._clock.seconds(), self._log.last_index()
        if last_index > self._store.applied_index:
            # A write is in flight.  It may be so for long, so the owner calls `wake`
            # when entries are applied, and nothing polls meanwhile.
            return
        if last_index != self._last_index or now - began > IDLE_TURN_SECONDS:
            self.wake()
            return
        deadline = now + FREE_SLICE_SECONDS
        try:
            if self._work(lambda: self._clock.seconds() >= deadline):
                self._time_turn()
        except Exception:
            self._fail(Failure())
