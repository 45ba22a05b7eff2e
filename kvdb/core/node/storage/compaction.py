"""
Keeps the log and the history within their limits, and gives their space back::

    log_compaction                       cuts the Raft log
    history_limit -> sweeper -> reclaim  compacts history, deletes it, frees its space

This module runs these steps in order, and does the last one: it asks the engine to give
the space of deleted data back to the file system, when `kvdb.core.node.storage.garbage`
finds that worthwhile, and on a full disk for whatever was removed.

Rule: once a member has found that its files are gone, it does none of these steps.
They could fail and stop it, and its open files may be the last copy of the data.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from kvdb.core.health import Condition, Health
from kvdb.core.node.raft_state import RaftObserver
from kvdb.core.node.storage.disk_health import TREND_TICKS, DiskHealth
from kvdb.core.node.storage.garbage import Garbage
from kvdb.core.node.storage.history_limit import HistoryLimit
from kvdb.core.node.storage.history_space import HistorySpace
from kvdb.core.node.storage.log_compaction import LogCompaction
from kvdb.core.node.storage.sweeper import Sweeper
from kvdb.core.node.storage.write_gate import WriteGate
from kvdb.core.raft.messages import Entry
from kvdb.core.store.engine.base import EngineDamaged, EngineUnreadable
from kvdb.core.store.store import Store

log = Logger(namespace="kvdb.node")

DELETION_WAIT_SECONDS: Final = 10.0
"""The longest time for which deletions wait for the space of earlier ones.  A busy
member may always be reclaiming some, and a lease must end nevertheless."""

RECLAIM_SECONDS: Final = 60.0
"""For this many seconds after a disk was last full, the storage engine is still asked
to give the space of deleted data back to the file system.  Clients usually continue to
delete keys after the disk has stopped being full."""

READ_FAILURE_LOG_SECONDS: Final = 10.0
"""The least time between two log messages about failed reads of the store."""


@define(slots=True, eq=False)
class Compaction(RaftObserver):
    """
    Runs the compaction of the log and of the history, and reclaims their space.

    @ivar gate: holds deletions back until the space of earlier ones has returned.
    @ivar space: says how much history the disks can keep.
    """

    clock: IReactorTime
    store: Store
    health: Health
    disk: DiskHealth
    gate: WriteGate
    space: HistorySpace
    garbage: Garbage
    log_compaction: LogCompaction
    history_limit: HistoryLimit
    sweeper: Sweeper
    _next_read_failure_log: float = field(default=0.0, init=False)
    _reclaim_until: float = 0.0
    _reclaim_in: int | None = None  # ticks
    _last_reclaim_state: tuple[bool, int, int] = (False, 0, 0)
    _deletions_wait_until: float = field(default=0.0, init=False)

    def halted(self, why: str) -> None:
        self.sweeper.stop()

    def applied(self, entries: Sequence[Entry], commands: int) -> None:
        if Condition.DATA_GONE in self.health.conditions:
            return
        self.log_compaction.applied(entries)
        if commands:
            self.sweeper.applied(commands)

    def ticked(self) -> None:
        """
        Do the periodic work: shorten the Raft log if a flush of the store has finished,
        delete some revisions that were already compacted, and on the leader propose a
        compaction if the history of keys exceeds its limits.
        """
        if Condition.DATA_GONE in self.health.conditions:
            self.sweeper.stop()
            self._log_read_failure()
            return
        self.log_compaction.ticked()
        self.sweeper.ticked()
        self.store.continue_count()
        # The engine has recorded such an error, and the next tick tries again.
        with suppress(EngineUnreadable, EngineDamaged):
            self.space.check()
            self._schedule_reclaim()
            self._collect_garbage()
            self._run_scheduled_reclaim()
            self.history_limit.ticked()
        now = self.clock.seconds()
        if now >= self._deletions_wait_until or not self._is_space_returning():
            self._deletions_wait_until = now + DELETION_WAIT_SECONDS
            self.gate.note_reclaimed()
        self._log_read_failure()

    def _schedule_reclaim(self) -> None:
        """
        If free space is short, schedule a request to the storage engine to give the
        space of deleted data back to the file system.
        """
        store, now = self.store, self.clock.seconds()
        disk = self.disk
        is_full = disk.full or self.gate.others_full
        if is_full:
            self._reclaim_until = now + RECLAIM_SECONDS
        if disk.full is not None:
            self.log_compaction.free_space()
        is_urgent = now < self._reclaim_until
        # A new format may sweep more of what is already compacted.
        state = is_urgent, store.compacted_revision, store.format_version
        is_due = self.space.is_reclaim_due
        if state != self._last_reclaim_state and store.is_swept:
            self._last_reclaim_state = state
            is_due = is_due or is_urgent
        if is_due and self._reclaim_in is None:
            self._reclaim_in = TREND_TICKS

    def _collect_garbage(self) -> None:
        """Flush the store, or schedule a reclaim, if its deleted data calls for it."""
        garbage, disk = self.garbage, self.disk
        if self.store.engine.damage.reason:
            # A compaction that meets the corrupt block would stop the engine, and so a
            # member that can still vote.
            return
        garbage.check(self.clock.seconds())
        if (
            garbage.is_flush_due
            and not self.log_compaction.is_flushing
            and disk.is_safe_to_flush()
        ):
            self.log_compaction.begin_flush()
        if garbage.is_reclaim_due and self._reclaim_in is None:
            self._reclaim_in = TREND_TICKS

    def _run_scheduled_reclaim(self) -> None:
        """
        Ask the storage engine to give the space of deleted data back to the file
        system, if such a request is scheduled and its delay has passed.

        The engine flushes first, and a flush that runs out of space ends the process.
        The delay is the time needed to measure how fast the disk is filling.
        """
        if self._reclaim_in:
            self._reclaim_in -= 1
        elif self._reclaim_in == 0 and self.disk.is_safe_to_flush():
            self.space.note_reclaim()
            self.garbage.note_reclaim()
            self._reclaim_in = None
            self.store.engine.reclaim()

    def _is_space_returning(self) -> bool:
        """Whether history is being compacted, swept, or dropped from the files."""
        store = self.store
        return (
            self.history_limit.is_compacting
            or not store.is_swept
            or self._reclaim_in is not None
            or (store.engine.is_reclaiming and not store.engine.is_reclaim_deferred)
        )

    def _log_read_failure(self) -> None:
        """Log the last failed read of the store, whichever work or request met it."""
        damage, now = self.store.engine.damage, self.clock.seconds()
        if damage.read_failure and now >= self._next_read_failure_log:
            log.error("{why}", why=damage.read_failure)
            damage.read_failure = ""
            self._next_read_failure_log = now + READ_FAILURE_LOG_SECONDS
