"""
Compaction of the log and of history.

The log may be cut up to the index that is durable in the store.  The engine is asked to
flush, and polled until it has; then the log is cut up to the index that was applied
when the flush began, less a tail for followers that are slightly behind.  The data is
not copied, whatever its size, and writes wait for the flush only if the log reaches its
bound (`kvdb.node.log_bound`).  A leader keeps more for a member that is catching up:
entries cut while a snapshot is being sent would require another snapshot, and so on for
as long as there are writes.

History is cut by a command that the leader proposes, so that every member forgets the
same revisions; the space is freed in slices.  Clients can propose it too; if
`history_revisions` is 0, only they do.

On a full disk both give way to writes: the log keeps no tail, and the engine is asked
for the space of what was removed.  The leader cuts all history once the disk has stayed
full, or keys are deleted to make room: their values are in it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from attrs import define, field
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvdb.node.disk_health import TREND_TICKS
from kvdb.node.history_age import revision_at
from kvdb.node.pump import Pump, PumpObserver
from kvdb.node.settings import NO_HISTORY
from kvdb.node.timestamps import time_ms_of
from kvdb.store.commands import Compact, Outcome
from kvdb.store.engine.base import EngineDamaged
from kvdb.store.history import MARK_BYTES

log = Logger(namespace="kvdb.node")

SLICE_EVENTS: Final = 500
"""Events of history deleted at each tick, if there are any to delete."""

SWEEP_AHEAD: Final = 4
"""Under load history is deleted as fast as it grows, and faster by one part in this
many."""

HISTORY_SLACK: Final = 10
"""History is cut when it exceeds its bound by one part in this many."""

AGE_CHECK_SECONDS: Final = 60.0
"""The longest time between two cuts of history that is kept by time."""

FULL_SECONDS: Final = 10.0
"""For how long a full disk leaves history alone: space may come back, or another
member take over."""

GARBAGE: Final = 4
"""While space is low, it is reclaimed once one part in this many of the store was
discarded."""

RECLAIM_SECONDS: Final = 60.0
"""For how long after the disk was full the engine is still asked for space: deletions
go on after the first of them have made room."""


@define(slots=True, eq=False)
class Compaction(PumpObserver):
    """@ivar connected: returns the ids of the members that this one is connected to."""

    pump: Pump
    connected: Callable[[], Collection[int]]
    _entries: int = 0
    _flushing: bool = False
    _compacting: bool = False
    _next_age_check: float = 0.0
    _reclaim_until: float = 0.0
    _reclaim_in: int | None = None  # ticks
    _had_room_at: float = field(init=False)
    _deleted_bytes: int = 0  # before the disk was full
    _reclaimed_bytes: int = 0
    _seen: tuple[bool, int] = (False, 0)

    def __attrs_post_init__(self) -> None:
        self._had_room_at = self.pump.clock.seconds()

    def applied(self, entries: int, commands: int) -> None:
        self._entries += entries
        if not self._flushing and self._is_flush_due() and self.pump.disk.has_reserve():
            self._begin_flush()
        if commands:
            store = self.pump.store
            changes = commands + min(store.take_joined(), SLICE_EVENTS)
            self._sweep(changes + changes // SWEEP_AHEAD)

    def _sweep(self, events: int) -> None:
        """Delete about so many events of the history that was cut."""
        store = self.pump.store
        # Reading a corrupt block here would stop a member that can still vote.
        if not store.engine.damage.reason:
            store.compact_slice(events)

    def _is_flush_due(self) -> bool:
        """Whether enough was applied since the last flush began."""
        store, settings = self.pump.store, self.pump.settings
        if self._entries >= settings.snapshot_count:
            return True
        grown = self.pump.log.bytes_between(store.durable_index, store.applied_index)
        return grown >= settings.snapshot_bytes

    def _keep_log_bounded(self) -> None:
        """Cut a log that is at its bound, or flush: nothing more may be applied."""
        store, wal = self.pump.store, self.pump.log
        if wal.file_bytes >= self.pump.settings.max_log_bytes:
            # The log may hold what no member needs any more: after a restart, or once a
            # member has caught up.
            self._cut_behind(store.durable_index)
            if (
                store.applied_index == store.durable_index
                and self.pump.log_bound.is_reached()
            ):
                # No flush can help.  One burst was written as a single long segment,
                # and the tail would keep all of it.
                self._cut_behind(store.durable_index, keeps_tail=False)
        if (
            not self._flushing
            and store.applied_index > store.durable_index
            and (self._is_flush_due() or self.pump.log_bound.is_reached())
            and self.pump.disk.has_reserve()
        ):
            self._begin_flush()

    def _begin_flush(self) -> None:
        self._entries = 0
        self._flushing = True
        self.pump.store.begin_flush()

    def _free_space(self) -> None:
        """The disk is full: cut the log as far as possible."""
        store, wal = self.pump.store, self.pump.log
        settings, disk = self.pump.settings, self.pump.disk
        if self._flushing:
            return
        durable = store.poll_flush()
        self._cut_behind(durable)
        if not disk.has_reserve():
            wal.release_reserve()
            return
        is_long = (
            wal.size_bytes > settings.segment_bytes and wal.first_index() > durable
        )
        # Of history that is swept by then, nothing is written.
        is_cut = not store.history_bytes()
        is_due = disk.needs_flush() and is_cut and store.is_swept
        if (
            store.applied_index > durable
            and (is_long or is_due)
            and disk.keeps_reserve()
        ):
            self._begin_flush()

    def _reclaim(self) -> None:
        store, now = self.pump.store, self.pump.clock.seconds()
        disk = self.pump.disk
        is_full = disk.full or self.pump.gate.others_full
        if is_full:
            self._reclaim_until = now + RECLAIM_SECONDS
        if not (is_full and self.pump.leading):
            self._had_room_at = now
        if disk.full is not None:
            self._free_space()
        is_urgent = now < self._reclaim_until
        if not is_urgent:
            self._deleted_bytes = store.deleted_bytes
        state = is_urgent, store.compacted_revision
        if state == self._seen or not store.is_swept:
            return
        self._seen = state
        discarded = store.discarded_bytes()
        least = max(store.size_bytes // GARBAGE, self.pump.settings.segment_bytes)
        if is_urgent or (
            discarded - self._reclaimed_bytes > least and disk.low_space()
        ):
            self._reclaimed_bytes = discarded
            if self._reclaim_in is None:
                self._reclaim_in = TREND_TICKS

    def _ask_engine(self) -> None:
        """It flushes first, so wait until it shows how fast the disk fills."""
        if self._reclaim_in:
            self._reclaim_in -= 1
        elif self._reclaim_in == 0 and self.pump.disk.keeps_reserve():
            self._reclaim_in = None
            self.pump.store.engine.reclaim()

    def ticked(self) -> None:
        """Poll the flush; delete a slice of history."""
        if self._flushing:
            self._cut_log()
        self._keep_log_bounded()
        store = self.pump.store
        self._sweep(SLICE_EVENTS)
        store.continue_count()
        self._reclaim()
        self._ask_engine()
        if self.pump.leading and not self._compacting and self.pump.writer.full is None:
            target = self._history_target()
            if target > store.compacted_revision:
                self._compacting = True
                self.pump.write(Compact(target)).addBoth(self._compacted)

    def _history_target(self) -> int:
        """
        The revision to which history is to be cut; 0 if it is within its bounds, or is
        compacted only on request.
        """
        store, settings = self.pump.store, self.pump.settings
        bound, max_bytes = settings.history_revisions, settings.history_bytes
        target = 0
        if not (bound or settings.history_seconds):
            return target
        if bound == NO_HISTORY or self._history_gives_way():
            return store.revision
        kept = store.revision - store.compacted_revision
        if settings.history_seconds:
            target = self._expired_revision()
        elif kept > bound + bound // HISTORY_SLACK:
            target = store.revision - bound
        if store.history_bytes() > max_bytes + max_bytes // HISTORY_SLACK:
            target = max(target, store.history_within(max_bytes))
        return target

    def _expired_revision(self) -> int:
        """The oldest revision that history by time needs; 0 if no check is due."""
        now, kept = self.pump.clock.seconds(), self.pump.settings.history_seconds
        if now < self._next_age_check or self.pump.store.engine.damage.reason:
            return 0
        self._next_age_check = now + min(kept / HISTORY_SLACK, AGE_CHECK_SECONDS)
        try:
            return revision_at(
                self.pump.store, time_ms_of(self.pump.time_of_day() - kept)
            )
        except EngineDamaged:
            return 0  # this member is about to hand over to one that can read it

    def _history_gives_way(self) -> bool:
        store, now = self.pump.store, self.pump.clock.seconds()
        has_lasted = now - self._had_room_at >= FULL_SECONDS
        is_emptied = store.deleted_bytes - self._deleted_bytes >= MARK_BYTES
        is_due = has_lasted or is_emptied
        return is_due and store.history_bytes() > 0 and self.pump.disk.has_reserve()

    def _cut_log(self) -> None:
        store = self.pump.store
        durable = store.poll_flush()
        if store.flushing:
            return
        self._flushing = False
        self._cut_behind(durable)

    def _cut_behind(self, durable: int, *, keeps_tail: bool = True) -> None:
        """
        Cut the entries that are durable in the store, less a tail of entries and of
        bytes.
        """
        wal = self.pump.log
        if not wal.first_index() <= durable <= wal.last_index():
            # A log that ends before that index is waiting for disk space, to restart
            # after a snapshot.
            return
        target = self.pump.log_bound.cut_index(durable)
        if self.pump.disk.full is not None or not keeps_tail:
            target = durable
        target = min(target, self._spare(durable))
        if target < wal.first_index():
            return
        wal.compact(target)
        log.info(
            "the log was cut: it begins at index {first}, {size} bytes remain",
            first=wal.first_index(),
            size=wal.size_bytes,
        )

    def _spare(self, durable: int) -> int:
        """
        The index up to which no member that is catching up needs the log, or needs more
        of it than another copy of the store would take.  A small copy may be out of
        date once it has arrived, so `snapshot_bytes` are always kept for such a member.
        """
        if not self.pump.leading:
            return durable
        store, wal = self.pump.store, self.pump.log
        needed = durable
        for node in self.connected():
            progress = self.pump.status().progress.get(node)
            if progress is not None:
                # Otherwise a snapshot or a probe is being sent: it needs the entries
                # after that.
                has = progress.match if progress.replicates else progress.next - 1
                needed = min(needed, has)
        bound = max(store.size_bytes, self.pump.settings.snapshot_bytes)
        copy = wal.first_within(durable, bound) - 1
        return max(needed, copy)

    def _compacted(self, result: Outcome | Failure) -> None:
        self._compacting = False
        if isinstance(result, Failure):
            log.info(
                "could not compact history, will retry: {reason}",
                reason=result.getErrorMessage(),
            )
