"""
Adds full backups and segments to one history, and removes old ones.

Rules:

* only the cluster that has claimed a history writes to it;
* a full backup appears only if all its checksums were valid;
* several members may write at once, because committed entries are the same on all of
  them, and readers accept segments that overlap.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain

from attrs import define, evolve, field, frozen

from kvdb.core.backup.catalog import Catalog, list_fulls, list_segments, read_marker
from kvdb.core.backup.file_format import (
    BackupHeader,
    BackupReader,
    BadBackup,
    LaterBackup,
)
from kvdb.core.backup.link import UPGRADED_CHAIN, chain_of, next_link
from kvdb.core.backup.names import NEWEST_MARKER, OLDEST_MARKER, Full, Segment
from kvdb.core.backup.owner import ForeignBackup, Owner, claim, read_owner
from kvdb.core.backup.retention import Retention, oldest_needed
from kvdb.core.backup.segment import decode_segment, encode_segment, entry_time_ms
from kvdb.core.backup.storage.interface import (
    MissingKey,
    MissingObject,
    Storage,
    StorageError,
)
from kvdb.core.raft.messages import Entry


@frozen(slots=True)
class Position:
    """
    The end of the newest restorable period, and its newest full backup.

    @ivar needs_full: whether a later object is missing, so that only a new full backup
        makes the newest state restorable again.
    @ivar link: the link at `index`; empty if the last object has layout 1.
    @ivar is_forked: whether two copies of the cluster have continued that full backup.
    """

    index: int
    revision: int
    time_ms: int
    full_index: int
    full_time_ms: int
    full_bytes: int
    needs_full: bool
    link: str = ""
    is_forked: bool = False


@define(slots=True, eq=False)
class Writer:
    """
    Writes one cluster's backups to `storage`.  Call `claim` first.  All methods block,
    may be called from several threads, and raise `StorageError` if they fail.

    A segment costs one request, so the caller calls `is_alone` and `record_end` from
    time to time.
    """

    storage: Storage
    _owner: Owner | None = field(default=None, init=False)
    # The newest object that can be restored, and what the marker is known to name.
    _end: Full | Segment | None = field(default=None, init=False)
    _marked: Full | Segment | None = field(default=None, init=False)
    _chain: str | None = field(default=None, init=False)  # of the newest full backup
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
        full = catalog.newest_base()
        with self._marking:
            self._end, self._marked = None, catalog.newest
            self._chain = None if full is None else chain_of(full.link)
        if full is None:
            return None
        catalog = evolve(catalog, fulls=[f for f in catalog.fulls if f <= full])
        end = catalog.periods(full)[-1]
        confirmed = 0 if catalog.newest is None else catalog.newest.last
        last = max(end.segments, default=None)
        if last is not None and last.last > confirmed and self._is_damaged(last):
            # Some S3 servers keep the beginning of an upload during which they crashed.
            self.storage.delete([last.name])
            end = catalog.periods(full)[-1]
        objects: list[Full | Segment] = [*end.segments, *end.fulls]
        tip = max(objects, key=lambda one: (one.last, one.link))
        if not end.missing:
            self._note_written(tip)
        return Position(
            end.last,
            end.revision,
            end.time_ms,
            full.last,
            full.time_ms,
            full.size,
            needs_full=bool(end.missing),
            link=tip.link,
            is_forked=bool(end.forks),
        )

    def is_alone(self) -> bool:
        """Whether nobody else has replaced or removed the marker of the end."""
        with self._marking:
            return read_marker(self.storage, NEWEST_MARKER) == self._marked

    def record_end(self) -> None:
        """Name the newest object in the marker, so that readers notice its loss."""
        with self._marking:
            end, marked = self._end, self._marked
            if end is not None and (marked is None or end.last > marked.last):
                self.storage.put(NEWEST_MARKER, f"{end.name}\n".encode())
                self._marked = end

    def entry_at(self, index: int) -> Entry | None:
        """Return the stored entry with `index`; None if no intact segment has it."""
        cluster_id = self._check_owner().cluster_id
        for segment in list_segments(self.storage, index - 1, index):
            if segment.first <= index:
                with suppress(BadBackup, MissingKey, MissingObject):
                    data = self.storage.get(segment.name)
                    entries = decode_segment(cluster_id, segment, data)
                    return entries[index - segment.first]
        return None

    def gaps(self) -> int:
        """Count the gaps between restorable periods, from the full backups' names."""
        catalog = Catalog.read(self.storage, with_newest=False)
        chains = {chain_of(f.link) for f in catalog.fulls if not f.is_saved_by_hand}
        count = len(chains) - 1
        # The gaps of layout 1 show only in the names of its segments.
        unlinked = [one for one in catalog.fulls if not one.link]
        if len(unlinked) > 1:
            periods = catalog.periods(unlinked[0], unlinked[-1])
            count += (
                sum(chain_of(p.fulls[0].link) == UPGRADED_CHAIN for p in periods) - 1
            )
        return max(count, 0)

    def put_segment(
        self,
        entries: Sequence[Entry],
        revision: int | None,
        now_ms: int,
        parent: str,
    ) -> str:
        """
        Store consecutive committed entries, which continue or overlap the backup, and
        return the link after them.

        @param revision: the store's revision after the last entry; None if unknown.
        @param parent: the link before the first entry.
        """
        # A proposer's clock may be ahead, but no entry is newer than its upload.
        time_ms = min(max(map(entry_time_ms, entries)) or now_ms, now_ms)
        last, first = entries[-1].index, entries[0].index
        link = next_link(parent, entries)
        segment = Segment(last, first, revision or 0, time_ms, 0, parent, link)
        owner = self._owner
        assert owner is not None, "the storage was not claimed"
        data = encode_segment(owner.cluster_id, segment, entries)
        self.storage.put(segment.name, data)
        if chain_of(link) == self._chain:
            self._note_written(segment)
        return link

    def put_full(self, pieces: Iterable[bytes], link: str) -> BackupHeader:
        """
        Store a full backup, given as the pieces of a backup file, and return its
        header.  If `pieces` raises an exception, nothing is stored.

        @param link: the link at its applied index.
        """
        reader = BackupReader()
        checked = _checked(reader, pieces, "the full backup was not stored")
        start = []
        while reader.header is None:
            start.append(next(checked))
        header = reader.header
        if header.cluster_id != self._check_owner().cluster_id:
            raise ForeignBackup(f"{self.storage.url} belongs to another cluster")
        full = Full(header.applied_index, header.revision, header.time_ms, link=link)
        self.storage.put_stream(full.name, chain(start, checked))
        if not full.is_saved_by_hand:
            self._chain = chain_of(link)
            self._note_written(full)
            self.record_end()
        return header

    def prune(self, before_ms: int, retention: Retention | None = None) -> int:
        """
        Remove the objects that are not needed to restore any time from `before_ms` on,
        and return their number.  The newest full backup and its segments always stay.

        @param retention: keeps more if the time of day is in doubt.
        """
        self._check_owner()
        catalog = Catalog.read(self.storage, with_newest=False)
        fulls = [one for one in catalog.fulls if not one.is_saved_by_hand]
        if not fulls:
            return 0
        kept = oldest_needed(fulls, before_ms, retention)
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
        segments = list_segments(self.storage, 0, kept.last)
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

    def _note_written(self, written: Full | Segment) -> None:
        with self._marking:
            if self._end is None or written.last > self._end.last:
                self._end = written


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
