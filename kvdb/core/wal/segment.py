"""
One segment file of the log: a sequence of batches.

A batch is the data of one write, and valid as a whole or not at all.  It begins with a
BATCH record, which has the place up to which the log was known to be durable when the
batch was written, and the length of the batch's records.  A segment's space is
allocated in advance, so unwritten parts read as zeros.

A I{place} is a segment's number and an offset in it, as one integer, so that places
compare in the order of the log.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator, Sequence
from typing import Final

from attrs import define, frozen

from kvdb.core.raft.messages import Entry
from kvdb.core.wal.filesystem import File
from kvdb.core.wal.records import (
    HEAD,
    BadRecord,
    RecordType,
    decode_entries,
    decode_record,
    encode_record,
)

SEGMENT_NAME: Final = re.compile(r"log-[0-9a-f]{16}")
"""The name of a segment's file, which ends with the segment's number."""

BATCH: Final = struct.Struct(">QI")

BATCH_BYTES: Final = HEAD.size + 1 + BATCH.size
"""The size of the BATCH record with which each batch in a segment begins."""

_BATCH_START: Final = struct.pack(">I", 1 + BATCH.size)
_PLACE_BITS: Final = 32
_OFFSET_MASK: Final = 2**_PLACE_BITS - 1
_KIND_OFFSET: Final = HEAD.size
_ENTRY: Final = int(RecordType.ENTRY)


def to_place(number: int, offset: int) -> int:
    """
    Combine a segment's number and an offset in it into a place: one integer that sorts
    in the order of the log.
    """
    return number << _PLACE_BITS | offset


def from_place(place: int) -> tuple[int, int]:
    """
    Split a place in the log into its segment number and its offset in that segment.
    """
    return place >> _PLACE_BITS, place & _OFFSET_MASK


class CorruptLog(Exception):
    """Data of the Raft log that was durable is damaged or missing."""

    def __init__(self, path: str, offset: int, why: str) -> None:
        super().__init__(
            f"{path} is corrupt at offset {offset} ({why}).  The disk lost data that"
            " it had confirmed: check it.  If the other members are healthy, replace"
            " this one (kvdbctl member replace ID); otherwise restore a backup, or"
            " rescue what can be read (kvdbctl recover)"
        )
        self.path = path
        self.offset = offset
        self.why = why


CUT_SHORT: Final = (
    "the file is shorter than it was allocated, so the newest writes and votes that"
    " this member acknowledged may be gone"
)
"""What it means that a segment's file ends in the middle of the log's data."""

CUT_SHORT_REMEDY: Final = (
    "check the disk, and whether the directory was copied completely; if other members"
    " are healthy, replace this one (kvdbctl member replace ID); otherwise check the"
    " latest writes, and restore a backup if it has more of them"
)
"""What an operator does about a segment whose file has lost its end."""


@frozen(slots=True)
class TornEnd:
    """
    An incomplete write at the end of the log, such as a crash leaves.

    @ivar offset: the position in the file `path` from which the log was erased.
    @ivar is_cut_short: whether the file itself has lost its end.  A crash does not
        shorten a file that was synced, so acknowledged writes may be gone.
    """

    path: str
    offset: int
    why: str
    is_cut_short: bool = False

    def __str__(self) -> str:
        return f"{self.path} from offset {self.offset} on: {self.why}"


@define(slots=True)  # not frozen, which would slow down each start
class SegmentRecord:
    """
    A log record that was read from a segment, with its offset in the file.

    @ivar body: empty for an entry's record.
    """

    offset: int
    kind: int
    body: bytes
    entry: Entry | None = None


@frozen(slots=True)
class Batch:
    """
    The records that one write has added to a segment; valid as a whole or not at all.

    @ivar end: the offset after the batch.
    @ivar durable: the place (segment number and offset) up to which the log was known
        to be durable when the batch was written.
    """

    offset: int
    end: int
    durable: int
    records: Sequence[SegmentRecord]


@define(slots=True, eq=False)
class Segment:
    """
    One preallocated file of the log, which holds a sequence of batches.

    @ivar number: the segment's sequence number; segments are read in ascending order.
    @ivar size: the length that the segment may reach.
    @ivar length: the offset of the next batch.
    @ivar before: the index of the log's last entry at the time when the segment was
        created.
    """

    number: int
    file: File
    size: int
    length: int = 0
    before: int = 0

    @property
    def end(self) -> int:
        """The place (segment number and offset) after this segment's last batch."""
        return self.number << _PLACE_BITS | self.length

    def write(self, durable: int, records: Sequence[bytes]) -> int:
        """
        Append `records` to the segment as one batch, without syncing them.

        @param durable: the place (segment number and offset) up to which the log is
            known to be durable.
        @return: the place of the batch's first record.
        """
        length = sum(map(len, records))
        head = encode_record(RecordType.BATCH, BATCH.pack(durable, length))
        first = self.length + BATCH_BYTES
        self.file.write(self.length, b"".join((head, *records)))
        self.length = first + length
        return to_place(self.number, first)

    def batches(self) -> Iterator[Batch]:
        """Yield the segment's batches in order, and stop at the first invalid one."""
        buffer = self.file.read(0, self.size)
        offset = 0
        while offset < len(buffer):
            try:
                batch = decode_batch(buffer, offset)
            except BadRecord:
                return
            yield batch
            offset = batch.end

    def what_is_bad(self) -> BadRecord | None:
        """
        Return why the data after the segment's last accepted batch is invalid; None if
        the rest of the file is all zeros.
        """
        buffer = self.file.read(self.length, self.size - self.length)
        if not buffer.strip(b"\0"):
            return None
        try:
            decode_batch(buffer, 0)
        except BadRecord as error:
            return BadRecord(self.length + error.offset, error.why)
        return BadRecord(self.length, "a batch that does not continue the log")

    def ends_within_batch(self) -> bool:
        """
        Whether the batch after the last accepted one extends beyond the end of the
        file.  No batch is written that does not fit, so the file was longer once.
        """
        head = self.file.read(self.length, BATCH_BYTES)
        try:
            kind, body, _ = decode_record(head, 0)
        except BadRecord:
            return len(head) < BATCH_BYTES and any(head)
        if kind != RecordType.BATCH or len(body) != BATCH.size:
            return False
        length: int = BATCH.unpack(body)[1]
        return self.length + BATCH_BYTES + length > self.size

    def claims(self, bad: int, offset: int) -> bool:
        """
        Whether any batch from `offset` on records that the log had been synced past
        `bad`, the position (segment number and offset) of earlier invalid data.  If so,
        that data was damaged after it was durable.
        """
        buffer = self.file.read(0, self.size)
        offset = buffer.find(_BATCH_START, offset)
        while offset != -1:
            try:
                kind, body, _ = decode_record(buffer, offset)
            except BadRecord:
                pass
            else:
                if kind == RecordType.BATCH:
                    durable, _ = BATCH.unpack(body)
                    if bad < durable <= to_place(self.number, offset):
                        return True
            offset = buffer.find(_BATCH_START, offset + 1)
        return False

    def erase(self) -> None:
        """
        Overwrite everything after the segment's last accepted batch with zeros, so that
        old data is not later mistaken for new batches.
        """
        buffer = self.file.read(self.length, self.size - self.length)
        # Truncating the file and allocating it again could fail on a full disk.
        left = len(buffer.rstrip(b"\0"))
        if left:
            self.file.write(self.length, bytes(left))

    def write_again(self, start: int) -> None:
        """
        Rewrite the segment's content from `start` on, unchanged, so that the next sync
        writes it to the disk even if an earlier sync has failed.
        """
        if start < self.length:
            self.file.write(start, self.file.read(start, self.length - start))


