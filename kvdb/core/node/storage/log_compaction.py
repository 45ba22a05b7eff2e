"""
Cuts the Raft log behind what is durable in the store.

The engine is asked to flush, and polled until it has; then the log is cut up to the
index that was applied when the flush began, less a tail for followers that are slightly
behind.  On a full disk the log keeps no tail.  The data is not copied, whatever its
size, and writes wait for the flush only if the log reaches its bound
(`kvdb.core.node.storage.log_bound`).

A leader keeps more for a member that is catching up: entries cut while a snapshot is
being sent would require another snapshot, and so on for as long as there are writes.
Every member keeps the entries that continuous backup has not stored yet, up to a bound,
because it may have to ship them as the next leader.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

from attrs import define, field
from twisted.logger import Logger

from kvdb.core.node.raft_state import RaftState
from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.node.storage.log_bound import LogBound
from kvdb.core.raft.log import entries_size
from kvdb.core.raft.messages import Entry
from kvdb.core.store.history import MARK_BYTES
from kvdb.core.store.store import Store
from kvdb.core.wal.log import WriteAheadLog

log = Logger(namespace="kvdb.node")

LOW_SPACE_UNSHIPPED_BYTES: Final = 16 << 20
"""The most bytes of entries that stay in the log for continuous backup while free space
is low.  With none, a busy member would remove entries between two uploads, and each gap
would abort the full backup that the previous one has started."""


@define(slots=True, eq=False)
class LogCompaction:
    """
    Flushes the store, and removes the entries that this makes unnecessary.

    @ivar note_flush: called when a flush begins.
    @ivar connected: returns the ids of the members that this one is connected to.
    @ivar shipped_index: returns the last entry that continuous backup has stored, or
        None if that is off.
    @ivar is_flushing: whether a flush has begun, and the log is not yet cut behind it.
    """

    settings: NodeSettings
    store: Store
    log: WriteAheadLog
    raft: RaftState
    disk: DiskHealth
    log_bound: LogBound
    note_flush: Callable[[], None]
    connected: Callable[[], Collection[int]]
    shipped_index: Callable[[], int | None]
    is_flushing: bool = field(default=False, init=False)
    _entries_since_flush: int = field(default=0, init=False)
    _bytes_since_flush: int = field(default=0, init=False)

    def applied(self, entries: Sequence[Entry]) -> None:
        """Count newly applied `entries`, and begin a flush if they make one due."""
        self._entries_since_flush += len(entries)
        self._bytes_since_flush += entries_size(entries)
        if not self.is_flushing and self._is_flush_due() and self.disk.has_reserve():
            self.begin_flush()

    def ticked(self) -> None:
        """Cut the log if a flush has finished, or if the log is at its size limit."""
        if self.is_flushing:
            self._cut_log()
        self._keep_log_bounded()

    def _is_flush_due(self) -> bool:
        """
        Whether enough entries or bytes were applied to start another flush of the
        store.
        """
        return (
            self._entries_since_flush >= self.settings.snapshot_count
            or self._bytes_since_flush >= self.settings.snapshot_bytes
        )

    def _keep_log_bounded(self) -> None:
        """
        If the Raft log is at its size limit, remove old entries from it, or start the
        flush of the store that allows their removal.  This runs at each tick of the
        timer, because a log at its limit holds back the writes that would otherwise
        trigger it.
        """
        store, wal = self.store, self.log
        if wal.file_bytes >= self.settings.max_log_bytes:
            # The log may hold what no member needs any more: after a restart, or once a
            # member has caught up.
            self._cut_behind(store.durable_index)
            if (
                store.applied_index == store.durable_index
                and self.log_bound.is_reached()
            ):
                # No flush can help.  One burst was written as a single long segment,
                # and the tail would keep all of it.
                self._cut_behind(store.durable_index, keeps_tail=False)
        if (
            not self.is_flushing
            and store.applied_index > store.durable_index
            and (self._is_flush_due() or self.log_bound.is_reached())
            and self.disk.has_reserve()
        ):
            self.begin_flush()

    def begin_flush(self) -> None:
        """Begin a flush of the store, after which the log is cut."""
        self._entries_since_flush = self._bytes_since_flush = 0
        self.is_flushing = True
        self.note_flush()
        self.store.begin_flush()

    def free_space(self) -> None:
        """
        Free space on a full disk by removing as many old entries from the Raft log as
        possible.
        """
        store, wal = self.store, self.log
        settings, disk = self.settings, self.disk
        if self.is_flushing:
            return
        durable = store.poll_flush()
        self._cut_behind(durable)
        if not disk.has_reserve():
            # Not even the store's unflushed data fits: give up the log's reserved
            # space.
            wal.release_reserve()
            return
        is_long = (
            wal.size_bytes > settings.segment_bytes and wal.first_index() > durable
        )
        # Wait until the history is deleted, so that the flush need not write it.
        is_cut = store.history_bytes() < MARK_BYTES
        is_due = disk.needs_flush() and is_cut and store.is_swept
        if (
            store.applied_index > durable
            and (is_long or is_due)
            and disk.is_safe_to_flush()
        ):
            self.begin_flush()

    def _cut_log(self) -> None:
        store = self.store
        durable = store.poll_flush()
        if store.flushing:
            return
        self.is_flushing = False
        self._cut_behind(durable)

    def _cut_behind(self, durable: int, *, keeps_tail: bool = True) -> None:
        """
        Remove from the Raft log the entries up to the index `durable`, whose effects
        the store has flushed to disk.

        @param keeps_tail: whether to keep the last of those entries for followers that
            are slightly behind.
        """
        wal = self.log
        if not wal.first_index() <= durable <= wal.last_index():
            # A log that ends before that index is waiting for disk space, to restart
            # after a snapshot.
            return
        target = self.log_bound.cut_index(durable)
        if self.disk.full is not None or not keeps_tail:
            target = durable
        target = min(target, self._index_unneeded_by_followers(durable))
        target = min(target, self._index_unneeded_by_backup(durable))
        if target < wal.first_index():
            return
        wal.compact(target)
        log.info(
            "the log was cut: it begins at index {first}, {size} bytes remain",
            first=wal.first_index(),
            size=wal.size_bytes,
        )

    def _index_unneeded_by_followers(self, durable: int) -> int:
        """
        The index, at most `durable`, up to which entries can be removed from the log
        without forcing a snapshot on a follower that is catching up.

        Entries are kept for such a follower unless they are larger than a snapshot
        would be.  A small snapshot may be out of date when it arrives, so up to
        `NodeSettings.snapshot_bytes` of entries are kept even if the store is smaller
        than that.  Nothing is kept for a replica while disk space is low, since that
        could cost the cluster its writes.
        """
        if not self.raft.leading:
            return durable
        store, wal = self.store, self.log
        needed = durable
        disk = self.disk
        is_short = disk.full is not None or disk.low_space() is not None
        for node in self.connected():
            if is_short and node in store.members and store.members[node].replica:
                continue
            progress = self.raft.status().progress.get(node)
            if progress is not None:
                # A follower that is being sent a snapshot or a probe needs the entries
                # from `next` on.
                has = progress.match if progress.replicates else progress.next - 1
                needed = min(needed, has)
        bound = max(store.size_bytes, self.settings.snapshot_bytes)
        copy = wal.first_within(durable, bound) - 1
        return max(needed, copy)

    def _index_unneeded_by_backup(self, durable: int) -> int:
        """
        The index, at most `durable`, up to which entries can be removed from the log
        without causing a gap in the continuous backup.  A gap is accepted if the log
        would exceed `NodeSettings.max_unshipped_bytes`, or if the disk is full.
        """
        shipped, disk = self.shipped_index(), self.disk
        if shipped is None or shipped >= durable:
            return durable
        if disk.full is not None:
            return durable
        bound = self.settings.max_unshipped_bytes
        if disk.low_space():
            bound = min(bound, LOW_SPACE_UNSHIPPED_BYTES)
        return max(shipped, self.log.first_within(durable, bound) - 1)
