"""
Writes a store in the snapshot format of etcd, for `etcdctl snapshot`.  The file has the
current keys and leases, as if all history had been compacted.  It has no members, users
or roles.

etcd orders keys by revision, the store by name.  So the names and lengths of all keys
are first put in order in an engine beside the current one; it needs some 50 bytes of
disk for each key, beside its name.

Rules: the file is generated while it is read, in pieces of a bounded size; all of it
shows the store at one moment; it ends with the SHA-256 of everything before; it takes
no disk space that the current store needs for what it has yet to write.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Iterator
from typing import Final

from attrs import define, field

from kvdb.bolt.records import (
    BUCKETS,
    KEYS,
    LEASES,
    META_BUCKET,
    KeyValue,
    encode_key_value,
    encode_lease,
    revision_key,
)
from kvdb.bolt.writer import BoltWriter, Bucket
from kvdb.store.engine.base import FULL_BACKLOG, Engine, Engines, View
from kvdb.store.leases import decode_lease
from kvdb.store.record_codec import decode_record
from kvdb.wal.filesystem import DiskFull

BOLT_PIECE_BYTES: Final = 8 << 10
"""
The size of the pieces in which a snapshot in etcd's format is generated, unless one key
needs more.  One piece is generated per iteration of the event loop, with one read of
the storage engine for each key.
"""

SORTED_KEYS: Final = 200
"""
The most keys that are read in one iteration of the event loop while keys are sorted by
revision for a snapshot in etcd's format.
"""

SORTED_BYTES: Final = 256 << 10
"""
The most bytes of records that are read in one iteration of the event loop, give or take
one record, while keys are sorted by revision for a snapshot in etcd's format.
"""

UNCHECKED_BYTES: Final = 4 << 20
"""
The bytes of key names that may be sorted on disk, for a snapshot in etcd's format,
before free space is checked.  A full disk therefore does not prevent a snapshot of a
small store.
"""

_KEY: Final = b"k"
_END_OF_KEYS: Final = b"l"
_AFTER_LEASES: Final = b"m"
_U64: Final = struct.Struct(">Q")
_LENGTH: Final = struct.Struct(">I")


@define(slots=True, eq=False)
class EtcdSnapshot:
    """
    The keys and leases of a store at one moment, to be streamed in etcd's file format.

    The argument `room` returns the bytes of free space that may be used to sort the
    keys by revision, as etcd's format requires, and raises `DiskFull` if there are
    none.

    @ivar index, term: the position of the last applied entry.
    @ivar size: the bytes of the file without its checksum; 0 until they are known.
    """

    _view: View
    _engines: Engines
    _room: Callable[[], int]
    revision: int
    index: int
    term: int
    size: int = 0
    _order: Engine | None = field(default=None, init=False)

    def pieces(self) -> Iterator[bytes]:
        """
        Generate the bytes of the snapshot file in etcd's format, in pieces.  An empty
        piece means that preparation is still in progress, and lets the caller yield to
        the reactor.
        """
        self._order = order = self._engines.stage()
        yield from self._sort(order)
        writer = BoltWriter([self._bucket(name, order) for name in BUCKETS])
        for _ in writer.plan():
            yield b""
        self.size = writer.size
        digest = hashlib.sha256()
        piece = b""
        for page in writer.pages():
            digest.update(page)
            piece += page
            if len(piece) >= BOLT_PIECE_BYTES:
                yield piece
                piece = b""
        yield piece
        yield digest.digest()

    def close(self) -> None:
        """
        Release the point-in-time view of the store, and remove the temporary database
        in which keys were sorted by revision.
        """
        self._view.close()
        if self._order is not None:
            self._engines.discard(self._order)
            self._order = None

    def _sort(self, order: Engine) -> Iterator[bytes]:
        """
        Write the revision, name and encoded length of each key into the temporary
        engine `order`, which sorts them by revision.  Yields `b""` after each batch of
        keys, so that the caller can let the event loop run.

        @raise DiskFull: the disk has no free space for the temporary engine.
        """
        batch: dict[bytes, bytes | None] = {}
        size = names = 0
        for key, data in self._view.scan(_KEY, _END_OF_KEYS):
            entry = _key_value(key[1:], data)
            length = _LENGTH.pack(len(encode_key_value(entry)))
            batch[_U64.pack(entry.mod_revision) + entry.key] = length
            size += len(data)
            names += len(key)
            if len(batch) >= SORTED_KEYS or size >= SORTED_BYTES:
                if names > UNCHECKED_BYTES and self._room() < order.unflushed_bytes:
                    raise DiskFull("no space on the disk to put the keys in order")
                order.write(batch)
                batch, size = {}, 0
                yield b""
                while order.backlog >= FULL_BACKLOG:
                    yield b""
        order.write(batch)
        order.begin_flush()  # otherwise closing it would wait for that

    def _bucket(self, name: bytes, order: Engine) -> Bucket:
        if name == KEYS:
            return Bucket(
                name,
                lambda: ((key, length) for key, _, length in _keys_by_revision(order)),
                lambda: (
                    (key, self._value(stored))
                    for key, stored, _ in _keys_by_revision(order)
                ),
            )
        if name == LEASES:
            return Bucket(
                name,
                lambda: ((key, len(lease)) for key, lease in self._leases()),
                self._leases,
            )
        if name == META_BUCKET:
            compacted = revision_key(self.revision)
            return Bucket.of(
                name,
                (b"consistent_index", _U64.pack(self.index)),
                (b"finishedCompactRev", compacted),
                (b"scheduledCompactRev", compacted),
                (b"term", _U64.pack(self.term)),
            )
        return Bucket.of(name)

    def _value(self, key: bytes) -> bytes:
        """
        The current record of `key`, which must exist, encoded as etcd's `KeyValue`.
        """
        [(_, data)] = self._view.scan(_KEY + key, _KEY + key + b"\0")
        return encode_key_value(_key_value(key, data))

    def _leases(self) -> Iterator[tuple[bytes, bytes]]:
        for key, data in self._view.scan(_END_OF_KEYS, _AFTER_LEASES):
            (lease_id,) = _U64.unpack(key[1:])
            yield key[1:], encode_lease(lease_id, decode_lease(lease_id, data).ttl)


def _keys_by_revision(order: Engine) -> Iterator[tuple[bytes, bytes, int]]:
    """
    Yield each key of the temporary database `order` in order of revisions: its key in
    etcd's file format (revision and sub-revision), its name, and the length of its
    encoded `KeyValue`.
    """
    before, change = 0, 0
    for key, length in order.scan(b"", b"\xff"):
        (revision,) = _U64.unpack_from(key)
        change = change + 1 if revision == before else 0
        before = revision
        yield (
            revision_key(revision, change),
            key[_U64.size :],
            _LENGTH.unpack(length)[0],
        )


def _key_value(key: bytes, data: bytes) -> KeyValue:
    record = decode_record(data)
    return KeyValue(
        key,
        record.create_revision,
        record.mod_revision,
        record.version,
        record.value,
        record.lease,
    )
