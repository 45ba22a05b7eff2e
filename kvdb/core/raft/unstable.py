"""
The tail of the log that is not yet known to be durable.

Entries and at most one snapshot are kept here until the append thread reports that they
are durable.  Each is either not yet handed to that thread, or in progress::

    stable log | in progress  |  not yet handed over
               ^ offset       ^ offset_in_progress

Rules: entries are consecutive from `offset`; entries in progress may still be replaced
by a new leader's, and the response for the old ones must then be ignored (their term
differs).
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import Factory, define, field

from kvdb.core.raft.logger import RaftLogger
from kvdb.core.raft.messages import Entry, Snapshot


@define(slots=True)
class Unstable:
    """
    The newest log entries, and at most one snapshot, that are not yet known to be
    durable.

    @ivar end: the index after the last one of the whole log.
    """

    offset: int
    offset_in_progress: int
    logger: RaftLogger
    entries: list[Entry] = field(factory=list)
    snapshot: Snapshot | None = None
    snapshot_in_progress: bool = False
    end: int = Factory(lambda self: self.offset, takes_self=True)

    def term(self, index: int) -> int | None:
        """
        The term of the entry at `index`, or None if neither the unstable entries nor
        the unstable snapshot have that index.
        """
        if self.offset <= index < self.end:
            return self.entries[index - self.offset].term
        if self.snapshot is not None and index == self.snapshot.index:
            return self.snapshot.term
        return None

    def next_entries(self) -> Sequence[Entry]:
        """
        The entries that have not yet been handed to the append thread for writing.
        """
        return self.entries[self.offset_in_progress - self.offset :]

    def next_snapshot(self) -> Snapshot | None:
        """The snapshot that has yet to be handed to the append thread, or None."""
        return None if self.snapshot_in_progress else self.snapshot

    def accept_in_progress(self) -> None:
        """
        Record that all unstable entries and the snapshot were handed to the append
        thread.
        """
        if self.entries:
            self.offset_in_progress = self.end
        if self.snapshot is not None:
            self.snapshot_in_progress = True

    def stable_to(self, index: int, term: int) -> None:
        """
        Remove the entries up to `index`, which are durable, unless the one at `index`
        is no longer of `term`.
        """
        held = self.term(index)
        if held is None:
            self.logger.routine(
                "the write up to index %d is reported, but that entry no longer waits"
                " for the disk",
                index,
            )
            return
        if index < self.offset:
            self.logger.routine(
                "the write up to index %d is reported, but a snapshot has taken its"
                " place",
                index,
            )
            return
        if held != term:
            self.logger.routine(
                "the write up to index %d of term %d is reported, but that entry is"
                " now of term %d",
                index,
                term,
                held,
            )
            return
        del self.entries[: index + 1 - self.offset]
        self.offset = index + 1
        self.offset_in_progress = max(self.offset_in_progress, self.offset)

    def stable_snapshot_to(self, index: int) -> None:
        """
        Forget the snapshot at `index`, which is now durable, unless a newer one has
        replaced it.
        """
        if self.snapshot is not None and self.snapshot.index == index:
            self.snapshot = None
            self.snapshot_in_progress = False

    def restore(self, snapshot: Snapshot) -> None:
        """Discard all unstable entries, and continue the log after `snapshot`."""
        self.offset = self.end = snapshot.index + 1
        self.offset_in_progress = self.offset
        self.entries = []
        self.snapshot = snapshot
        self.snapshot_in_progress = False

    def truncate_and_append(self, entries: Sequence[Entry]) -> None:
        """
        Append `entries`, replacing existing entries from the index of the first new one
        on.
        """
        first = entries[0].index
        if first == self.end:
            self.entries.extend(entries)
        elif first <= self.offset:
            self.logger.debug(
                "all entries that wait for the disk give way to new ones from index %d",
                first,
            )
            self.entries = list(entries)
            self.offset = first
            self.offset_in_progress = first
        else:
            self.logger.debug(
                "the entries that wait for the disk are overwritten from index %d on",
                first,
            )
            self.entries = [*self.entries[: first - self.offset], *entries]
            self.offset_in_progress = min(self.offset_in_progress, first)
        self.end = entries[-1].index + 1

    def slice(self, low: int, high: int) -> list[Entry]:
        """
        The entries with `low <= index < high`, all of which must be in the unstable
        tail.
        """
        assert self.offset <= low <= high <= self.end, (
            f"unstable log asked for [{low}, {high}), holds from {self.offset}"
            f" {len(self.entries)} entries"
        )
        return self.entries[low - self.offset : high - self.offset]
