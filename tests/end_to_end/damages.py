"""Finds the blocks and files of a stopped member's data directory, and damages them."""

from __future__ import annotations

import os
import struct

from kvdb.core.wal.records import HEAD, RecordType, decode_record, encode_record
from kvdb.core.wal.segment import BATCH, find_batch, to_place

_FOOTER_BYTES = 53
_TRAILER_BYTES = 5  # after each block of a table: its compression and its checksum


def flip(path, offset):
    """Flip one bit of a file; a negative `offset` counts from its end."""
    with path.open("r+b") as file:
        position = file.seek(offset, os.SEEK_END if offset < 0 else os.SEEK_SET)
        [byte] = file.read(1)
        file.seek(position)
        file.write(bytes([byte ^ 1]))


def _varints(content, offset, count):
    """Return `count` numbers in RocksDB's encoding, and the offset after them."""
    numbers = []
    for _ in range(count):
        number = shift = 0
        while True:
            byte, offset = content[offset], offset + 1
            number, shift = number | (byte & 0x7F) << shift, shift + 7
            if byte < 0x80:
                break
        numbers.append(number)
    return *numbers, offset


def table_blocks(path):
    """Return the offset and the length of the blocks of a RocksDB table, by kind."""
    content = path.read_bytes()
    footer = len(content) - _FOOTER_BYTES
    [version] = struct.unpack_from("<I", content, len(content) - 12)
    blocks = {"footer": (footer, _FOOTER_BYTES)}
    if version < 6:
        start, length, *index, _ = _varints(content, footer + 1, 4)
        blocks["index"] = tuple(index)
    else:
        [length] = struct.unpack_from("<I", content, footer + 13)
        start = footer - _TRAILER_BYTES - length
    blocks["metaindex"] = start, length
    [restarts] = struct.unpack_from("<I", content, start + length - 4)
    offset, name = start, b""
    while offset < start + length - 4 * (restarts + 1):
        shared, own, value_length, offset = _varints(content, offset, 3)
        name = name[:shared] + content[offset : offset + own]
        for kind in ("filter", "properties", "index"):
            if kind.encode() in name:
                blocks[kind] = _varints(content, offset + own, 2)[:2]
        offset += own + value_length
    blocks["data"] = 0, min(start for start, _ in blocks.values())
    return blocks


def record_offsets(path, kind: RecordType):
    """Return the offset of the body of each record of type `kind` in a log segment."""
    content, offsets, end = path.read_bytes(), [], 0
    while batch := find_batch(content, end):
        found = [batch] if kind is RecordType.BATCH else batch.records
        offsets += [
            one.offset + HEAD.size + 1
            for one in found
            if content[one.offset + HEAD.size] == kind
        ]
        end = batch.end
    return offsets


def flip_in_last_batch(path, offset):
    """Flip one bit of a log segment, and erase the batches after the one it is in."""
    content, end = path.read_bytes(), 0
    while end <= offset:
        end = find_batch(content, end).end
    path.write_bytes(content[:end])
    os.truncate(path, len(content))
    flip(path, offset)


def repeat_hard_state(path):
    """Add a batch to a log segment that repeats its last hard state."""
    content, end = path.read_bytes(), 0
    while batch := find_batch(content, end):
        end = batch.end
    start = record_offsets(path, RecordType.HARD_STATE)[-1] - HEAD.size - 1
    record = content[start : decode_record(content, start)[2]]
    durable = to_place(int(path.name.removeprefix("log-"), 16), end)
    with path.open("r+b") as file:
        file.seek(end)
        file.write(encode_record(RecordType.BATCH, BATCH.pack(durable, len(record))))
        file.write(record)