def find_batch(buffer: bytes, offset: int) -> Batch | None:
    """
    Return the first valid batch in `buffer` at or after `offset`; None if there is
    none.
    """
    offset = buffer.find(_BATCH_START, offset)
    while offset != -1:
        try:
            return decode_batch(buffer, offset)
        except BadRecord:
            offset = buffer.find(_BATCH_START, offset + 1)
    return None


def decode_batch(buffer: bytes, start: int) -> Batch:
    """
    Decode the batch of log records that begins at `start` in `buffer`.

    @raise BadRecord: there is no complete batch.
    """
    kind, body, offset = decode_record(buffer, start)
    if kind != RecordType.BATCH or len(body) != BATCH.size:
        raise BadRecord(start, "no batch begins here")
    durable, length = BATCH.unpack(body)
    end = offset + length
    if end > len(buffer):
        raise BadRecord(start, "a batch with an invalid length")
    records = []
    while offset < end:
        at = offset + _KIND_OFFSET
        if at < end and buffer[at] == _ENTRY:
            (entry,) = decode_entries(buffer, offset, 1)
            assert entry.encoded is not None
            records.append(SegmentRecord(offset, _ENTRY, b"", entry))
            offset += len(entry.encoded)
        else:
            kind, body, behind = decode_record(buffer, offset)
            records.append(SegmentRecord(offset, kind, body))
            offset = behind
    if offset != end:
        raise BadRecord(start, "a batch with a wrong length")
    return Batch(start, end, durable, records)
