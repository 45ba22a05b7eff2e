"""
The durable Raft log: entries and hard state, in a journal of segment files.

::

    <directory>/lock                     held while the log is open
    <directory>/reserve                  space to free when the disk is full
    <directory>/log-0000000000000001     segments, see docs/internals/formats.md
    <directory>/log-0000000000000002
    <directory>/spare.new                the next segment's file, allocated in advance

Each segment begins with the member's identity, its hard state, and the index and term
of the entry before it, so that older segments can be removed.

Rules:

* the data of one append is valid as a whole or not at all, and durable once a `sync`
  requested after it has fired;
* an entry at an existing index replaces that entry and all after it, but never one that
  is known to be committed;
* a full disk refuses a whole append; a failed sync closes the log;
* memory is bounded: the place and term of every entry are kept, and whole entries only
  of the recent end.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate, pairwise
from typing import Final

from attrs import define, evolve, field, frozen
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from kvdb.core.raft.messages import Entry, HardState
from kvdb.core.raft.storage import LogCompacted, LogUnavailable
from kvdb.core.wal.filesystem import FileSystem, Lock, Space, SyncFailed
from kvdb.core.wal.journal import Journal, start_again
from kvdb.core.wal.records import (
    BadRecord,
    RecordType,
    decode_entries,
    encode_entry,
    encode_record,
)
from kvdb.core.wal.segment import (
    SEGMENT_NAME,
    CorruptLog,
    Segment,
    SegmentRecord,
    TornEnd,
    from_place,
    to_place,
)
from kvdb.core.wal.starts import (
    PeerStart,
    Starts,
    decode_peer_starts,
    decode_starts,
    encode_peer_starts,
    encode_starts,
)

SEGMENT_BYTES: Final = 16 << 20
"""The size of a segment file of the log, unless a single batch needs more."""

RECENT_BYTES: Final = 4 << 20
"""The total size of the newest log entries that are also kept in memory."""

READ_BACK_BYTES: Final = 256 << 10
"""The bytes read from a segment at a time for entries that are no longer in memory."""

LOG_FORMAT: Final = 2
"""
The newest format of the log.  Format 2 adds a history of the member's process starts,
and the newest start that it has seen of each peer, by which an older copy of a data
directory is recognized.  A log in format 1 stays in that format until all members are
upgraded.
"""

_IDENTITY = struct.Struct(">QQQHB")
_VERSION_FIELD: Final = 3
_REMOVED: Final = 1
_DIVERGED: Final = 2
_INSTALLING: Final = 4
_OLDER_COPY: Final = 8
_CONFLICT: Final = 16
_REJOINING: Final = 32
_HARD_STATE = struct.Struct(">QQQ")

MARK_RECORD: Final = struct.Struct(">QQB")
"""
The body of a MARK record: the index and term of the entry before a segment, and whether
a snapshot has replaced all entries up to it.
"""


class WalFormatError(Exception):
    """The log has a format, or a file, that this release of kvdb cannot read."""


def _check_names(filesystem: FileSystem, directory: str) -> None:
    """
    Check that each file in `directory` that looks like a segment has a valid name.

    @raise WalFormatError: one has not.
    """
    for name in filesystem.list(directory):
        is_known = SEGMENT_NAME.fullmatch(name) or name.endswith(".new")
        if name.startswith("log-") and not is_known:
            # It may be a renamed segment, whose entries would be missing unnoticed.  It
            # may also be an operator's copy, which is no reason to replace the member.
            raise WalFormatError(
                f"{directory}/{name} is not named like a file of the log: give it its"
                " name back, or move it elsewhere if it is a copy"
            )


@frozen(slots=True)
class WalIdentity:
    """
    The member that the log belongs to.

    @ivar cluster_id: 0 while a joining member does not know its cluster yet.
    @ivar instance_id: a random number, drawn when the data directory was created.
    @ivar removed: the member was notified that it was removed from the cluster.
    @ivar diverged: its data was found to differ from the other members', or to be an
        older copy.
    @ivar starts: the count and the random ids of the process starts on this data
        directory, by which peers recognize an older copy of it (see
        `kvdb.core.wal.starts`).
    @ivar installing: a snapshot is replacing the store, which may be ahead of this log.
    @ivar is_format_1: the log is still written in format 1, which does not record
        process starts, so that the release that created it can read it.
    @ivar is_older_copy: the reason for `diverged` is that the data is an older copy,
        which `--rejoin` may replace.
    @ivar has_conflict: others have contradicted entries that are committed in this
        log, which may thus be their last copy.
    @ivar is_rejoining: the log has no member id yet, and its process has learned that
        its cluster exists, so it must not found one.
    """

    cluster_id: int
    node_id: int
    instance_id: int
    removed: bool = False
    diverged: bool = False
    starts: Starts = Starts()
    installing: bool = False
    is_format_1: bool = False
    is_older_copy: bool = False
    has_conflict: bool = False
    is_rejoining: bool = False


@define(slots=True, eq=False)
class WriteAheadLog:
    """
    The durable Raft log of one member: its entries, its hard state and its identity,
    stored in a journal of segment files.

    Appended data is durable only once a later `sync` has fired.  The term and position
    of every entry are kept in memory, but only the newest entries themselves.

    @ivar identity: None in a new directory.
    @ivar peer_starts: the newest process start that this member has seen of each other
        member, by member id.
    """

    directory: str
    _journal: Journal
    _lock: Lock
    _recent_bytes: int = RECENT_BYTES
    identity: WalIdentity | None = None
    hard_state: HardState = field(factory=HardState)
    peer_starts: Mapping[int, PeerStart] = field(factory=dict)
    _mark_index: int = 0
    _mark_term: int = 0
    _terms: array[int] = field(factory=lambda: array("Q"))
    _places: array[int] = field(factory=lambda: array("Q"))
    _recent: list[Entry] = field(factory=list)
    _recent_size: int = 0

    # Opening and closing.

    @classmethod
    def open(
        cls,
        filesystem: FileSystem,
        directory: str,
        clock: IReactorTime,
        segment_bytes: int = SEGMENT_BYTES,
        recent_bytes: int = RECENT_BYTES,
        when_sync_fails: Callable[[SyncFailed], SyncFailed] = start_again,
    ) -> WriteAheadLog:
        """
        Open the log in `directory`, or create one.

        @param when_sync_fails: called before a failed sync is reported; returns the
            error to report.
        @raise DirectoryInUse: another process has the log open.
        @raise CorruptLog: data that was durable is damaged.
        @raise WalFormatError: a later release wrote the log, or a file is misnamed.
        """
        filesystem.make_directory(directory)
        lock = filesystem.lock(f"{directory}/lock")
        journal = Journal(
            filesystem, directory, clock, segment_bytes, when_sync_fails=when_sync_fails
        )
        log = cls(directory, journal, lock, recent_bytes)
        try:
            _check_names(filesystem, directory)
            for segment, record in journal.recover(log._segment_head):
                log._replay(segment, record)
            journal.make_reserve()
        except BaseException:
            log.close()
            raise
        return log

    def _replay(self, segment: Segment, record: SegmentRecord) -> None:
        try:
            self._replay_record(segment, record)
        except (struct.error, ValueError) as error:
            raise CorruptLog(
                segment.file.path, record.offset, "a record with a wrong length"
            ) from error

    def _replay_record(self, segment: Segment, record: SegmentRecord) -> None:
        kind, body = record.kind, record.body
        if record.entry is not None:
            self._replay_entry(segment, record.offset, record.entry)
        elif kind == RecordType.HARD_STATE:
            self.hard_state = HardState(*_HARD_STATE.unpack(body))
        elif kind == RecordType.MARK:
            index, term, is_reset = MARK_RECORD.unpack(body)
            segment.before = index
            if is_reset:
                self._journal.let_go(segment.number)
            if is_reset or segment is self._journal.segments[0]:
                self._clear_entries(index, term)
        elif kind == RecordType.IDENTITY:
            # The version is checked first, because a later format may have another
            # length, and must not be reported as corruption.
            version = _IDENTITY.unpack_from(body)[_VERSION_FIELD]
            if version > LOG_FORMAT:
                raise WalFormatError(
                    f"{self.directory} has format {version}, this release of kvdb"
                    f" reads {LOG_FORMAT}: start a later release"
                )
            self.identity = _decode_identity(body, version)
        elif kind == RecordType.PEER_STARTS:
            self.peer_starts = decode_peer_starts(body)
        else:
            raise CorruptLog(segment.file.path, record.offset, "unknown record")

    def _replay_entry(self, segment: Segment, offset: int, entry: Entry) -> None:
        if entry.index <= self._mark_index:
            # The entry replaced others before the log was compacted up to the mark.
            self._truncate(self._mark_index + 1)
            if entry.index == self._mark_index:
                self._mark_term = entry.term
            return
        if entry.index > self.last_index() + 1:
            raise CorruptLog(
                segment.file.path,
                offset,
                f"entry {entry.index} follows entry {self.last_index()}",
            )
        self._truncate(entry.index)
        self._note(to_place(segment.number, offset), entry)
        if self._recent_size > 2 * self._recent_bytes:
            self._trim_recent()

    def close(self) -> None:
        """Close the log and release its lock; data that was not synced may be lost."""
        self._journal.close()
        self._lock.release()

    # Reading.

    def first_index(self) -> int:
        return self._mark_index + 1

    def last_index(self) -> int:
        return self._mark_index + len(self._terms)

    def term(self, index: int) -> int:
        position = index - self._mark_index - 1
        if 0 <= position < len(self._terms):
            return self._terms[position]
        if position == -1:
            return self._mark_term
        raise LogCompacted if position < 0 else LogUnavailable

    def entries(self, low: int, high: int, max_size: int) -> Sequence[Entry]:
        if low <= self._mark_index:
            raise LogCompacted
        end = self.last_index() + 1
        if high > end:
            raise LogUnavailable
        recent_first = end - len(self._recent)
        found: list[Entry] = []
        size = 0
        while low < high:
            if low >= recent_first:
                more: Sequence[Entry] = self._recent[
                    low - recent_first : high - recent_first
                ]
            else:
                more = self._read_from_disk(low, min(high, recent_first))
            for entry in more:
                size += entry.size
                if found and size > max_size:
                    return found
                found.append(entry)
            low += len(more)
        return found

    def _read_from_disk(self, low: int, high: int) -> list[Entry]:
        """
        Read consecutive entries from their segment, starting at index `low`.  Return at
        least one entry, and none from `high` on.
        """
        number, start = self._place(low)
        segment = self._journal.segment(number)
        length = max(READ_BACK_BYTES, self._max_record_bytes(segment, low, start))
        buffer = segment.file.read(start, min(length, segment.length - start))
        entries: list[Entry] = []
        while low < high:
            number, offset = self._place(low)
            if number != segment.number or not 0 <= offset - start < len(buffer):
                break
            try:
                entry = decode_entries(buffer, offset - start, 1)[0]
            except BadRecord as error:
                if entries:
                    break  # truncated by the end of the buffer
                raise CorruptLog(segment.file.path, offset, error.why) from error
            if entry.index != low:
                raise CorruptLog(segment.file.path, offset, "another entry's record")
            entries.append(entry)
            low += 1
        return entries

    def _max_record_bytes(self, segment: Segment, index: int, start: int) -> int:
        """An upper bound for the length of the record of the entry at `index`."""
        if index < self.last_index():
            number, following = self._place(index + 1)
            if number == segment.number:
                return following - start
        return segment.length - start

    def _place(self, index: int) -> tuple[int, int]:
        return from_place(self._places[index - self._mark_index - 1])

    def first_within(self, index: int, max_bytes: int) -> int:
        """
        Return the lowest index from which the entries up to `index` take at most
        `max_bytes` in the segments.  If the entry at `index` alone takes more, return
        `index + 1`.
        """
        segments = self._journal.segments
        lengths = (segment.length for segment in segments)
        starts = list(accumulate(lengths, initial=0))
        number = segments[0].number

        def position(place: int) -> int:
            in_segment, offset = from_place(place)
            return starts[in_segment - number] + offset

        count = index - self._mark_index
        is_last = count == len(self._places)
        behind = self._journal.end if is_last else self._places[count]
        least = position(behind) - max_bytes
        dropped = bisect_left(self._places, least, hi=count, key=position)
        return self._mark_index + 1 + dropped

    @property
    def repaired(self) -> TornEnd | None:
        """
        The incomplete write that was erased from the end of the log when the log was
        opened; None if there was none.
        """
        return self._journal.repaired

    @property
    def size_bytes(self) -> int:
        """The bytes written to the log's segments, without their preallocated space."""
        return self._journal.size_bytes

    def missing_file(self) -> str | None:
        """
        Return the path of a file of the log that another program has deleted or moved;
        None if no such file is found.
        """
        if self._lock.is_replaced():
            return self.directory  # also if a copy with the same names has its place
        return self._journal.missing_segment()

    @property
    def file_bytes(self) -> int:
        """The size of the log's segment files, less the unused end of the last one."""
        segments = self._journal.segments
        unused = segments[-1].size - segments[-1].length
        return sum([segment.size for segment in segments]) - unused

    def bytes_between(self, low: int, high: int) -> int:
        """
        Return the bytes on disk of the entries after index `low`, up to and including
        index `high`.
        """
        first, begin = from_place(self._place_after(low))
        last, end = from_place(self._place_after(high))
        segment = self._journal.segment
        return sum([segment(n).length for n in range(first, last)]) + end - begin

    def _place_after(self, index: int) -> int:
        count = max(0, index - self._mark_index)
        return self._places[count] if count < len(self._places) else self._journal.end

    def bytes_freed_by(self, index: int) -> int:
        """
        Return the size of the segment files that `compact(index)` would remove, not
        counting those that an earlier compaction has already scheduled for removal.
        """
        return sum(
            segment.size
            for segment, following in pairwise(self._journal.segments)
            if self._mark_index < following.before <= index
        )

    # Writing.

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        """
        Write entries and hard state to the log, without syncing them.

        @raise DiskFull: there is no space; nothing was changed.
        @raise LogClosed: the log accepts no more writes.
        """
        self._journal.check()
        records: list[bytes] = []
        if hard_state is not None and hard_state != self.hard_state:
            records.append(_encode_hard_state(hard_state))
        if entries:
            first = entries[0].index
            kept_from = max(self._mark_index, self.hard_state.commit)
            assert kept_from < first <= self.last_index() + 1, (
                f"entry {first} appended to a log of {self.first_index()} to"
                f" {self.last_index()}, committed to {self.hard_state.commit}"
            )
            records += map(encode_entry, entries)
        if not records:
            return
        place = self._journal.write(records, urgent=not entries)
        if len(records) > len(entries):
            assert hard_state is not None
            self.hard_state = hard_state
            place += len(records[0])
        if entries:
            self._truncate(entries[0].index)
            for entry in entries:
                self._note(place, entry)
                assert entry.encoded is not None
                place += len(entry.encoded)
            self._trim_recent()

    def note_commit(self, index: int) -> None:
        """
        Record that the entries up to `index` are committed, without syncing the log.

        @raise DiskFull: there is no space; nothing was changed.
        @raise LogClosed: the log accepts no more writes.
        """
        assert index <= self.last_index(), f"entry {index} is committed, but missing"
        if index > self.hard_state.commit:
            state = HardState(self.hard_state.term, self.hard_state.vote, index)
            self._journal.write_hint(_encode_hard_state(state))
            self.hard_state = state

    def _note(self, place: int, entry: Entry) -> None:
        self._terms.append(entry.term)
        self._places.append(place)
        self._recent.append(entry)
        self._recent_size += entry.size

    def _trim_recent(self) -> None:
        drop = 0
        while self._recent_size > self._recent_bytes and drop < len(self._recent) - 1:
            self._recent_size -= self._recent[drop].size
            drop += 1
        del self._recent[:drop]

    def _truncate(self, index: int) -> None:
        """
        Drop the entries from `index` on from memory.  The segments are not changed.
        """
        keep = index - self._mark_index - 1
        dropped = len(self._terms) - keep
        if dropped <= 0:
            return
        del self._terms[keep:]
        del self._places[keep:]
        gone = self._recent[-dropped:]
        del self._recent[-dropped:]
        self._recent_size -= sum(entry.size for entry in gone)

    def _segment_head(self, segment: Segment) -> list[bytes]:
        """
        Return the first records of the new `segment`.  They repeat the log's state, so
        that earlier segments can be removed.
        """
        segment.before = self.last_index()
        mark = MARK_RECORD.pack(segment.before, self.term(segment.before), False)
        return self._encode_head(mark, self.hard_state, self.identity)

    def _encode_head(
        self, mark: bytes, hard_state: HardState, identity: WalIdentity | None
    ) -> list[bytes]:
        records = [encode_record(RecordType.MARK, mark), _encode_hard_state(hard_state)]
        if identity is not None:
            records.append(_encode_identity(identity))
        if self.peer_starts:
            records.append(_encode_peer_starts(self.peer_starts))
        return records

    def set_identity(self, identity: WalIdentity) -> None:
        """Record which member the log belongs to, and sync that before returning."""
        self._journal.write([_encode_identity(identity)], urgent=True)
        self._journal.sync_now()
        self.identity = identity

    def note_peer_starts(self, peer_starts: Mapping[int, PeerStart]) -> Deferred[None]:
        """
        Record the newest process start that this member has seen of each other member,
        so that it can refuse a peer that returns with an older copy of its data
        directory.  The Deferred fires once the record is durable.

        @raise DiskFull: there is no space; nothing was changed.
        @raise LogClosed: the log accepts no more writes.
        """
        if self.identity is not None and self.identity.is_format_1:
            # A release that reads only format 1 would refuse the unknown record.
            return self.sync()
        self._journal.write([_encode_peer_starts(peer_starts)], urgent=True)
        self.peer_starts = dict(peer_starts)
        return self.sync()

    def begin_install(self) -> None:
        """
        Record, durably, that a snapshot is about to replace the store: until `reset`,
        the store may be ahead of this log.
        """
        self._record_installing(installing=True)

    def end_install(self) -> None:
        """
        Record, durably, that the snapshot was not installed: the store is unchanged.
        """
        self._record_installing(installing=False)

    def _record_installing(self, *, installing: bool) -> None:
        assert self.identity is not None, "a snapshot for a log without identity"
        if self.identity.installing != installing:
            self.set_identity(evolve(self.identity, installing=installing))

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        """
        Discard all entries, and continue the log after a snapshot at `index`.  A crash
        before the next sync leaves either the old log or the new one.

        @raise DiskFull: there is no space; nothing was changed.
        @raise LogClosed: the log accepts no more writes.
        """
        identity = self.identity and evolve(self.identity, installing=False)

        def head(segment: Segment) -> list[bytes]:
            segment.before = index
            return self._encode_head(
                MARK_RECORD.pack(index, term, True), hard_state, identity
            )

        segment = self._journal.begin(0, head)
        self.hard_state = hard_state
        self.identity = identity
        self._clear_entries(index, term)
        self._journal.let_go(segment.number)

    def _clear_entries(self, index: int, term: int) -> None:
        self._mark_index = index
        self._mark_term = term
        self._terms = array("Q")
        self._places = array("Q")
        self._recent = []
        self._recent_size = 0

    def compact(self, index: int) -> None:
        """
        Discard the entries up to `index`, which the store must already hold.  They
        leave memory at once, and the disk by whole segments.
        """
        self._journal.check()
        assert index <= self.last_index(), (
            f"compaction to {index} of a log that ends at {self.last_index()}"
        )
        count = index - self._mark_index
        if count <= 0:
            return
        self._mark_term = self.term(index)
        self._mark_index = index
        del self._terms[:count]
        del self._places[:count]
        kept = len(self._terms)
        if len(self._recent) > kept:
            self._recent = self._recent[len(self._recent) - kept :]
            self._recent_size = sum(entry.size for entry in self._recent)
        segments = self._journal.segments
        needed = segments[0]
        for segment in segments[1:]:
            if segment.before > index:
                break
            needed = segment
        self._journal.let_go(needed.number)
        self._journal.make_reserve()

    # Durability and space.

    def sync(self) -> Deferred[None]:
        """
        Make all appended data durable; the Deferred fires when it is.  All calls made
        while a sync is in flight share the next sync.

        @raise SyncFailed: through the Deferred; the log is then closed.
        """
        return self._journal.sync()

    def pending_sync_seconds(self) -> float:
        """Return how long the log's sync in flight has taken so far; 0 without one."""
        return self._journal.pending_sync_seconds()

    def space(self, directory: str | None = None) -> Space | None:
        """
        Return the free space and size of the disk that holds `directory`, by default
        the log's own; None if unknown.
        """
        return self._journal.filesystem.space_of(directory or self.directory)

    def release_reserve(self) -> None:
        """
        Delete the reserve, a file that holds disk space back for when the disk is full.
        """
        self._journal.release_reserve()


