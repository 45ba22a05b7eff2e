"""
The format of a segment: consecutive committed entries of the Raft log.

::

     0  8  magic, "kvdbsegm"                        (all numbers are big-endian)
     8  2  format version
    10  8  cluster id
    18  8  first index
    26  8  last index
    34  8  revision after the last entry; 0 if unknown
    42  8  time, milliseconds since 1970
    50 32  only in format 2: the links before and after the entries
           entries, each:  term (8), type (1), length of the data (4), data
           SHA-256 of everything before (32)
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Sequence
from typing import Final

from kvdb.core.backup.file_format import BadBackup, LaterBackup
from kvdb.core.backup.names import Segment
from kvdb.core.raft.messages import Entry, EntryType

BACKUP_SEGMENT_MAGIC: Final = b"kvdbsegm"
BACKUP_SEGMENT_FORMAT: Final = 2

_HEADER: Final = struct.Struct(">8sHQQQQQ")
_ENTRY: Final = struct.Struct(">QBI")
_DIGEST_BYTES: Final = 32
_FIRST_TIME: Final = struct.Struct(">20xQ")


def entry_time_ms(entry: Entry) -> int:
    """
    Return when the first command of `entry` was proposed, by its proposer's clock; 0
    for an entry without commands.  The commands of one entry are proposed together.
    """
    if entry.type is not EntryType.NORMAL or len(entry.data) < _FIRST_TIME.size:
        return 0
    return int(_FIRST_TIME.unpack_from(entry.data)[0])


def encode_segment(
    cluster_id: int, segment: Segment, entries: Sequence[Entry]
) -> bytes:
    """Encode the object that `segment` describes, with its `entries`."""
    parts = [_header(cluster_id, segment)]
    for index, entry in enumerate(entries, segment.first):
        assert entry.index == index, "the entries of a segment are not consecutive"
        parts += (_ENTRY.pack(entry.term, entry.type, len(entry.data)), entry.data)
    body = b"".join(parts)
    return body + hashlib.sha256(body).digest()


def decode_segment(
    cluster_id: int | None, segment: Segment, data: bytes
) -> list[Entry]:
    """
    Return the entries in `data`, which is the content of the object `segment`.

    @param cluster_id: the cluster that it must belong to; None for any.
    @raise BadBackup: the data is damaged, or belongs to another name or cluster.
    """
    body = memoryview(data)[:-_DIGEST_BYTES]
    if len(body) < _HEADER.size or hashlib.sha256(body).digest() != data[len(body) :]:
        raise BadBackup("its checksum does not match")
    if (version := _HEADER.unpack_from(body)[1]) > BACKUP_SEGMENT_FORMAT:
        raise LaterBackup(
            f"{segment.name} has format {version}, this release of kvdb reads"
            f" {BACKUP_SEGMENT_FORMAT}: use a later release"
        )
    if cluster_id is None:
        cluster_id = _HEADER.unpack_from(body)[2]
    header = _header(cluster_id, segment)
    if body[: len(header)] != header:
        raise BadBackup("its header belongs to another name, or to another cluster")
    entries, offset = [], len(header)
    try:
        for index in range(segment.first, segment.last + 1):
            term, kind, length = _ENTRY.unpack_from(body, offset)
            start = offset + _ENTRY.size
            offset = start + length
            entries.append(Entry(term, index, EntryType(kind), data[start:offset]))
    except (struct.error, ValueError) as error:
        raise BadBackup("its entries are invalid") from error
    if offset != len(body):
        raise BadBackup("its entries do not match its length")
    return entries


def _header(cluster_id: int, segment: Segment) -> bytes:
    return _HEADER.pack(
        BACKUP_SEGMENT_MAGIC,
        BACKUP_SEGMENT_FORMAT if segment.link else 1,
        cluster_id,
        segment.first,
        segment.last,
        segment.revision,
        segment.time_ms,
    ) + bytes.fromhex(segment.parent + segment.link)
