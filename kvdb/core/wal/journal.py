"""
The journal: batches of records in segment files, made durable.

The journal does not interpret the records.  It writes batches to the last segment,
starts new segments in time, syncs them, repairs the end of the log after a crash, and
removes segments that are no longer needed.

Segments do not wait for the disk: a new one may be started and written to while those
before it are being synced.  A crash may then lose the end of one segment and keep the
beginning of the next.  To distinguish this from corruption, each batch records up to
which place the log was durable, see docs/internals/formats.md.

Rules:

* once the log is open, only `sync_now` waits for the disk;
* a failed sync closes the journal, and fails all syncs in progress: the kernel may have
  dropped the data that it could not write, and reports that only once;
* a full disk refuses a whole batch, and changes nothing.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from attrs import define, field
from twisted.internet.defer import Deferred, FirstError, fail, gatherResults, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from kvdb.core.wal.filesystem import DiskFull, File, FileSystem, SyncFailed
from kvdb.core.wal.records import RecordType, encode_record
from kvdb.core.wal.segment import (
    BATCH_BYTES,
    CUT_SHORT,
    Batch,
    CorruptLog,
    Segment,
    SegmentRecord,
    TornEnd,
    from_place,
)

STATE_ROOM: Final = 4096
"""
The bytes at the end of each segment of the log that are reserved for small, urgent
writes, so that a member can still vote and stop when there is no free space for another
segment.
"""

HEAD_ROOM: Final = 4096
"""
Bytes reserved at the start of each segment file for its first records, which repeat the
log's state so that earlier segments can be removed.
"""

SMALL_SEGMENT_BYTES: Final = 64 << 10
"""
The size of the small segment file that is created when the disk is full, for writes
that cannot be refused, such as a vote.
"""

RESERVE_BYTES: Final = 4 << 20
"""
The size of the reserve: a file that is deleted to gain space when the disk is full.
"""

SMALL_BYTES: Final = 1024
"""
The most unsynced bytes of the log for which the reactor thread may block briefly until
their sync is done.  A larger amount suggests that more writes are arriving, which the
reactor should read meanwhile.
"""

SEGMENT_RECORD: Final = struct.Struct(">QQ")
"""The body of a SEGMENT record: the segment's number, and its predecessor's length."""

_SPARE: Final = "spare.new"


Head = Callable[[Segment], list[bytes]]
"""
A function that returns the first records of a new segment.  These records repeat the
log's state, so that earlier segments can be removed.
"""


def start_again(error: SyncFailed) -> SyncFailed:
    """
    Extend the error of a failed sync with the advice to restart the member.  The advice
    is safe only for a member that acknowledges no write before it is synced.
    """
    return SyncFailed(
        f"{error}, then restart this member: no write that it acknowledged depends on"
        " the failed sync"
    )


class LogClosed(Exception):
    """The log accepts no more writes: it was closed, or a sync has failed."""


@define(slots=True, eq=False)
class Journal:
    """
    The segment files of the log.  The journal appends batches of records to them, syncs
    them, repairs their end after a crash, and removes those that are no longer needed.

    @ivar durable: the place (segment number and offset) up to which all data is synced.
    @ivar broken: the error that closed the journal, if any.
    @ivar repaired: the incomplete write that was erased when the journal was opened.
    @ivar when_sync_fails: called first when a sync fails; returns the error to report.
    """

    filesystem: FileSystem
    directory: str
    clock: IReactorTime
    segment_bytes: int
    segments: list[Segment] = field(factory=list)
    durable: int = 0
    broken: BaseException | None = None
    repaired: TornEnd | None = None
    when_sync_fails: Callable[[SyncFailed], SyncFailed] = start_again
    _head: Head = lambda _: []
    _last_durably_named: int = 0
    _spare: File | None = None
    _spare_tried_after: int = 0
    _preparing: bool = False
    _first_needed_segment: int = 0
    _removal_waits_for: int = 0
    _waiting: list[Deferred[None]] = field(factory=list)
    _syncing: list[Deferred[None]] = field(factory=list)
    _sync_started: float = 0.0
    _existence_checks: int = 0
    _hints: tuple[int, int] = (0, 0)  # where the last hints in a row begin and end

    # Opening and closing.

    def recover(self, head: Head) -> Iterator[tuple[Segment, SegmentRecord]]:
        """
        Yield the records in the existing segments, in order.  After the last record, an
        incomplete end has been repaired, and there is a segment to write to.

        @param head: returns the first records of each new segment.
        @raise CorruptLog: data that was durable is damaged.
        """
        self._head = head
        self._find_segments()
        claimed = 0
        for position, segment in enumerate(self.segments):
            for batch in segment.batches():
                if not batch.offset and not self._continues(position, batch):
                    break
                segment.length = batch.end
                claimed = max(claimed, batch.durable)
                for record in batch.records:
                    if record.kind != RecordType.SEGMENT:
                        yield segment, record
            if self._repair_if_torn(position):
                break
        if not self.segments:
            self.begin(0)
        # A killed process may have left data that was never synced, and data that was
        # erased or removed must not reappear after later batches.  After a failed sync
        # the kernel may treat pages as written that never reached the disk.  So
        # everything that no batch records as durable is written again.
        number, start = from_place(claimed)
        for segment in self.segments:
            if segment.number >= number:
                segment.write_again(start if segment.number == number else 0)
        self.sync_now()

    def _find_segments(self) -> None:
        for name in self.filesystem.list(self.directory):
            path = f"{self.directory}/{name}"
            if name.endswith(".new"):
                self.filesystem.remove(path)
            elif name.startswith("log-"):
                number = int(name[4:], 16)
                if self.segments and number != self.segments[-1].number + 1:
                    missing = self._path(self.segments[-1].number + 1)
                    raise CorruptLog(missing, 0, "the file is missing")
                file = self.filesystem.open(path)
                self.segments.append(Segment(number, file, file.size()))

    def _continues(self, position: int, batch: Batch) -> bool:
        """
        Whether `batch`, the first of the segment at `position`, confirms that the
        previous segment is complete.  Each segment records the length of its
        predecessor.
        """
        segment = self.segments[position]
        number, before = 0, 0
        if batch.records and batch.records[0].kind == RecordType.SEGMENT:
            try:
                number, before = SEGMENT_RECORD.unpack(batch.records[0].body)
            except struct.error as error:
                raise CorruptLog(
                    segment.file.path, 0, "a record with a wrong length"
                ) from error
        if number != segment.number:
            raise CorruptLog(segment.file.path, 0, "another segment's content")
        return position == 0 or before == self.segments[position - 1].length

    def _repair_if_torn(self, position: int) -> bool:
        """
        If the log breaks off in the segment at `position`, erase everything after the
        break and return True.

        @raise CorruptLog: the missing data was durable.
        """
        segment = self.segments[position]
        bad = segment.what_is_bad()
        is_cut_short = self._is_cut_short(segment)
        if bad is None and segment.length:
            # The file may have been cut between two batches, which leaves nothing to
            # erase.  For the other segments, their successors reveal that.
            if is_cut_short and segment is self.segments[-1]:
                path = segment.file.path
                self.repaired = TornEnd(path, segment.length, CUT_SHORT, True)
            return False
        path, place = segment.file.path, segment.end
        offset, why = (bad.offset, bad.why) if bad else (0, "its beginning is missing")
        if position and not segment.length:
            before = self.segments[position - 1]
            place = before.end
            if _has_valid_first_batch(segment):
                path, offset, why = (
                    before.file.path,
                    before.length,
                    "its end is missing",
                )
                is_cut_short = self._is_cut_short(before)
        # The first segment was already needed when the one before it was removed.
        lost = position == 0 and not segment.length and segment.number > 1
        if lost or self._is_recorded_durable(place, position):
            raise CorruptLog(path, offset, why)
        why = CUT_SHORT if is_cut_short else why
        self.repaired = TornEnd(path, offset, why, is_cut_short)
        self._end_at(position)
        return True

    def _is_cut_short(self, segment: Segment) -> bool:
        """
        Whether the file of `segment` is shorter than it was allocated, and ends where
        more batches may have followed.  A file that has lost only unwritten space has
        lost no data.
        """
        size = segment.size
        is_whole = size >= self.segment_bytes or size == SMALL_SEGMENT_BYTES
        is_used_up = size - segment.length < BATCH_BYTES
        return (is_used_up and not is_whole) or segment.ends_within_batch()

    def _is_recorded_durable(self, place: int, position: int) -> bool:
        """
        Whether any batch that follows the invalid data in the segment at `position`
        records that the log was synced past the position `place`.  If one does, the
        invalid data is corruption, not a write that a crash interrupted.
        """
        return any(
            segment.claims(place, segment.length)
            for segment in self.segments[position:]
        )

    def _end_at(self, position: int) -> None:
        keep = position + (self.segments[position].length > 0)
        for segment in reversed(self.segments[keep:]):
            segment.file.close()
            self.filesystem.remove(segment.file.path)
        del self.segments[keep:]
        if self.segments:
            self.segments[-1].erase()

    def close(self) -> None:
        """Close the journal; data that was not synced may be lost."""
        if self.broken is None:
            self.broken = LogClosed("the log is closed")
        for segment in self.segments:
            segment.file.close()
        if self._spare is not None:
            self._spare.close()
        self.segments = []
        self._spare = None

    def check(self) -> None:
        """
        Check that the journal is open, and that no write or sync has failed.

        @raise LogClosed: the journal accepts no more writes.
        """
        if self.broken is not None:
            raise LogClosed(str(self.broken)) from self.broken

    # Writing.

    @property
    def end(self) -> int:
        """
        The place (segment number and offset) where the next batch goes, if it fits into
        the current segment.
        """
        return self.segments[-1].end

    @property
    def size_bytes(self) -> int:
        """The bytes written to all segments, without their preallocated space."""
        return sum([segment.length for segment in self.segments])

    def segment(self, number: int) -> Segment:
        """Return the segment whose number is `number`."""
        return self.segments[number - self.segments[0].number]

    def write(self, records: Sequence[bytes], *, urgent: bool = False) -> int:
        """
        Append `records` to the journal as one batch, without syncing them.

        @param urgent: the batch is small, and must be written even if the disk is full.
        @return: the place (segment number and offset) of the batch's first record.
        @raise DiskFull: there is no space; nothing was changed.
        @raise LogClosed: the journal accepts no more writes.
        """
        self.check()
        length = BATCH_BYTES + sum(map(len, records))
        segment = self.segments[-1]
        room = segment.size - segment.length - (0 if urgent else STATE_ROOM)
        if length > room:
            segment = self.begin(length, urgent=urgent)
        try:
            place = segment.write(self.durable, records)
        except BaseException as error:
            # Part of the batch may have been written, and could be mistaken for part of
            # the next one.
            self.broken = error
            raise
        if 2 * segment.length > segment.size:
            self._prepare_spare()
        return place

    def write_hint(self, record: bytes) -> None:
        """
        Write a hint: a record, such as a new commit index, that a crash may lose
        without harm.  The removal of old segments does not wait for a hint to be
        synced.

        @raise DiskFull, LogClosed: as `write` does.
        """
        start, segment = self._end_without_hints, self.segments[-1]
        self.write([record], urgent=True)
        if segment is self.segments[-1]:  # the head of a new segment is no hint
            self._hints = start, self.end

    @property
    def _end_without_hints(self) -> int:
        """
        The position up to which the log must be synced before old segments may be
        removed: its end, less any trailing records that a crash may lose without harm
        (see `write_hint`).
        """
        start, end = self._hints
        return start if end == self.end else self.end

    def begin(
        self,
        room: int,
        head: Head | None = None,
        *,
        urgent: bool = False,
    ) -> Segment:
        """
        Start a new segment, to which later batches are written.

        @param room: the bytes that must fit into the segment after its first batch.
        @param head: returns the segment's first records; by default, the function that
            was given to `recover`.
        @raise DiskFull: there is no space; nothing was changed, except that the reserve
            file, which holds disk space back for this case, was deleted.
        """
        self.check()
        try:
            segment = self._create_segment(room, head or self._head, urgent=urgent)
        except DiskFull:
            raise
        except BaseException as error:
            self.broken = error
            raise
        self.segments.append(segment)
        return segment

    def _create_segment(self, room: int, head: Head, *, urgent: bool) -> Segment:
        """
        Create the next segment and write its first batch.  The file gets its final name
        only after that batch is written.
        """
        before = self.segments[-1] if self.segments else None
        number = before.number + 1 if before else 1
        path = self._path(number)
        room += HEAD_ROOM + STATE_ROOM
        file = self._take_spare(room) or self._allocate(path, room, urgent=urgent)
        segment = Segment(number, file, file.size())
        record = SEGMENT_RECORD.pack(number, before.length if before else 0)
        try:
            segment.write(
                self.durable,
                [encode_record(RecordType.SEGMENT, record), *head(segment)],
            )
            self.filesystem.rename(file.path, path)
        except BaseException:
            self._discard(file)
            raise
        file.path = path
        return segment

    def _allocate(self, path: str, room: int, *, urgent: bool) -> File:
        try:
            return self._create_file(path, max(room, self.segment_bytes))
        except DiskFull:
            self.release_reserve()
            if not urgent:
                raise
        return self._create_file(path, max(room, SMALL_SEGMENT_BYTES))

    def _create_file(self, path: str, size: int) -> File:
        file = self.filesystem.open(path + ".new")
        try:
            file.allocate(size)
        except BaseException:
            self._discard(file)
            raise
        return file

    def _discard(self, file: File) -> None:
        file.close()
        self.filesystem.remove(file.path)

    # The file of the next segment is allocated in advance, outside the reactor thread.

    def _prepare_spare(self) -> None:
        after = self.segments[-1].number
        if (
            self._spare is not None
            or self._spare_tried_after == after
            or self._preparing
        ):
            # There is only one name for the spare file, so a second spare would be the
            # same file as the first.
            return
        self._spare_tried_after = after
        try:
            file = self.filesystem.open(f"{self.directory}/{_SPARE}")
        except DiskFull:
            return  # the segment in use may last until there is space again
        self._preparing = True
        made = file.allocate_later(self.segment_bytes).addCallbacks(
            lambda _: self._prepared(file),
            lambda failure: self._not_prepared(file, failure),
        )
        made.addErrback(self._fail)

    def _prepared(self, file: File) -> None:
        self._preparing = False
        if self.broken is None:
            self._spare = file
        else:
            file.close()

    def _not_prepared(self, file: File, failure: Failure) -> None:
        self._preparing = False
        if not failure.check(DiskFull):
            self._fail(failure)
        if self.broken is None:
            self._discard(file)
        else:
            file.close()

    def _take_spare(self, room: int) -> File | None:
        spare = self._spare
        if spare is None or spare.size() < room:
            return None
        self._spare = None
        return spare

    # Syncing.

    def sync(self) -> Deferred[None]:
        """
        Make all written data durable; the Deferred fires when it is.  All calls made
        while a sync is in flight share the next sync.

        @raise SyncFailed: through the Deferred; the journal is then closed.
        """
        if self.broken is not None:
            return fail(self.broken)
        if self.durable == self.end and not self._syncing:
            return succeed(None)
        done: Deferred[None] = Deferred()
        self._waiting.append(done)
        if not self._syncing:
            self._start_sync()
        return done

    def _start_sync(self) -> None:
        self._syncing, self._waiting = self._waiting, []
        self._sync_started = self.clock.seconds()
        last = self.segments[-1]
        end = last.end
        # Places in different segments are far apart, so such a sync is never small.
        is_small = end - self.durable <= SMALL_BYTES
        unsynced = self._unsynced()
        parts = [segment.file.sync_later(may_wait=is_small) for segment in unsynced]
        if self._last_durably_named < last.number:
            parts.append(self.filesystem.sync_directory_later(self.directory))
        done: Deferred[Any]
        # There are no parts if another sync has covered everything.
        done = parts[0] if len(parts) == 1 else gatherResults(parts, consumeErrors=True)
        done.addCallback(lambda _: self._synced(end, last.number))
        done.addErrback(self._fail)

    def _unsynced(self) -> list[Segment]:
        return [segment for segment in self.segments if segment.end > self.durable]

    def _synced(self, end: int, number: int) -> None:
        # The journal was closed, or another sync has failed. The kernel reports a
        # failure only once, so the success of this sync proves nothing.
        if self.broken is not None:
            raise self.broken
        self._note_durable(end, number)
        done, self._syncing = self._syncing, []
        if self._waiting:
            self._start_sync()
        for waiting in done:
            waiting.callback(None)

    def _note_durable(self, end: int, number: int) -> None:
        self.durable = max(self.durable, end)
        self._last_durably_named = max(self._last_durably_named, number)
        self._remove_unneeded_segments()

    def _fail(self, failure: Failure) -> None:
        """Close the journal, and fail all syncs that are in flight or waiting."""
        if isinstance(failure.value, FirstError):
            failure = failure.value.subFailure
        assert failure.value is not None, "a failure without an error"
        failure = Failure(self._broken_by(failure.value))
        waiting = self._syncing + self._waiting
        self._syncing, self._waiting = [], []
        for one in waiting:
            one.errback(failure)

    def sync_now(self) -> None:
        """
        Make all written data durable before returning.

        @raise SyncFailed: the sync failed, and the journal is closed.
        """
        end, number = self.end, self.segments[-1].number
        try:
            for segment in self._unsynced():
                segment.file.sync()
            if self._last_durably_named < number:
                self.filesystem.sync_directory(self.directory)
        except SyncFailed as error:
            raise self._broken_by(error) from error
        except BaseException as error:
            self.broken = error
            raise
        self._note_durable(end, number)

    def _broken_by(self, error: BaseException) -> BaseException:
        """Close the journal because of `error`; return the error to report."""
        if self.broken is None and isinstance(error, SyncFailed):
            # This runs before the error is reported, because the process may be killed
            # at any time afterwards.
            error = self.when_sync_fails(error)
        self.broken = error
        return error

    def pending_sync_seconds(self) -> float:
        """Return how long the sync in flight has taken so far; 0 without one."""
        if not self._syncing:
            return 0.0
        return self.clock.seconds() - self._sync_started

    def missing_segment(self) -> str | None:
        """
        Return the path of a segment file that another program has deleted or moved;
        None if no such file is found.

        Writes to an open file succeed after it was deleted, so they do not reveal this.
        To be cheap, a call looks only at the newest segment and at one more, chosen
        round-robin.
        """
        self._existence_checks += 1
        segments = self.segments
        for segment in (segments[-1], segments[self._existence_checks % len(segments)]):
            path = self._path(segment.number)
            if not self.filesystem.exists(path):
                return path
        return None

    # Space.

    def let_go(self, number: int) -> None:
        """
        Remove the segments before `number`, as soon as the data written so far is
        durable.
        """
        self._first_needed_segment = max(self._first_needed_segment, number)
        self._removal_waits_for = self._end_without_hints
        self._remove_unneeded_segments()

    def _remove_unneeded_segments(self) -> None:
        # The oldest segment goes first, so that a crash in between leaves a log without
        # gaps. The directory is not synced, because segments that reappear are removed
        # again.
        if self.durable < self._removal_waits_for:
            return
        while self.segments[0].number < self._first_needed_segment:
            segment = self.segments.pop(0)
            segment.file.close()
            self.filesystem.remove(segment.file.path)

    def release_reserve(self) -> None:
        """
        Delete the reserve, a file that holds disk space back for when the disk is full.
        """
        path = f"{self.directory}/reserve"
        if self.filesystem.exists(path):
            self.filesystem.remove(path)

    def make_reserve(self) -> None:
        """Create the reserve file, unless it exists or the disk has no space for it."""
        path = f"{self.directory}/reserve"
        if self.filesystem.exists(path):
            return
        try:
            file = self.filesystem.open(path)
            try:
                file.allocate(RESERVE_BYTES)
            finally:
                file.close()
        except DiskFull:
            self.release_reserve()

    def _path(self, number: int) -> str:
        return f"{self.directory}/log-{number:016x}"


def _has_valid_first_batch(segment: Segment) -> bool:
    """
    Whether `segment` begins with a batch that is complete and has valid checksums.
    """
    return next(segment.batches(), None) is not None
