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

from kvdb.core.backup.place import Claimant
from kvdb.core.backup.retention import Retention
from kvdb.core.raft.messages import Entry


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
    @ivar last_entry: the entry at `index`; only if a segment of layout 1 has it.
    @ivar link: the link at `index` (`kvdb.core.backup.link`); empty after an object of
        layout 1.
    @ivar is_forked: whether two copies of the cluster have continued the full backup.
    """

    index: int
    revision: int
    time_ms: int
    full_index: int
    full_time_ms: int
    needs_full: bool = False
    last_entry: Entry | None = None
    link: str = ""
    is_forked: bool = False


@frozen(slots=True, kw_only=True)
class Claimed:
    """
    The history in which a cluster may write; see `kvdb.core.backup.place.Claim`.

    @ivar end: the end of its newest chain; None if it has no chain.
    """

    end: ChainEnd | None
    history: str
    is_certain: bool = True
    notice: str = ""
    recipients_index: int = 0


class BackupDestination(Protocol):
    """The storage of a continuous backup.  Each result may fail with `BackupFailed`."""

    @property
    def check_seconds(self) -> float:
        """The least time between two regular calls of `is_unchanged`."""

    def claim(
        self, cluster_id: int, instances: frozenset[int], claimant: Claimant
    ) -> Deferred[Claimed]:
        """
        Find or begin this cluster's history, which the other methods then use.  The
        result fails if an unrelated cluster uses the storage.

        @param instances: the ids of the members' data directories, which distinguish
            clusters that have the same `cluster_id`.
        """

    def is_unchanged(self) -> Deferred[bool]:
        """Check cheaply that the history is still there, and has no other writer."""

    def record_end(self) -> Deferred[None]:
        """Record how far the history reaches, so that a lost end is noticed."""

    def put_segment(
        self, entries: Sequence[Entry], revision: int | None, now_ms: int, parent: str
    ) -> Deferred[str]:
        """
        Store consecutive committed entries.  The result is the link after them.

        @param revision: the store's revision after the last entry; None if unknown.
        @param parent: the link before them.
        """

    def put_full(
        self, read_piece: Callable[[], bytes | None], link: str
    ) -> Deferred[None]:
        """
        Store a full backup.

        @param read_piece: called in the reactor whenever the storage can take more
            data.  It returns None at the end, and raises an error to abort the upload.
        """

    def prune(self, before_ms: int, retention: Retention) -> Deferred[int]:
        """
        Remove what is only needed to restore times before `before_ms`, but never the
        newest chain.  The result is the number of gaps between the remaining chains.
        """
