"""
Snapshots: turns a store into a stream of chunks, and builds a store from such a stream.

The first chunk is a header, the next ones have records of the engine, and the last one
has their number and their checksum::

    HEADER   magic, format version, applied index and term
    PAIRS    (key length u32, value length u32, key, value) ...
    PIECE    the next bytes of one record, which is longer than a chunk may be
    TRAILER  number of records u64, CRC-32C of all PAIRS and PIECE chunks u32

Each chunk begins with its type in one byte.

Rules: the size of a chunk is bounded, whatever is in the store; an incomplete or
damaged stream is never installed.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

from attrs import define, field, frozen
from google_crc32c import extend as extend_crc32c

from kvdb.core.raft.messages import ConfState
from kvdb.core.store.engine.base import Engine, Engines, Pair, View

CHUNK_BYTES: Final = 256 << 10
"""
The usual size of a snapshot's chunks.  A chunk is larger if one engine record needs it.
"""

MAX_PAIR_BYTES: Final = 65 << 18
"""
The longest record of the storage engine, with its length fields, that a snapshot sends
in one chunk.  A receiver accepts a chunk with a record of this length after almost
`CHUNK_BYTES` of other records.

A longer record is split over several chunks.  Only commands of earlier releases could
store one (`kvdb.core.store.limits`).  Those releases cannot read a split record, but
could not read it as one chunk either.
"""

SNAPSHOT_MAGIC: Final = b"kvdbsnap"
SNAPSHOT_FORMAT: Final = 1

_HEADER: Final = struct.Struct(">B8sHQQ")
_PAIR: Final = struct.Struct(">II")
_TRAILER: Final = struct.Struct(">BQI")

_IS_HEADER, _IS_PAIRS, _IS_TRAILER, _IS_PIECE = 1, 2, 3, 4
_END: Final = b"\xff"


class BadSnapshot(Exception):
    """The received data is not a snapshot, or is damaged or incomplete."""


@frozen(slots=True, eq=False)
class StoreSnapshot:
    """The content of a store at one applied index, which can be streamed in chunks."""

    _view: View
    index: int
    term: int
    conf_state: ConfState

    def chunks(self, chunk_bytes: int | None = None) -> Iterator[bytes]:
        """
        Generate the snapshot's chunks; each is created on demand.

        @param chunk_bytes: the size of a chunk; by default `CHUNK_BYTES`.
        """
        chunk_bytes = CHUNK_BYTES if chunk_bytes is None else chunk_bytes
        yield _HEADER.pack(
            _IS_HEADER, SNAPSHOT_MAGIC, SNAPSHOT_FORMAT, self.index, self.term
        )
        count = checksum = 0
        for kind, pairs, data in self._parts(chunk_bytes):
            count += pairs
            checksum = extend_crc32c(checksum, data)
            yield bytes([kind]) + data
        yield _TRAILER.pack(_IS_TRAILER, count, checksum)

    def _parts(self, chunk_bytes: int) -> Iterator[tuple[int, int, bytes]]:
        """
        Yield the type, the number of records, and the data of each chunk between the
        header and the trailer.
        """
        parts: list[bytes] = []
        size = count = 0
        for key, value in self._view.scan(b"", _END):
            pair = _PAIR.pack(len(key), len(value)), key, value
            length = sum(map(len, pair))
            if size and (size >= chunk_bytes or length > MAX_PAIR_BYTES):
                yield _IS_PAIRS, count, b"".join(parts)
                parts, size, count = [], 0, 0
            if length > MAX_PAIR_BYTES:
                whole = b"".join(pair)
                for start in range(0, length, chunk_bytes):
                    piece = whole[start : start + chunk_bytes]
                    yield _IS_PIECE, int(not start), piece
                continue
            parts += pair
            size += length
            count += 1
        if parts:
            yield _IS_PAIRS, count, b"".join(parts)

    def close(self) -> None:
        """Close the snapshot's engine view, so that the engine can delete old files."""
        self._view.close()


