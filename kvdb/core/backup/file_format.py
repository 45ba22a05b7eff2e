"""
The backup format: a store's snapshot as a file, or as a stream.

::

     0  8  magic, "kvdbbkup"                        (all numbers are big-endian)
     8  2  format version
    10  8  cluster id
    18  8  applied index
    26  8  applied term
    34  8  revision
    42  8  compacted revision
    50  8  start time, milliseconds since 1970
    58  4  CRC-32C of these 58 bytes
    62     chunks, each:  length of the body (4), CRC-32C of the body (4), body
           end:           length 0 (4), SHA-256 of everything before (32)

The bodies are a snapshot's chunks (`kvdb.core.store.snapshots.snapshot`).

Rules:

* every changed bit is detected, and located; a backup without its end is invalid;
* later formats must keep the header and the end, with which earlier releases of
  `kvdbctl` check, name and rotate their backups.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator
from typing import Any, Final

from attrs import define, field, frozen

from kvdb.core.bolt.pages import begins_bolt_file

BACKUP_MAGIC: Final = b"kvdbbkup"
BACKUP_FORMAT: Final = 1

MAX_BACKUP_BODY_BYTES: Final = 1 << 30
"""
The longest chunk of snapshot data that is accepted when a backup file is read.  This
release writes chunks of at most about 16.5 MiB, but earlier releases put a stored
record of any length into one chunk.
"""

_HEADER: Final = struct.Struct(">8sHQQQQQQ")
_CRC: Final = struct.Struct(">I")
_CHUNK: Final = struct.Struct(">II")
_END: Final = struct.Struct(">I32s")

HEADER_BYTES: Final = _HEADER.size + _CRC.size


class BadBackup(Exception):
    """The data is not a backup, or is damaged or incomplete."""


class EtcdBackup(BadBackup):
    """A file of etcd cannot be used; the message says why, and what to do."""


class LaterBackup(BadBackup):
    """The backup has the format of a later release."""


@frozen(slots=True)
class BackupHeader:
    """
    The metadata at the start of a backup: its cluster, and its position in the log.

    @ivar time_ms: when the backup was started, by the clock of the member that wrote
        it.
    """

    cluster_id: int
    applied_index: int
    applied_term: int
    revision: int
    compacted_revision: int
    time_ms: int


def _crc32c(data: bytes) -> int:
    # The one-file kvdbctl lacks this extension, and must still recognize a backup.
    import google_crc32c

    return int(google_crc32c.value(data))


def encode_header(header: BackupHeader) -> bytes:
    """Encode the header of a backup."""
    fixed = _HEADER.pack(
        BACKUP_MAGIC,
        BACKUP_FORMAT,
        header.cluster_id,
        header.applied_index,
        header.applied_term,
        header.revision,
        header.compacted_revision,
        header.time_ms,
    )
    return fixed + _CRC.pack(_crc32c(fixed))


def decode_header(data: bytes, *, or_later: bool = False) -> BackupHeader:
    """
    Decode the header of a backup.

    @param or_later: also accept the header of a later format.
    @raise BadBackup: the data is not a valid header; `LaterBackup` for a later format,
        `EtcdBackup` for a file of etcd.
    """
    if begins_bolt_file(data):
        raise EtcdBackup(
            "not a kvdb backup, but a file of etcd: `kvdbctl snapshot restore`"
            " accepts it, and `kvdbctl import` copies its keys into a running cluster"
        )
    if len(data) < HEADER_BYTES or not data.startswith(BACKUP_MAGIC):
        raise BadBackup("not a kvdb backup: its header is missing")
    _, version, *numbers = _HEADER.unpack_from(data)
    (checksum,) = _CRC.unpack_from(data, _HEADER.size)
    is_whole = checksum == _crc32c(data[: _HEADER.size])
    if not is_whole and version == BACKUP_FORMAT:
        raise BadBackup("the backup's header (its first 62 bytes) is damaged")
    if not is_whole:
        # The version itself may be what is damaged.
        raise BadBackup(
            "the backup's header (its first 62 bytes) is damaged, unless it is of"
            f" format {version}: this release of kvdb reads {BACKUP_FORMAT}"
        )
    if version != BACKUP_FORMAT and not (or_later and version > BACKUP_FORMAT):
        raise LaterBackup(
            f"the backup has format {version}, this release of kvdb reads"
            f" {BACKUP_FORMAT}: use a later release"
        )
    cluster_id, index, term, revision, compacted, time_ms = numbers
    return BackupHeader(cluster_id, index, term, revision, compacted, time_ms)


def backup_pieces(header: BackupHeader, chunks: Iterator[bytes]) -> Iterator[bytes]:
    """
    Generate the bytes of a backup from a snapshot's chunks.  Each piece holds about one
    chunk, and is created on demand.
    """
    digest = hashlib.sha256()
    piece = encode_header(header)
    digest.update(piece)
    yield piece
    for chunk in chunks:
        piece = _CHUNK.pack(len(chunk), _crc32c(chunk)) + chunk
        digest.update(piece)
        yield piece
    yield _END.pack(0, digest.digest())


@define(slots=True, eq=False)
class BackupReader:
    """
    Decodes and validates a backup that arrives in pieces of any size.

    @ivar header: the backup's header; None until it is received.
    @ivar finished: whether the backup's final checksum was received, and everything was
        valid.
    @ivar size: bytes received.
    @ivar digest: the SHA-256 that identifies the backup, in hexadecimal; empty until
        the backup is finished.
    """

    header: BackupHeader | None = None
    finished: bool = False
    size: int = 0
    digest: str = ""
    _buffer: bytearray = field(factory=bytearray)
    _offset: int = 0
    _hash: Any = field(factory=hashlib.sha256)

    def feed(self, data: bytes) -> Iterator[bytes]:
        """
        Decode the next bytes of the backup, and yield the snapshot chunks that they
        complete.

        @raise BadBackup: the data is damaged; the message says where.
        """
        self.size += len(data)
        self._buffer += data
        if self.header is None:
            if len(self._buffer) < HEADER_BYTES:
                if not BACKUP_MAGIC.startswith(
                    bytes(self._buffer[: len(BACKUP_MAGIC)])
                ):
                    decode_header(bytes(self._buffer))
                return
            self.header = decode_header(bytes(self._buffer[:HEADER_BYTES]))
            self._consume(HEADER_BYTES)
        while (chunk := self._next_chunk()) is not None:
            yield chunk
        if self.finished and self._buffer:
            raise BadBackup(
                f"there is more data after the end, from byte {self._offset}"
            )

    def finish(self) -> BackupHeader:
        """
        Check that the whole backup was received, and return its header.

        @raise BadBackup: the backup is truncated.
        """
        if not self.finished or self.header is None:
            raise BadBackup(
                f"the backup is truncated after {self.size} bytes, in the part that"
                f" begins at byte {self._offset}: its end is missing"
            )
        return self.header

    def _consume(self, length: int) -> bytes:
        data = bytes(self._buffer[:length])
        del self._buffer[:length]
        self._offset += length
        self._hash.update(data)
        return data

    def _next_chunk(self) -> bytes | None:
        if self.finished or len(self._buffer) < _CRC.size:
            return None
        (length,) = _CRC.unpack_from(self._buffer)
        if length == 0:
            if len(self._buffer) >= _END.size:
                self._check_end()
            return None
        if length > MAX_BACKUP_BODY_BYTES:
            raise BadBackup(f"the chunk at byte {self._offset} has an invalid length")
        if len(self._buffer) < _CHUNK.size + length:
            return None
        place = self._offset
        piece = self._consume(_CHUNK.size + length)
        chunk = piece[_CHUNK.size :]
        if _CHUNK.unpack_from(piece)[1] != _crc32c(chunk):
            raise BadBackup(f"the chunk at byte {place} is damaged")
        return chunk

    def _check_end(self) -> None:
        written = _END.unpack_from(self._buffer)[1]
        if written != self._hash.digest():
            raise BadBackup(
                f"the backup is damaged: its checksum, at byte {self._offset}, does not"
                " match"
            )
        self.digest = self._hash.hexdigest()
        del self._buffer[: _END.size]
        self._offset += _END.size
        self.finished = True
