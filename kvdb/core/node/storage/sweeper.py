"""
Deletes ("sweeps") compacted history from the store.

Each member sweeps in slices: whenever it is free (`kvdb.common.lanes.FreeTime`), and
otherwise at each tick and with each write.  It first waits a bounded time for watches
that are about to read that history.

The sweeps of a busy member have a bounded share of its time.  So with slow reads, or
while its store lags, they may fall behind the writes, until the member is free or its
disk is short of space.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvdb.common.lanes import LANE_SECONDS, FreeTime, Lane
from kvdb.core.node.raft_state import RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.storage.history_space import HistorySpace
from kvdb.core.store.engine.base import SLOW_BACKLOG, EngineUnreadable
from kvdb.core.store.store import Store
from kvdb.core.wal.log import WriteAheadLog

SLICE_EVENTS: Final = 500
"""How many changes of keys are deleted from the store's history in one slice, after a
compaction has made them obsolete.  A member without free time does one slice at each
tick of its timer."""

ENOUGH_FREE_SLICES: Final = 20
"""How many of the short slices in a member's free time replace the slice of one tick,
which would delay a request for longer."""

URGENT_SLICE_EVENTS: Final = 5000
"""How many obsolete changes of keys are deleted from the store's history at each tick
while the disk is running out of space."""

SWEEP_AHEAD: Final = 4
"""Under load, compacted history is deleted faster than new history is written, by the
fraction 1 / `SWEEP_AHEAD`, so that the deletion catches up."""

PAUSE_PER_OVERRUN: Final = 2
"""On a slow disk even the shortest sweep overruns its time limit.  Unless space is
short, the sweeps of a busy member then pause for so many times the excess."""

MAX_PAUSE_SECONDS: Final = 0.25
"""The longest such pause, so that one stall of the disk delays sweeps only briefly."""

SWEEP_WAIT_SECONDS: Final = 30.0
"""The longest time for which watches delay the deletion of compacted history."""


@define(slots=True, eq=False)
class Sweeper:
    """
    Paces the deletion of the changes of keys that a compaction has made obsolete.

    @ivar space: says whether the disks are short of space, so that nothing may wait.
    @ivar is_watched: returns whether a watch is about to read compacted history.
    @ivar fail: stops the member after an unexpected error in its free time.
    """

    clock: IReactorTime
    settings: NodeSettings
    store: Store
    log: WriteAheadLog
    raft: RaftState
    space: HistorySpace
    is_watched: Callable[[], bool]
    fail: Callable[[Failure], None]
    _free_time: FreeTime = field(init=False)
    # The sweeps at a tick and after applying may fall into one turn of the reactor, so
    # they share one time limit.
    _lane: Lane = field(init=False)
    _paused_until: float = field(default=0.0, init=False)
    _free_slices: int = field(default=0, init=False)  # since the last tick
    _is_waiting: bool = field(default=False, init=False)  # for watches, in this tick
    _waited: float = field(default=0.0, init=False)  # seconds, since all was last swept

    def __attrs_post_init__(self) -> None:
        self._lane = Lane(self.clock)
        self._free_time = FreeTime(
            self.clock, self.log.last_index, self._is_writing, self._sweep_while_free
        )

    def stop(self) -> None:
        """Stop sweeping in the member's free time."""
        self._free_time.stop()

    def applied(self, commands: int) -> None:
        """Sweep a little more history than `commands` applied commands have added."""
        changes = commands + min(self.store.take_joined(), SLICE_EVENTS)
        if self._sweep_in_lane(changes + changes // SWEEP_AHEAD):
            self._wake_free_time()

    def ticked(self) -> None:
        """Sweep one slice, unless the member's free time has done as much."""
        slices, self._free_slices = self._free_slices, 0
        self._is_waiting = False
        if self.space.is_short:
            self._sweep_in_lane(URGENT_SLICE_EVENTS)
        elif slices < ENOUGH_FREE_SLICES and self._sweep_in_lane(SLICE_EVENTS):
            self._wake_free_time()

    def _sweep_in_lane(self, events: int) -> bool:
        """Like `_sweep`, within the time that the sweeps of a busy member share."""
        if self.store.is_swept:  # for speed, this reads no clock
            return self._sweep(events, self._lane.is_over)
        began = self.clock.seconds()
        is_paused = began < self._paused_until and not self.space.is_short
        if is_paused or self._lane.is_over():
            return True
        has_more = self._sweep(events, self._lane.is_over)
        ended = self.clock.seconds()
        pause = PAUSE_PER_OVERRUN * (ended - began - LANE_SECONDS)
        self._paused_until = ended + min(pause, MAX_PAUSE_SECONDS)
        return has_more

    def _sweep(self, events: int, is_over: Callable[[], bool]) -> bool:
        """
        Delete from the store about `events` past changes of keys that a compaction has
        made obsolete, and return whether more can be deleted at once.

        @param is_over: tells whether to stop early.
        """
        store = self.store
        if store.is_swept:
            self._waited = 0.0
        # Reading a corrupt block here would stop a member that can still vote.
        elif not (store.engine.damage.reason or self._waits_for_watches()):
            with suppress(EngineUnreadable):  # a later slice reads the same again
                return store.compact_slice(events, is_over)
        return False

    def _waits_for_watches(self) -> bool:
        """Whether to sweep nothing before the next tick, because a watch would end."""
        if self.space.is_short:
            return False
        if (
            not self._is_waiting
            and self._waited < SWEEP_WAIT_SECONDS
            and self.is_watched()
        ):
            self._is_waiting = True
            self._waited += self.settings.tick
        return self._is_waiting

    def _wake_free_time(self) -> None:
        if self.raft.running:
            self._free_time.wake()

    def _is_writing(self) -> bool:
        return self.log.last_index() > self.store.applied_index

    def _sweep_while_free(self, is_over: Callable[[], bool]) -> bool:
        """Sweep one slice in the member's free time; return whether to continue."""
        # Deletions are writes to the engine.  They must not be the reason why clients'
        # writes are slowed down, or why a flush begins that finds no space.
        if self.space.is_short or self.store.engine.backlog >= SLOW_BACKLOG // 2:
            return False
        self._free_slices += 1
        try:
            return self._sweep(SLICE_EVENTS, is_over)
        except Exception:
            self.fail(Failure())  # this runs outside the pump, which would catch it
            return False
