"""
The interface through which a member reaches the storage of its continuous backup.

A *chain* is a full backup followed by *segments*, which hold the consecutive log
entries that were committed after it.

Rules: no method blocks.  A result may take any time, and a failure carries a message
for operators.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from attrs import frozen
from twisted.internet.defer import Deferred

from kvdb.raft.messages import Entry


class BackupFailed(Exception):
    """A step of continuous backup has failed; the message says why, for operators."""


@frozen(slots=True, kw_only=True)
class ChainEnd:
    """
    The end of the newest chain that can be restored.

    @ivar index: the index of the chain's last log entry.
    @ivar revision: the newest revision that the chain is known to hold.
    @ivar time_ms: when the chain's last object was written, in milliseconds since 1970.
    @ivar full_index: the applied index of the chain's full backup.
    @ivar full_time_ms: when that full backup was started, in milliseconds since 1970.
    @ivar needs_full: whether an object is missing, so that the chain cannot continue.
    @ivar last_entry: the entry at `index`; None if no segment has it.
    """

    index: int
    revision: int
    time_ms: int
    full_index: int
    full_time_ms: int
    needs_full: bool = False
    last_entry: Entry | None = None


class BackupDestination(Protocol):
    """The storage of a continuous backup.  Each result may fail with `BackupFailed`."""

    def claim(
        self, cluster_id: int, instances: frozenset[int]
    ) -> Deferred[ChainEnd | None]:
        """
        Reserve the storage for this cluster, and find the end of its newest chain.  The
        result is None if there is no chain, and fails if another cluster uses the
        storage.

        @param instances: the ids of the members' data directories, which distinguish
            clusters that have the same `cluster_id`.
        """

    def put_segment(
        self, entries: Sequence[Entry], revision: int | None, now_ms: int
    ) -> Deferred[None]:
        """
        Store consecutive committed entries.

        @param revision: the store's revision after the last entry; None if unknown.
        """

    def put_full(self, read_piece: Callable[[], bytes | None]) -> Deferred[None]:
        """
        Store a full backup.

        @param read_piece: called in the reactor whenever the storage can take more
            data.  It returns None at the end, and raises an error to abort the upload.
        """

    def prune(self, before_ms: int) -> Deferred[int]:
        """
        Remove what is only needed to restore times before `before_ms`, but never the
        newest chain.  The result is the number of gaps between the remaining chains.
        """