def _encode_hard_state(state: HardState) -> bytes:
    body = _HARD_STATE.pack(state.term, state.vote, state.commit)
    return encode_record(RecordType.HARD_STATE, body)


def _decode_identity(body: bytes, version: int) -> WalIdentity:
    fixed, rest = body[: _IDENTITY.size], body[_IDENTITY.size :]
    cluster, node, instance, _, end = _IDENTITY.unpack(fixed)
    starts = Starts() if version == 1 else decode_starts(rest)
    if rest != (b"" if version == 1 else encode_starts(starts)):
        raise struct.error(f"an identity of {len(body)} bytes")
    return WalIdentity(
        cluster,
        node,
        instance,
        removed=bool(end & _REMOVED),
        diverged=bool(end & _DIVERGED) and not end & _CONFLICT,
        starts=starts,
        installing=bool(end & _INSTALLING),
        is_format_1=version == 1,
        is_older_copy=bool(end & _OLDER_COPY),
        has_conflict=bool(end & _CONFLICT),
        is_rejoining=bool(end & _REJOINING),
    )


def _encode_identity(identity: WalIdentity) -> bytes:
    body = _IDENTITY.pack(
        identity.cluster_id,
        identity.node_id,
        identity.instance_id,
        1 if identity.is_format_1 else LOG_FORMAT,
        _REMOVED * identity.removed
        | _DIVERGED * identity.diverged
        | _INSTALLING * identity.installing
        | _OLDER_COPY * identity.is_older_copy
        # Earlier releases know no conflicts, but refuse to start on diverged data.
        | (_CONFLICT | _DIVERGED) * identity.has_conflict
        | _REJOINING * identity.is_rejoining,
    )
    if not identity.is_format_1:
        body += encode_starts(identity.starts)
    return encode_record(RecordType.IDENTITY, body)


def _encode_peer_starts(peer_starts: Mapping[int, PeerStart]) -> bytes:
    return encode_record(RecordType.PEER_STARTS, encode_peer_starts(peer_starts))
