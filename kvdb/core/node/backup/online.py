"""
Online backups of the store, a few at a time.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from typing import Final

from attrs import define, field

from kvdb.core.backup.file_format import BackupHeader, backup_pieces
from kvdb.core.database import NoSpace, Unavailable
from kvdb.core.node.timestamps import time_ms_of
from kvdb.core.store.snapshots.etcd_snapshot import EtcdSnapshot
from kvdb.core.store.snapshots.snapshot import StoreSnapshot
from kvdb.core.store.store import Store
from kvdb.core.telemetry.limits import Limit
from kvdb.core.telemetry.pools import PoolUse
from kvdb.core.wal.filesystem import DiskFull

MAX_BACKUPS: Final = 2
"""The most backups that may be open on one member at once.  Each keeps files that the
storage engine could otherwise delete."""

BACKUP_PIECE_BYTES: Final = 32 << 10
"""The bytes of store records that a backup reads and sends at a time, unless a single
record is longer.  The amount is small because reading it blocks the reactor."""


@define(slots=True, eq=False)
class OpenBackup:
    """
    A backup that is being read from the store.  Implements `kvdb.core.database.Backup`.
    """

    revision: int
    cluster_id: int
    pieces: Iterator[bytes]
    _snapshot: StoreSnapshot | EtcdSnapshot | None
    _closed: Callable[[], None]

    @property
    def size(self) -> int:
        return self._snapshot.size if isinstance(self._snapshot, EtcdSnapshot) else 0

    def close(self) -> None:
        snapshot, self._snapshot = self._snapshot, None
        if snapshot is not None:
            self.pieces = iter(())
            try:
                snapshot.close()
            finally:
                self._closed()


@define(slots=True, eq=False)
class Backups:
    """
    Opens backups of a member's store, at most `MAX_BACKUPS` at a time.

    @ivar time_of_day: returns the seconds since the epoch, which a backup records.
    @ivar room: returns the free space, in bytes, for the temporary files that are
        needed to write a backup in the format of etcd's snapshot files.
    @ivar open: the number of open backups.
    """

    store: Store
    time_of_day: Callable[[], float]
    room: Callable[[], int] = lambda: sys.maxsize
    open: int = field(default=0, init=False)

    def open_backup(self) -> OpenBackup:
        """
        Open a backup of the store as it is now, without its history.

        @raise Unavailable: too many backups are open.
        """
        self._take_slot()
        store = self.store
        header = BackupHeader(
            store.cluster_id,
            store.applied_index,
            store.applied_term,
            store.revision,
            store.compacted_revision,
            time_ms_of(self.time_of_day()),
        )
        snapshot = store.open_snapshot(for_backup=True)
        pieces = backup_pieces(header, snapshot.chunks(BACKUP_PIECE_BYTES))
        return OpenBackup(
            store.revision, store.cluster_id, pieces, snapshot, self._closed
        )

    def open_for_etcd(self) -> OpenBackup:
        """
        Open a copy of the store in the format of etcd's snapshot files.

        @raise Unavailable: too many backups are open.
        """
        self._take_slot()
        store = self.store
        snapshot = store.open_etcd_snapshot(self.room)
        return OpenBackup(
            store.revision,
            store.cluster_id,
            _translate_disk_full(snapshot.pieces()),
            snapshot,
            self._closed,
        )

    def pool_use(self) -> PoolUse:
        """Return the number of open backups, and its limit."""
        return PoolUse(self.open, MAX_BACKUPS)

    def _take_slot(self) -> None:
        if self.open >= MAX_BACKUPS:
            raise Unavailable(
                f"{MAX_BACKUPS} backups of this member are open, which is the maximum",
                "Retry when one has ended, or ask another member.",
                limit=Limit.BACKUPS,
            )
        self.open += 1

    def _closed(self) -> None:
        self.open -= 1


def _translate_disk_full(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """
    Yield the pieces of a backup, and turn a full disk into an error for clients.

    @raise NoSpace: there is not enough free space to prepare the file.
    """
    try:
        yield from pieces
    except DiskFull as error:
        hint = "Free some space, or ask another member."
        raise NoSpace(str(error), hint) from error
