"""
Adds full backups and segments to a continuous backup, and removes old ones.

Rules:

* only the cluster that has claimed a place writes to it;
* a full backup appears only if all its checksums were valid;
* several members may write at once, because committed entries are the same on all of
  them, and readers accept segments that overlap.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Final

from attrs import define, field, frozen

from kvdb.backup.catalog import Catalog, list_fulls, list_segments
from kvdb.backup.file_format import BackupHeader, BackupReader, BadBackup, LaterBackup
from kvdb.backup.names import NEWEST_MARKER, OLDEST_MARKER, Full, Segment
from kvdb.backup.owner import ForeignBackup, Owner, claim, read_owner
from kvdb.backup.segment import decode_segment, encode_segment, entry_time_ms
from kvdb.backup.storage.interface import (
    MissingKey,
    MissingObject,
    Storage,
    StorageError,
)
from kvdb.raft.messages import Entry

BACKUP_SEGMENT_BYTES: Final = 8 << 20
"""The size at which no more entries are added to a segment."""


@frozen(slots=True)
class Position:
    """
    The end of the newest restorable period, and its newest full backup.

    @ivar needs_full: whether a later object is missing, so that only a new full backup
        makes the newest state restorable again.
    """

    index: int
    revision: int
    time_ms: int
    full_index: int
    full_time_ms: int
    full_bytes: int
    needs_full: bool


@define(slots=True, eq=False)
class Writer:
    """
    Writes one cluster's backups to `storage`.  Call `claim` first.  All methods block,
    may be called from several threads, and raise `StorageError` if they fail.
    """

    storage: Storage
    _owner: Owner | None = field(default=None, init=False)
    _newest: int = field(default=0, init=False)
    _marking: threading.Lock = field(factory=threading.Lock, init=False)

    def claim(self, owner: Owner) -> None:
        """
        Take an empty place for the cluster `owner`, or check that it has the place.

        @raise ForeignBackup: the place belongs to another cluster.
        """
        claim(self.storage, owner)
        self._owner = owner

    def position(self) -> Position | None:
        """Return where to continue; None if there is no full backup yet."""
        try:
            catalog = Catalog.read(self.storage)
        except StorageError:
            # An unreadable marker must not prevent the next upload, which replaces it.
            catalog = Catalog.read(self.storage, with_newest=False)
        if not catalog.fulls:
            return None
        full = catalog.fulls[-1]
        end = catalog.periods(full)[-1]
        confirmed = 0 if catalog.newest is None else catalog.newest.last
        last = max(end.segments, default=None)
        if last is not None and last.last > confirmed and self._is_damaged(last):
            # Some S3 servers keep the beginning of an upload during which they crashed.
            self.storage.delete([last.name])
            end = catalog.periods(full)[-1]
        return Position(
            end.last,
            end.revision,
            end.time_ms,
            full.last,
            full.time_ms,
            full.size,
            needs_full=bool(end.missing),
        )

    def entry_at(self, index: int) -> Entry | None:
        """Return the stored entry with `index`; None if no intact segment has it."""
        cluster_id = self._check_owner().cluster_id
        for segment in list_segments(self.storage, index - 1):
            if segment.first <= index:
                with suppress(BadBackup, MissingKey, MissingObject):
                    data = self.storage.get(segment.name)
                    entries = decode_segment(cluster_id, segment, data)
                    return entries[index - segment.first]
        return None

    def gaps(self) -> int:
        """Count the gaps between restorable periods.  This lists all objects."""
        catalog = Catalog.read(self.storage, with_newest=False)
        return max(len(catalog.periods()) - 1, 0)

    def put_segment(
        self, entries: Sequence[Entry], revision: int | None, now_ms: int
    ) -> None:
        """
        Store consecutive committed entries, which continue or overlap the backup.

        @param revision: the store's revision after the last entry; None if unknown.
        """
        # A proposer's clock may be ahead, but no entry is newer than its upload.
        time_ms = min(max(map(entry_time_ms, entries)) or now_ms, now_ms)
        segment = Segment(entries[-1].index, entries[0].index, revision or 0, time_ms)
        data = encode_segment(self._check_owner().cluster_id, segment, entries)
        self.storage.put(segment.name, data)
        self._mark_newest(segment)

    def put_full(self, pieces: Iterable[bytes]) -> BackupHeader:
        """
        Store a full backup, given as the pieces of a backup file, and return its
        header.  If `pieces` raises an exception, nothing is stored.
        """
        reader = BackupReader()
        checked = _checked(reader, pieces, "the full backup was not stored")
        start = []
        while reader.header is None:
            start.append(next(checked))
        header = reader.header
        if header.cluster_id != self._check_owner().cluster_id:
            raise ForeignBackup(f"{self.storage.url} belongs to another cluster")
        full = Full(header.applied_index, header.revision, header.time_ms)
        self.storage.put_stream(full.name, chain(start, checked))
        self._mark_newest(full)
        return header

    def prune(self, before_ms: int) -> int:
        """
        Remove the objects that are not needed to restore any time from `before_ms` on,
        and return their number.  The newest full backup and its segments always stay.
        """
        self._check_owner()
        fulls = Catalog.read(self.storage, with_newest=False).fulls
        if not fulls:
            return 0
        kept = fulls[0]
        for full in fulls:
            if full.time_ms > before_ms:
                break
            kept = full
        old = [one.name for one in list_fulls(self.storage) if one < kept]
        if not old:
            return 0
        if kept == fulls[-1]:
            try:
                self._check_last_full(kept)
            except MissingKey:
                # It is encrypted and cannot be checked, so the one before it stays.
                kept = fulls[-2:][0]
                if not (old := [name for name in old if name < kept.name]):
                    return 0
        segments = list_segments(self.storage, 0)
        unused = [one.name for one in segments if one.last <= kept.last]
        # Readers ignore what lies before the marker, so a crash leaves no broken chain.
        # The full backups go last, because they make the next call finish the work.
        self.storage.put(OLDEST_MARKER, f"{kept.name}\n".encode())
        self.storage.delete(unused)
        self.storage.delete(old)
        return len(unused) + len(old)

    def _check_last_full(self, full: Full) -> None:
        """Read the only full backup that pruning would leave, and fail if it is bad."""
        problem = (
            f"nothing was pruned, because {self.storage.url}/{full.name} is damaged"
        )
        for _ in _checked(BackupReader(), self.storage.stream(full.name), problem):
            pass

    def _is_damaged(self, segment: Segment) -> bool:
        cluster_id = self._check_owner().cluster_id
        try:
            decode_segment(cluster_id, segment, self.storage.get(segment.name))
        except BadBackup as error:
            return not isinstance(error, LaterBackup)
        except MissingKey:
            pass  # members have no private key; `snapshot verify` checks such objects
        return False

    def _check_owner(self) -> Owner:
        """Check that the place was not emptied, or given away, since it was claimed."""
        owner = self._owner
        assert owner is not None, "the storage was not claimed"
        known = read_owner(self.storage)
        if known is None:
            raise StorageError(f"the backup in {self.storage.url} has disappeared")
        if not known.is_same_cluster(owner):
            raise ForeignBackup(f"{self.storage.url} now belongs to another cluster")
        return owner

    def _mark_newest(self, written: Full | Segment) -> None:
        with self._marking:
            if written.last >= self._newest:
                self.storage.put(NEWEST_MARKER, f"{written.name}\n".encode())
                self._newest = written.last


def _checked(
    reader: BackupReader, pieces: Iterable[bytes], problem: str
) -> Iterator[bytes]:
    """Pass `pieces` on, and fail before their end unless they form a valid backup."""
    try:
        for piece in pieces:
            for _ in reader.feed(piece):
                pass
            yield piece
        reader.finish()
    except BadBackup as error:
        raise StorageError(f"{problem}: {error}") from error