@define(slots=True, eq=False)
class SnapshotReader:
    """
    Decodes and validates the engine records in a snapshot's stream of chunks.

    @ivar index: the index of the last entry that the snapshot includes, from its
        header.
    @ivar whole: whether the final chunk, with the checksum, was received, and
        everything was valid.
    @ivar term: the term of the last entry that the snapshot includes.
    """

    index: int = 0
    term: int = 0
    whole: bool = False
    _started: bool = False
    _count: int = 0
    _checksum: int = 0
    _pieces: bytearray = field(factory=bytearray)  # of an incomplete long record

    def decode(self, chunk: bytes) -> list[Pair]:
        """
        Decode the snapshot's next chunk, and return the engine records that it
        completes.

        @raise BadSnapshot: the chunk is invalid.
        """
        kind = chunk[0] if chunk else 0
        try:
            if not self._started:
                self._begin(chunk)
            elif self.whole:
                self.whole = False
                raise BadSnapshot("a chunk after the end")
            elif kind == _IS_PIECE:
                return self._gather(chunk[1:])
            elif self._pieces:
                raise BadSnapshot("a long pair is truncated")
            elif kind == _IS_PAIRS:
                return self._read(chunk[1:])
            elif kind == _IS_TRAILER:
                self._end(chunk)
            else:
                raise BadSnapshot(f"a chunk of unknown type {kind}")
        except struct.error as error:
            raise BadSnapshot(f"a chunk of {len(chunk)} bytes is truncated") from error
        return []

    def _begin(self, chunk: bytes) -> None:
        kind, magic, version, index, term = _HEADER.unpack(chunk)
        if kind != _IS_HEADER or magic != SNAPSHOT_MAGIC:
            raise BadSnapshot("not the beginning of a snapshot")
        if version != SNAPSHOT_FORMAT:
            raise BadSnapshot(
                f"a snapshot of format {version}, this release reads {SNAPSHOT_FORMAT}"
            )
        self.index, self.term = index, term
        self._started = True

    def _read(self, chunk: bytes) -> list[Pair]:
        pairs: list[Pair] = []
        offset = 0
        while offset < len(chunk):
            key_length, value_length = _PAIR.unpack_from(chunk, offset)
            start = offset + _PAIR.size
            middle = start + key_length
            offset = middle + value_length
            if offset > len(chunk):
                raise BadSnapshot("a pair truncated within a chunk")
            pairs.append((chunk[start:middle], chunk[middle:offset]))
        self._count += len(pairs)
        self._checksum = extend_crc32c(self._checksum, chunk)
        return pairs

    def _gather(self, piece: bytes) -> list[Pair]:
        """
        Add a piece of a record that was too long for one snapshot chunk.  Return a list
        with the record once it is complete, and an empty list until then.
        """
        self._checksum = extend_crc32c(self._checksum, piece)
        self._pieces += piece
        key_length, value_length = _PAIR.unpack_from(self._pieces)
        middle = _PAIR.size + key_length
        missing = middle + value_length - len(self._pieces)
        if missing > 0:
            return []
        if missing < 0:
            raise BadSnapshot("a piece is longer than its pair")
        whole, self._pieces = bytes(self._pieces), bytearray()
        self._count += 1
        return [(whole[_PAIR.size : middle], whole[middle:])]

    def _end(self, chunk: bytes) -> None:
        _, count, checksum = _TRAILER.unpack(chunk)
        if (count, checksum) != (self._count, self._checksum):
            raise BadSnapshot(
                f"{self._count} pairs with checksum {self._checksum:08x} were received,"
                f" {count} with {checksum:08x} were sent"
            )
        self.whole = True


@define(slots=True, eq=False)
class SnapshotReceiver:
    """
    Writes an incoming snapshot into a new engine, beside the engine that is in use.
    """

    _engines: Engines
    _engine: Engine | None
    _reader: SnapshotReader = field(factory=SnapshotReader)

    def write(self, chunk: bytes) -> None:
        """
        Decode the snapshot's next chunk, and write its records to the new engine.

        @raise BadSnapshot: the chunk is invalid.
        """
        pairs = self._reader.decode(chunk)
        if pairs:
            batch: dict[bytes, bytes | None] = dict(pairs)
            assert self._engine is not None
            self._engine.write(batch)

    @property
    def engine(self) -> Engine:
        """The new engine into which the snapshot is being written."""
        assert self._engine is not None, "a snapshot was taken, or aborted"
        return self._engine

    def finish(self) -> None:
        """
        Make the new store durable, once all chunks were received.

        @raise BadSnapshot: the snapshot's final chunk has not arrived.
        """
        if not self._reader.whole:
            raise BadSnapshot("the end of the snapshot is missing")
        assert self._engine is not None
        self._engine.flush()

    @property
    def finished(self) -> Engine:
        """
        The storage engine that holds the completely received snapshot.  It is available
        until `hand_over` passes its ownership to the store.
        """
        assert self._engine is not None, "a snapshot was taken twice, or aborted"
        assert self._reader.whole, "an incomplete snapshot was taken"
        return self._engine

    def hand_over(self) -> Engine:
        """
        Return the engine with the complete snapshot and give up its ownership, so that
        `abort` no longer removes it.
        """
        engine = self.finished
        self._engine = None
        return engine

    def abort(self) -> None:
        """
        Remove the engine with the partly received snapshot, unless the store has
        already taken it over (`hand_over`).
        """
        if self._engine is not None:
            self._engines.discard(self._engine)
            self._engine = None
