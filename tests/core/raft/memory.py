"""
A log in memory.

It follows the rules of `kvdb.core.raft.storage.LogReader`; nothing is durable.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define, field

from kvdb.core.raft.log import limit_size
from kvdb.core.raft.messages import ConfState, Entry, HardState, Snapshot
from kvdb.core.raft.storage import (
    LogCompacted,
    LogUnavailable,
    SnapshotTemporarilyUnavailable,
)


@define(slots=True)
class MemoryLog:
    """@ivar last_snapshot: the result of `snapshot`."""

    hard_state: HardState = field(factory=HardState)
    last_snapshot: Snapshot = field(factory=Snapshot)
    _base_index: int = 0
    _base_term: int = 0
    _entries: list[Entry] = field(factory=list)

    def initial_state(self) -> tuple[HardState, ConfState]:
        """See `LogReader`, as for all below."""
        return self.hard_state, self.last_snapshot.conf_state

    def first_index(self) -> int:
        """The index after the last compacted entry."""
        return self._base_index + 1

    def last_index(self) -> int:
        """The highest index."""
        return self._base_index + len(self._entries)

    def term(self, index: int) -> int:
        """The term at `index`."""
        if index < self._base_index:
            raise LogCompacted
        if index > self.last_index():
            raise LogUnavailable
        if index == self._base_index:
            return self._base_term
        return self._entries[index - self._base_index - 1].term

    def entries(self, low: int, high: int, max_size: int) -> Sequence[Entry]:
        """The entries from `low` to `high`, exclusive."""
        if low <= self._base_index:
            raise LogCompacted
        if high > self.last_index() + 1:
            raise LogUnavailable
        first = self.first_index()
        return limit_size(self._entries[low - first : high - first], max_size)

    def snapshot(self) -> Snapshot:
        """The last snapshot."""
        if self.last_snapshot.index == 0:
            raise SnapshotTemporarilyUnavailable
        return self.last_snapshot

    # Writing.

    def set_hard_state(self, hard_state: HardState) -> None:
        """Store `hard_state`."""
        self.hard_state = hard_state

    def append(self, entries: Sequence[Entry]) -> None:
        """Write `entries`; entries from their first index on are replaced."""
        if not entries:
            return
        keep = entries[0].index - self.first_index()
        if keep < 0:
            # Some of them were already compacted.
            entries = entries[-keep:]
            keep = 0
        assert keep <= len(self._entries), (
            f"missing log entry [last: {self.last_index()},"
            f" append at: {entries[0].index}]"
        )
        self._entries[keep:] = entries

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Replace the log by a snapshot."""
        self.last_snapshot = snapshot
        self._base_index = snapshot.index
        self._base_term = snapshot.term
        self._entries = []

    def compact(self, index: int) -> None:
        """
        Remove the entries up to `index`.

        @raise LogCompacted: they were already removed.
        """
        if index <= self._base_index:
            raise LogCompacted
        if index > self.last_index():
            raise LogUnavailable
        self._base_term = self.term(index)
        del self._entries[: index - self._base_index]
        self._base_index = index

    def entries_all(self) -> Sequence[Entry]:
        """All entries."""
        return list(self._entries)
