"""
Reads the end of etcd's write-ahead log.

::

    file     named SEQUENCE-INDEX.wal, in hexadecimal; INDEX is that of its first entry
    frame    length (7 bytes, little-endian), 0x80 + padding or 0 (1), record, padding
    record   protobuf: 1 type, 2 CRC-32C of the data of all records so far, 3 data
    entry    protobuf: 1 type, 2 term, 3 index, 4 data

A length of 0 ends a file.  An entry replaces all earlier ones with the same or a higher
index.  Source: https://github.com/etcd-io/etcd (server/storage/wal/decoder.go).
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from typing import Final

from google_crc32c import extend as extend_crc32c

from kvdb.core.bolt.records import Message

MAX_UNAPPLIED_BYTES: Final = 32 << 20
"""
The most bytes of entries in etcd's log, beyond its database, that a restore examines.
With more, the database counts as lagging.
"""

_FILE_NAME: Final = re.compile(r"[0-9a-f]{16}-([0-9a-f]{16})\.wal")
_ENTRY, _CRC, _SNAPSHOT = 2, 4, 5
_LENGTH_BYTES: Final = 8
_SECTOR_BYTES: Final = 512


class BadEtcdLog(Exception):
    """etcd's log is damaged, so it cannot show that the database is complete."""


def requests_after(directory: str, applied: int) -> list[bytes] | None:
    """
    Return the data of the entries after the index `applied` in the log in `directory`.
    Membership changes have empty data.

    Entries beyond the recorded commit index are included: etcd does not sync that
    index, so after a crash they may have been acknowledged.

    @return: None if the log no longer has all those entries, or they are too large.
    @raise BadEtcdLog: the log is damaged.
    """
    names = sorted(filter(_FILE_NAME.fullmatch, os.listdir(directory)))
    if not names:
        raise BadEtcdLog(f"{directory} has no files")
    starts = [n for n, name in enumerate(names) if int(name[17:33], 16) <= applied + 1]
    if not starts:
        return None
    requests: list[bytes] = []
    size = 0
    for name in names[starts[-1] :]:
        for kind, data in _records(f"{directory}/{name}", is_last=name == names[-1]):
            if kind == _SNAPSHOT and Message.decode(data).number(1) > applied + len(
                requests
            ):
                return None
            if kind != _ENTRY:
                continue
            entry = Message.decode(data)
            place = entry.number(3) - applied - 1
            if place > len(requests) or size > MAX_UNAPPLIED_BYTES:
                return None
            del requests[max(place, 0) :]
            if place >= 0:
                requests.append(b"" if entry.number(1) else entry.text(4))
                size += len(data)
    return requests


def _records(path: str, is_last: bool) -> Iterator[tuple[int, bytes]]:
    """
    Yield the type and the data of each record in one file of the log.

    @param is_last: whether the file may end with a write that a crash has torn.
    """
    size, checksum = os.path.getsize(path), 0
    with open(path, "rb") as file:
        while (head := file.read(_LENGTH_BYTES)).strip(b"\0"):
            start = file.tell()
            length, padding = int.from_bytes(head[:7], "little"), head[-1] & 7
            damaged = BadEtcdLog(f"{path} is damaged at byte {start - len(head)}")
            if start + length + padding > size:
                # The files are allocated in advance, so even a torn record fits, unless
                # it is the one that fills the file.
                if is_last and length <= MAX_UNAPPLIED_BYTES:
                    return
                raise damaged
            frame = file.read(length + padding)
            try:
                record = Message.decode(frame[:length])
            except ValueError:
                record = Message.decode(b"")
            kind, data = record.number(1), record.text(3)
            checksum = (
                record.number(2) if kind == _CRC else extend_crc32c(checksum, data)
            )
            if not kind or checksum != record.number(2):
                if is_last and _is_torn(frame, start):
                    return
                raise damaged
            yield kind, data


def _is_torn(frame: bytes, offset: int) -> bool:
    """Whether a sector of `frame`, at `offset` in its file, was never written."""
    first = -(offset % _SECTOR_BYTES)
    return any(
        not frame[max(start, 0) : start + _SECTOR_BYTES].strip(b"\0")
        for start in range(first, len(frame), _SECTOR_BYTES)
    )
