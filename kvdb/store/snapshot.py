"""
A store as a stream of chunks, and a store built from one.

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

from kvdb.raft.messages import ConfState
from kvdb.store.engine.base import Engine, Engines, Pair, View

CHUNK_BYTES: Final = 256 << 10
"""The size of a chunk, unless a longer record requires more."""

MAX_PAIR_BYTES: Final = 65 << 18
"""
The longest record in a chunk of type PAIRS, with its lengths: members accept one after
almost `CHUNK_BYTES` of others.  No command stores a longer one (`kvdb.store.limits`),
but those of earlier releases did.  It is sent in pieces, which these releases cannot
read; nor could they read a chunk of that length.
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
    """A store at one point in time."""

    _view: View
    index: int
    term: int
    conf_state: ConfState

    def chunks(self, chunk_bytes: int | None = None) -> Iterator[bytes]:
        """
        Generate the stream; each chunk is made on demand.

        @param chunk_bytes: their size, instead of `CHUNK_BYTES`.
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
        """The chunks between header and trailer: type, number of records, and data."""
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
        """Release the snapshot."""
        self._view.close()


@define(slots=True, eq=False)
class SnapshotReader:
    """
    Decodes the records in a stream of chunks.

    @ivar index: the last entry that the snapshot includes, of term `term`; from its
        header.
    @ivar whole: the trailer was received, and everything was valid.
    """

    index: int = 0
    term: int = 0
    whole: bool = False
    _started: bool = False
    _count: int = 0
    _checksum: int = 0
    _pieces: bytearray = field(factory=bytearray)  # of a pair that is not complete

    def decode(self, chunk: bytes) -> list[Pair]:
        """
        Decode the records in the next chunk.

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
        """Add a piece of a long record; return the record once it is complete."""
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
    """A store that is being received, beside the one in use."""

    _engines: Engines
    _engine: Engine | None
    _reader: SnapshotReader = field(factory=SnapshotReader)

    def write(self, chunk: bytes) -> None:
        """
        Add the next chunk.

        @raise BadSnapshot: the chunk is invalid.
        """
        pairs = self._reader.decode(chunk)
        if pairs:
            batch: dict[bytes, bytes | None] = dict(pairs)
            assert self._engine is not None
            self._engine.write(batch)

    @property
    def engine(self) -> Engine:
        """The engine that is written to."""
        assert self._engine is not None, "a snapshot was taken, or aborted"
        return self._engine

    def finish(self) -> None:
        """
        Make the new store durable, once all chunks were received.

        @raise BadSnapshot: the end is missing.
        """
        if not self._reader.whole:
            raise BadSnapshot("the end of the snapshot is missing")
        assert self._engine is not None
        self._engine.flush()

    @property
    def finished(self) -> Engine:
        """The finished engine, until it is taken."""
        assert self._engine is not None, "a snapshot was taken twice, or aborted"
        assert self._reader.whole, "an incomplete snapshot was taken"
        return self._engine

    def hand_over(self) -> Engine:
        """Hand over the finished engine."""
        engine = self.finished
        self._engine = None
        return engine

    def abort(self) -> None:
        """Discard what was received."""
        if self._engine is not None:
            self._engines.discard(self._engine)
            self._engine = None
