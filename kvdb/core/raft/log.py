"""
One member's log: a stable part on disk, an unstable tail in memory, and three indexes.

::

    first_index ... applied <= applying <= committed <= last_index
    |----- stable log (read back) -----|---- unstable ----|

`committed`: stored on a quorum.  `applying`: handed out to be applied.  `applied`:
known to be applied.

Rules: these indexes never decrease; an entry at or below `committed` is never replaced,
and a leader with a different entry there is not followed; the entries handed out and
not yet applied are limited in bytes.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define

from kvdb.core.raft.logger import RaftLogger
from kvdb.core.raft.messages import NO_LIMIT, Entry, Snapshot
from kvdb.core.raft.storage import LogCompacted, LogReader, LogUnavailable
from kvdb.core.raft.unstable import Unstable


class CommittedConflict(Exception):
    """
    A leader's log contradicts committed entries of this log: a majority of the members,
    or this one, has lost durable data.
    """


class AcknowledgedLost(Exception):
    """
    A leader relies on entries that this log no longer has: this member has lost durable
    data.
    """


def entries_size(entries: Sequence[Entry]) -> int:
    """The total size of `entries` in bytes, including a fixed overhead for each."""
    size = 0
    for entry in entries:
        size += entry.size
    return size


def limit_size(entries: Sequence[Entry], max_size: int) -> Sequence[Entry]:
    """
    The longest prefix of `entries` that fits in `max_size` bytes, but at least one
    entry.
    """
    if max_size >= NO_LIMIT or not entries:
        return entries
    size = 0
    for count, entry in enumerate(entries):
        size += entry.size
        if size > max_size and count > 0:
            return entries[:count]
    return entries


@define(slots=True)
class RaftLog:
    """
    One member's Raft log: the entries on disk, those still in memory, and how far they
    are committed and applied.

    @ivar max_applying_size: limit on the entries handed out to be applied and not yet
        applied, in bytes.
    """

    storage: LogReader
    logger: RaftLogger
    max_applying_size: int
    unstable: Unstable
    committed: int
    applying: int
    applied: int
    applying_size: int = 0
    applying_paused: bool = False

    @classmethod
    def open(
        cls, storage: LogReader, logger: RaftLogger, max_applying_size: int
    ) -> RaftLog:
        """Open the log in `storage`, with nothing applied above its snapshot."""
        next_index = storage.last_index() + 1
        snapshot_index = storage.first_index() - 1
        return cls(
            storage=storage,
            logger=logger,
            max_applying_size=max_applying_size,
            unstable=Unstable(next_index, next_index, logger),
            committed=snapshot_index,
            applying=snapshot_index,
            applied=snapshot_index,
        )

    def __str__(self) -> str:
        return (
            f"a log that ends at index {self.last_index()}, committed up to"
            f" {self.committed} and applied up to {self.applied}"
        )

    # Reading.

    def first_index(self) -> int:
        """The index of the oldest entry that has not been compacted."""
        snapshot = self.unstable.snapshot
        return self.storage.first_index() if snapshot is None else snapshot.index + 1

    def last_index(self) -> int:
        """The index of the newest entry of the log, durable or not."""
        return self.unstable.end - 1

    def last_term(self) -> int:
        """The term of the newest entry of the log."""
        return self.term(self.last_index())

    def term(self, index: int) -> int:
        """
        The term of the entry at `index`.

        @raise LogCompacted: the entry has been compacted.
        @raise LogUnavailable: `index` is above the last one.
        """
        unstable = self.unstable
        if index < unstable.offset and unstable.snapshot is None:
            return self.storage.term(index)
        term = unstable.term(index)
        if term is None:
            raise LogCompacted if index < unstable.offset else LogUnavailable
        return term

    def term_or_zero(self, index: int) -> int:
        """The term of the entry at `index`, or 0 if it is not available."""
        try:
            return self.term(index)
        except (LogCompacted, LogUnavailable):
            return 0

    def matches(self, index: int, term: int) -> bool:
        """Whether the log has an entry of `term` at `index`."""
        try:
            return self.term(index) == term
        except (LogCompacted, LogUnavailable):
            return False

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """
        Whether a candidate's log is at least as up to date as this one (paper, section
        5.4.1).
        """
        own_term = self.last_term()
        return last_term > own_term or (
            last_term == own_term and last_index >= self.last_index()
        )

    def slice(self, low: int, high: int, max_size: int) -> Sequence[Entry]:
        """
        The entries with `low <= index < high`, limited to `max_size` bytes, but at
        least one.

        @raise LogCompacted: the entry at `low` has been compacted.
        """
        assert low <= high <= self.unstable.end, (
            f"log asked for [{low}, {high}), last index {self.last_index()}"
        )
        offset = self.unstable.offset
        if low < offset and low < self.first_index():
            raise LogCompacted
        if low == high:
            return []
        if low >= offset:
            return limit_size(self.unstable.slice(low, high), max_size)
        cut = min(high, offset)
        entries = self.storage.entries(low, cut, max_size)
        if high <= offset or len(entries) < cut - low:
            return entries
        room = max_size - entries_size(entries)
        if room <= 0:
            return entries
        rest = limit_size(self.unstable.slice(offset, high), room)
        if len(rest) == 1 and rest[0].size > room:
            return entries
        return [*entries, *rest]

    def entries(self, low: int, max_size: int) -> Sequence[Entry]:
        """All entries from `low` on, limited to `max_size` bytes, but at least one."""
        end = self.unstable.end
        return self.slice(low, end, max_size) if low < end else []

    def snapshot(self) -> Snapshot:
        """The snapshot to send to a follower."""
        if self.unstable.snapshot is not None:
            return self.unstable.snapshot
        return self.storage.snapshot()

    # Appending and committing.

    def append(self, entries: Sequence[Entry]) -> int:
        """
        Append `entries` to the log, replacing existing entries from the index of the
        first new one on.

        @return: the log's new last index.
        """
        if entries:
            before = entries[0].index - 1
            assert before >= self.committed, (
                f"an append after index {before} would overwrite entries that are"
                f" committed up to {self.committed}"
            )
            self.unstable.truncate_and_append(entries)
        return self.last_index()

    def maybe_append(
        self, prev_index: int, prev_term: int, entries: Sequence[Entry], commit: int
    ) -> int | None:
        """
        Append a leader's entries if the log has the entry that precedes them, and
        advance the commit index (paper, figure 2, AppendEntries 2 to 5).

        @return: the index of the last of `entries`, or None if the log has no entry of
            `prev_term` at `prev_index`.
        """
        if not self.matches(prev_index, prev_term):
            return None
        last_new = prev_index + len(entries)
        conflict = self.find_conflict(entries)
        held = (conflict or last_new + 1) - (prev_index + 1)
        if held:
            self.check_held(entries[:held])
        if conflict:
            assert conflict > self.committed, (
                f"the leader's log differs at index {conflict}, but this log is"
                f" committed up to {self.committed}"
            )
            self.append(entries[conflict - (prev_index + 1) :])
        self.commit_to(min(commit, last_new))
        return last_new

    def find_conflict(self, entries: Sequence[Entry]) -> int:
        """
        The index of the first entry that this log does not have, because it is new or
        conflicts with another one; 0 if the log has all of them.
        """
        last = self.last_index()
        for entry in entries:
            if entry.index > last:
                return entry.index
            if not self.matches(entry.index, entry.term):
                self.logger.info(
                    "the uncommitted entries from index %d on are replaced by the"
                    " leader's: that entry is of term %d here, and of term %d on the"
                    " leader",
                    entry.index,
                    self.term_or_zero(entry.index),
                    entry.term,
                )
                return entry.index
        return 0

    def check_committed(self, index: int, term: int) -> None:
        """
        Compare an entry of a leader's log with the committed entries here (paper,
        section 5.4, leader completeness).  Where entries are compacted, only terms can
        be compared: they never decrease along a log.

        @raise CommittedConflict: the logs contradict each other.
        """
        if index > self.committed:
            # Terms never decrease along the leader's log either.
            held = self.committed
            fits = term >= self.term(held)
        elif index + 1 >= self.first_index():
            held = index
            fits = term == self.term(held)
        else:
            held = self.first_index() - 1
            fits = term <= self.term(held)
        if not fits:
            raise CommittedConflict(
                f"the leader's log has an entry of term {term} at index {index}, but"
                f" index {held} is committed here with term {self.term(held)}"
            )

    def check_held(self, entries: Sequence[Entry]) -> None:
        """
        Check that a leader's `entries` equal this log's entries of the same index and
        term.  They always do (paper, section 5.3, log matching), unless one term had
        two leaders.

        @raise CommittedConflict: an entry differs.
        """
        first = self.first_index()
        entries = [entry for entry in entries if entry.index >= first]
        if not entries:
            return
        held = self.slice(entries[0].index, entries[-1].index + 1, NO_LIMIT)
        for entry, own in zip(entries, held, strict=True):
            if (entry.type, entry.data) != (own.type, own.data):
                raise CommittedConflict(
                    f"the leader's entry at index {entry.index} of term {entry.term}"
                    " differs from the one of that term here: the term had two leaders"
                )

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """
        Given that another log has `term` at `index`, find the highest index at which
        the two logs may match: the highest one, up to `index`, whose term here is at
        most `term`.

        @return: that index, and its term here, or 0 if the term is unknown.
        """
        while index > 0:
            try:
                own_term = self.term(index)
            except (LogCompacted, LogUnavailable):
                return index, 0
            if own_term <= term:
                return index, own_term
            index -= 1
        return 0, 0

    def commit_to(self, index: int) -> None:
        """
        Advance the commit index to `index`, if that is higher.

        @raise AcknowledgedLost: the log ends before `index`.
        """
        if index > self.committed:
            last = self.last_index()
            if index > last:
                raise AcknowledgedLost(
                    f"the leader counts on this member having the entries up to index"
                    f" {index}, but its log ends at index {last}"
                )
            self.committed = index

    def maybe_commit(self, index: int, term: int) -> bool:
        """
        Commit up to `index`, if that is higher than before and its entry is of `term`
        (paper, section 5.4.2: a leader counts replicas only for entries of its own
        term); return whether the commit index advanced.
        """
        if index > self.committed and term != 0 and self.matches(index, term):
            self.commit_to(index)
            return True
        return False

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the log by a snapshot."""
        self.logger.debug(
            "the log, committed up to index %d, gives way to a snapshot up to index %d",
            self.committed,
            snapshot.index,
        )
        self.committed = snapshot.index
        self.unstable.restore(snapshot)

    # Entries to write.

    def has_unstable_snapshot(self) -> bool:
        """
        Whether the member has accepted a snapshot that is not yet known to be durable.
        """
        return self.unstable.snapshot is not None

    # Entries to apply.

    def max_appliable_index(self, allow_unstable: bool) -> int:
        """The highest index that may be applied now."""
        if allow_unstable or self.committed < self.unstable.offset:
            return self.committed
        return self.unstable.offset - 1

    def has_next_committed(self, allow_unstable: bool) -> bool:
        """Whether committed entries are ready to be handed out for applying."""
        if self.applying_paused or self.unstable.snapshot is not None:
            return False
        return self.applying < self.max_appliable_index(allow_unstable)

    def next_committed(self, allow_unstable: bool) -> Sequence[Entry]:
        """The next committed entries to apply, within the limit `max_applying_size`."""
        if not self.has_next_committed(allow_unstable):
            return []
        room = self.max_applying_size - self.applying_size
        assert room > 0, f"{self.applying_size} bytes are being applied, and not paused"
        high = self.max_appliable_index(allow_unstable) + 1
        return self.slice(self.applying + 1, high, room)

    def accept_applying(self, index: int, size: int, allow_unstable: bool) -> None:
        """
        Record that the entries up to `index`, of `size` bytes, were handed out to be
        applied.
        """
        assert index <= self.committed, (
            f"index {index} was handed out to be applied, but the log is committed"
            f" only up to {self.committed}"
        )
        self.applying = index
        self.applying_size += size
        # If the limit was reached, hand out no more until some entries are applied.
        self.applying_paused = (
            self.applying_size >= self.max_applying_size
            or index < self.max_appliable_index(allow_unstable)
        )

    def applied_to(self, index: int, size: int) -> None:
        """Record that entries up to `index`, of `size` bytes, are applied."""
        assert self.applied <= index <= self.committed, (
            f"index {index} is reported as applied, but must lie between the applied"
            f" index {self.applied} and the commit index {self.committed}"
        )
        self.applied = index
        self.applying = max(self.applying, index)
        self.applying_size = max(0, self.applying_size - size)
        self.applying_paused = self.applying_size >= self.max_applying_size
