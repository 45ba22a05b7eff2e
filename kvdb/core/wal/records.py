"""
Records: the encoding of entries on the wire and on disk.

A record is (big-endian)::

     0  4  length of type and body
     4  4  CRC-32C of type and body
     8  1  type
     9  n  body

and the body of an entry's record::

     0  8  term
     8  8  index
    16  1  entry type
    17  n  data

Rules: an entry is encoded once, by the leader that appends it; the same bytes are sent
to peers and written to every disk, and the checksum is verified wherever they are read.
Nothing here does I/O.
"""

from __future__ import annotations

import enum
import struct
from typing import Final

from google_crc32c import value as crc32c

from kvdb.core.raft.messages import Entry, EntryType

MAX_ENTRY_BYTES: Final = 16 << 20
"""The maximum size of the data in one log entry."""

HEAD: Final = struct.Struct(">II")
"""The layout of the header of a log record: its length and its checksum."""

_ENTRY: Final = struct.Struct(">BQQB")
_PREFIX: Final = HEAD.size + _ENTRY.size
_FULL: Final = struct.Struct(">IIBQQB")


class RecordType(enum.IntEnum):
    """The types of the records in the log.  The values are stored on disk."""

    ENTRY = 1
    BATCH = 2
    IDENTITY = 3
    HARD_STATE = 4
    MARK = 5
    SEGMENT = 6
    PEER_STARTS = 7


class BadRecord(Exception):
    """
    The bytes that were read are not a valid log record.

    @ivar offset: the position of the invalid bytes in the data that was read.
    @ivar why: what is wrong with the bytes.
    """

    def __init__(self, offset: int, why: str) -> None:
        super().__init__(f"{why} at offset {offset}")
        self.offset = offset
        self.why = why


_ENTRY_RECORD: Final = int(RecordType.ENTRY)
_ENTRY_TYPES: Final = {int(kind): kind for kind in EntryType}


def encode_record(kind: RecordType, body: bytes) -> bytes:
    """Encode a log record of type `kind`, with its length and checksum."""
    covered = bytes([kind]) + body
    return HEAD.pack(len(covered), crc32c(covered)) + covered


def encode_entry(entry: Entry) -> bytes:
    """
    Encode an entry's record, and cache it in `entry.encoded`.

    @raise ValueError: the entry is too long.
    """
    encoded = entry.encoded
    if encoded is None:
        data = entry.data
        if len(data) > MAX_ENTRY_BYTES:
            raise ValueError(
                f"an entry has {len(data)} bytes; the limit is {MAX_ENTRY_BYTES}"
            )
        covered = _ENTRY.pack(_ENTRY_RECORD, entry.term, entry.index, entry.type) + data
        encoded = entry.encoded = HEAD.pack(len(covered), crc32c(covered)) + covered
    return encoded


def decode_record(buffer: bytes, offset: int) -> tuple[int, bytes, int]:
    """
    Decode the log record at `offset` in `buffer`, and verify its checksum.

    @return: the record's type, its body, and the offset after the record.
    @raise BadRecord: there is no valid record.
    """
    start = offset + HEAD.size
    if len(buffer) < start + 1:
        raise BadRecord(offset, "a record truncated in its header")
    length, checksum = HEAD.unpack_from(buffer, offset)
    end = start + length
    if not 0 < length <= MAX_ENTRY_BYTES + _ENTRY.size or len(buffer) < end:
        raise BadRecord(offset, "a record with an invalid length")
    covered = buffer[start:end]
    if crc32c(covered) != checksum:
        raise BadRecord(offset, "a record with a wrong checksum")
    return covered[0], covered[1:], end


def decode_entries(buffer: bytes, offset: int, count: int) -> list[Entry]:
    """
    Decode the records of `count` consecutive log entries, starting at `offset`.

    @raise BadRecord: one of the records is missing or invalid.
    """
    entries = []
    size = len(buffer)
    for _ in range(count):
        if size < offset + _PREFIX:
            raise BadRecord(offset, "an entry truncated in its header")
        length, checksum, kind, term, index, entry_type = _FULL.unpack_from(
            buffer, offset
        )
        end = offset + HEAD.size + length
        if length > MAX_ENTRY_BYTES + _ENTRY.size or size < end:
            raise BadRecord(offset, "an entry with an invalid length")
        encoded = buffer[offset:end]
        if crc32c(encoded[HEAD.size :]) != checksum:
            raise BadRecord(offset, "an entry with a wrong checksum")
        known = _ENTRY_TYPES.get(entry_type)
        if kind != _ENTRY_RECORD or length < _ENTRY.size or known is None:
            raise BadRecord(offset, "a record that is not an entry's")
        entries.append(Entry(term, index, known, encoded[_PREFIX:], encoded))
        offset = end
    return entries
