"""
The bound on the size of the log.

The log can be cut only behind what the store has flushed, and a flush may take any
time.  So while the log's files are at their bound, the leader proposes nothing and a
follower drops appends, until the flush ends and the log is cut.  Below the bound,
nothing waits for a flush.

Rules:

* entries wait only for something that proceeds without them: a flush, or the commit or
  apply of earlier entries.  If the disk has no space for a flush, the write gate
  decides alone;
* entries that are kept for a member that is catching up, or for continuous backup, do
  not count.  No flush would free them, and `kvdb.core.node.storage.log_compaction`
  bounds them separately.
"""

from __future__ import annotations

from attrs import frozen

from kvdb.core.node.settings import NodeSettings
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.node.storage.log_and_store import LogAndStore
from kvdb.core.raft.log import RaftLog


@frozen(slots=True)
class LogBound:
    """
    Decides whether a member's Raft log has reached its size limit
    (`NodeSettings.max_log_bytes`), so that new entries must wait until old ones can be
    removed.
    """

    _data: LogAndStore
    _settings: NodeSettings
    _disk: DiskHealth

    def cut_index(self, durable: int) -> int:
        """
        The index up to which entries may be removed from the Raft log once the store
        has flushed the entries up to `durable`.  The last of those entries stay in the
        log, for followers that are slightly behind.
        """
        settings = self._settings
        by_entries = durable - min(settings.catch_up_entries, settings.snapshot_count)
        by_bytes = self._data.log.first_within(durable, settings.catch_up_bytes) - 1
        return max(by_entries, by_bytes)

    def is_reached(self, unwritten_bytes: int = 0) -> bool:
        """
        Whether the log is at its size limit once `unwritten_bytes` are added to it.
        Entries that are kept only for a follower that is catching up do not count.
        """
        wal = self._data.log
        excess = wal.file_bytes + unwritten_bytes - self._settings.max_log_bytes
        if excess < 0:
            return False
        durable = self._data.store.durable_index
        if not wal.first_index() <= durable <= wal.last_index():
            return True
        return excess >= wal.bytes_freed_by(self.cut_index(durable))

    def holds_appends(self, core: RaftLog) -> bool:
        """
        Whether a follower must drop new entries because its log is at the size limit.

        A follower whose log is full of uncommitted entries still accepts new ones,
        since only a new leader's entries can commit or replace those.
        """
        return self._is_reached_by(core) and self._will_shrink(core.committed)

    def holds_proposals(self, core: RaftLog) -> bool:
        """
        Whether the leader must leave proposals queued because its log is at the size
        limit.
        """
        return self._is_reached_by(core) and self._will_shrink(core.last_index())

    def _is_reached_by(self, core: RaftLog) -> bool:
        """
        Whether the log is at its size limit, counting the entries that the Raft core
        has accepted and that are not written yet.
        """
        unwritten = core.last_index() - self._data.log.last_index()
        if unwritten <= 0:
            return self.is_reached()
        entries = core.unstable.entries[-unwritten:]
        return self.is_reached(sum([entry.size for entry in entries]))

    def _will_shrink(self, last: int) -> bool:
        """
        Whether waiting will allow old entries to be removed from the Raft log: a flush
        of the store is running, or entries up to the index `last` are unflushed and
        there is space to flush them.
        """
        store = self._data.store
        if store.flushing:
            return True
        return last > store.durable_index and self._disk.has_reserve()
