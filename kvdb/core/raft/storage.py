"""
The interface through which the core reads the stable log.

The core never writes: `Ready` has the data to write.  It reads back what it no longer
keeps in memory through a `LogReader`, whose methods must not block.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from kvdb.core.raft.messages import ConfState, Entry, HardState, Snapshot


class LogCompacted(Exception):
    """The requested log entry has been discarded by compaction."""


class LogUnavailable(Exception):
    """The requested index is beyond the end of the log."""


class SnapshotTemporarilyUnavailable(Exception):
    """No snapshot can be taken now; the core retries later."""


class LogReader(Protocol):
    """
    Read access to the durable part of the log, which the Raft core requires from its
    caller.
    """

    def initial_state(self) -> tuple[HardState, ConfState]:
        """
        The term, vote and commit index stored on disk, and the membership with which
        the core starts.
        """

    def first_index(self) -> int:
        """
        The lowest index whose entry is kept, or one above the last index if there is
        none.
        """

    def last_index(self) -> int:
        """
        The index of the newest stored entry, or the snapshot's index if no entry is
        stored.
        """

    def term(self, index: int) -> int:
        """
        The term of the entry at `index`, from `first_index - 1` (the snapshot's own) to
        `last_index`.

        @raise LogCompacted: `index` is below that range.
        @raise LogUnavailable: `index` is above that range.
        """

    def entries(self, low: int, high: int, max_size: int) -> Sequence[Entry]:
        """
        The entries with `low <= index < high`, limited to `max_size` bytes in total
        (`Entry.size`), but at least one.

        @raise LogCompacted: `low` is below `first_index`.
        @raise LogUnavailable: `high - 1` is above `last_index`.
        """

    def snapshot(self) -> Snapshot:
        """
        Describe the newest snapshot that can be sent to a follower whose missing
        entries are compacted.

        @raise SnapshotTemporarilyUnavailable: no snapshot can be taken now.
        """
