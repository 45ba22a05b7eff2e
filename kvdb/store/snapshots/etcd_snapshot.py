"""
Writes a store in the snapshot format of etcd, for `etcdctl snapshot`.  The file has the
keys with the history that is not compacted, the leases, and the users and roles
(`kvdb.store.snapshots.etcd_accounts`).  It has no members.

etcd keeps one record for each change, ordered by revision, and the store orders keys by
name.  So the names and lengths of all records are first put in order in an engine
beside the current one; it needs some 50 bytes of disk for each, and the key's name once
or twice.

Rules: the file is generated while it is read, in pieces of a bounded size; all of it
shows the store at one moment; it ends with the SHA-256 of everything before; it takes
no disk space that the current store needs for what it has yet to write.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Iterator
from enum import IntEnum
from functools import partial
from typing import Final, NamedTuple

from attrs import define, field

from kvdb.bolt.records import (
    AUTH_BUCKET,
    BUCKETS,
    COMPACTED_NAMES,
    CONSISTENT_INDEX,
    KEYS,
    LEASES,
    META_BUCKET,
    ROLES_BUCKET,
    USERS_BUCKET,
    KeyValue,
    encode_key_value,
    encode_lease,
    revision_key,
)
from kvdb.bolt.writer import BoltWriter, Bucket
from kvdb.store.access.accounts import AccountState
from kvdb.store.codecs.command_codec import CommandType
from kvdb.store.codecs.record_codec import RECORD, decode_record
from kvdb.store.engine.base import FULL_BACKLOG, Engine, Engines, Pair, View
from kvdb.store.engine.batch import WriteBatch
from kvdb.store.history import (
    PART_EVENTS,
    decode_entry,
    decode_events_name,
    history_key,
)
from kvdb.store.leases import decode_lease
from kvdb.store.snapshots.etcd_accounts import auth_pairs, role_pairs, user_pairs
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
_NOTE: Final = b"\xff"  # sorts after every position in the temporary engine
_AFTER_LEASES: Final = b"m"
_U64: Final = struct.Struct(">Q")
_POSITION: Final = struct.Struct(">QI")
_DETAILS: Final = struct.Struct(">BI")


class _Place(IntEnum):
    """Where the store has the content of one record of etcd's bucket `key`."""

    CURRENT = 0
    HISTORY = 1
    NOWHERE = 2  # the record is a deletion


class _Change(NamedTuple):
    """
    One record of etcd's bucket `key`, as it is sorted.

    @ivar number: orders the changes of one revision; their keys decide among equals.
    @ivar length: the bytes of the encoded `KeyValue`.
    """

    revision: int
    number: int
    key: bytes
    place: _Place
    length: int


@define(slots=True, eq=False)
class EtcdSnapshot:
    """
    The data of a store at one moment, to be streamed in etcd's file format.

    The argument `room` returns the bytes of free space that may be used to sort the
    keys by revision, as etcd's format requires, and raises `DiskFull` if there are
    none.

    The two views show the same moment: one is scanned while the other looks up records.

    @ivar compacted: the compacted revision.
    @ivar history_start: the revision after which the history has all events.
    @ivar index, term: the position of the last applied entry.
    @ivar size: the bytes of the file without its checksum; 0 until they are known.
    """

    _view: View
    _lookup: View
    _engines: Engines
    _room: Callable[[], int]
    _accounts: AccountState
    revision: int
    compacted: int
    history_start: int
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
        Release the point-in-time views of the store, and remove the temporary database
        in which keys were sorted by revision.
        """
        self._view.close()
        self._lookup.close()
        if self._order is not None:
            self._engines.discard(self._order)
            self._order = None

    def _sort(self, order: Engine) -> Iterator[bytes]:
        """
        Write the revision, name and encoded length of each change into the temporary
        engine `order`, which sorts them by revision.  Yields `b""` after each batch of
        changes, so that the caller can let the event loop run.

        @raise DiskFull: the disk has no free space for the temporary engine.
        """
        batch = WriteBatch(order)
        size = names = 0
        for count, change in enumerate(self._changes(batch), 1):
            # Skipped records count too, so that each step stays short.
            if isinstance(change, int):
                size += change
            else:
                position = _POSITION.pack(change.revision, change.number) + change.key
                batch.changes[position] = _DETAILS.pack(change.place, change.length)
                size += change.length
            if count % SORTED_KEYS == 0 or size >= SORTED_BYTES:
                names += sum(map(len, batch.changes))
                if names > UNCHECKED_BYTES and self._room() < order.unflushed_bytes:
                    raise DiskFull("no space on the disk to put the keys in order")
                batch.write()
                size = 0
                yield b""
                while order.backlog >= FULL_BACKLOG:
                    yield b""
        batch.write()
        order.begin_flush()  # otherwise closing it would wait for that

    def _changes(self, notes: WriteBatch) -> Iterator[_Change | int]:
        """
        Yield what etcd would have after the same changes and compaction: each key as it
        was before the history starts, and each event since.  For a record that was read
        but is not needed yet, yield its length.

        @param notes: remembers which events have set a key's current record.
        """
        start, newest = self.history_start, max(self.compacted, 1)
        for name, data in self._view.scan(_KEY, _END_OF_KEYS):
            revision = RECORD.unpack_from(data)[1]
            length = len(_encode(name[1:], data))
            if revision <= start:
                yield _Change(revision, 0, name[1:], _Place.CURRENT, length)
            else:
                notes.changes[_NOTE + _U64.pack(revision) + name] = _U64.pack(length)
                yield length
        for name, data in self._view.scan(b"h" + _U64.pack(start + 1), b"i"):
            first = decode_events_name(name[1:])[1] * PART_EVENTS
            for revision, events in decode_entry(name, data):
                for number, event in enumerate(
                    events if revision > start else (), first
                ):
                    key, newest = event.key, revision
                    if revision > self.compacted and 0 < event.previous <= start:
                        yield self._replaced(event.previous, 0, key)
                    if event.operation is not CommandType.PUT:
                        length = len(_encode(key, b""))
                        yield _Change(revision, number, key, _Place.NOWHERE, length)
                    elif note := notes.read(_NOTE + _U64.pack(revision) + _KEY + key):
                        length = _U64.unpack(note)[0]
                        yield _Change(revision, number, key, _Place.CURRENT, length)
                    else:
                        yield self._replaced(revision, number, key)
        if newest < self.revision:
            # etcd takes its revision from its last record, and ignores this deletion.
            yield _Change(self.revision, 0, b"", _Place.NOWHERE, 0)

    def _replaced(self, revision: int, number: int, key: bytes) -> _Change:
        """Describe the record that `key` got at `revision`, and no longer has."""
        data = self._get(history_key(key, revision))
        place = _Place.HISTORY if data else _Place.NOWHERE
        return _Change(revision, number, key, place, len(_encode(key, data)))

    def _get(self, name: bytes) -> bytes:
        """
        The engine record `name`; empty if there is none.

        Ask only for records that exist.  A view steps over all deleted records up to
        the next existing one, which after a large deletion blocks the reactor.
        """
        return next(self._lookup.scan(name, name + b"\0"), (name, b""))[1]

    def _bucket(self, name: bytes, order: Engine) -> Bucket:
        if name == KEYS:
            return Bucket(
                name,
                lambda: ((key, one.length) for key, one in _by_revision(order)),
                lambda: ((key, self._value(one)) for key, one in _by_revision(order)),
            )
        sources: dict[bytes, Callable[[], Iterator[Pair]]] = {
            AUTH_BUCKET: partial(auth_pairs, self._accounts),
            ROLES_BUCKET: partial(role_pairs, self._view),
            USERS_BUCKET: partial(user_pairs, self._view),
            LEASES: self._leases,
            META_BUCKET: self._meta,
        }
        if name not in sources:
            return Bucket.of(name)
        pairs = sources[name]
        return Bucket(name, lambda: ((key, len(one)) for key, one in pairs()), pairs)

    def _value(self, change: _Change) -> bytes:
        """The record of `change`, encoded as etcd's `KeyValue`."""
        key, data = change.key, b""
        if change.place is _Place.CURRENT:
            data = self._get(_KEY + key)
        elif change.place is _Place.HISTORY:
            data = self._get(history_key(key, change.revision))
        return _encode(key, data)

    def _meta(self) -> Iterator[Pair]:
        yield CONSISTENT_INDEX, _U64.pack(self.index)
        if self.compacted:
            yield from ((one, revision_key(self.compacted)) for one in COMPACTED_NAMES)
        yield b"term", _U64.pack(self.term)

    def _leases(self) -> Iterator[tuple[bytes, bytes]]:
        for key, data in self._view.scan(_END_OF_KEYS, _AFTER_LEASES):
            (lease_id,) = _U64.unpack(key[1:])
            yield key[1:], encode_lease(lease_id, decode_lease(lease_id, data).ttl)


def _by_revision(order: Engine) -> Iterator[tuple[bytes, _Change]]:
    """
    Yield each change in the temporary database `order`, in order of revisions, after
    its key in etcd's file format (revision, sub-revision, and the mark of a deletion).
    """
    before, number = 0, 0
    for position, details in order.scan(b"", _NOTE):
        revision = _POSITION.unpack_from(position)[0]
        place, length = _DETAILS.unpack(details)
        number = number + 1 if revision == before else 0
        before = revision
        mark = b"t" if place == _Place.NOWHERE else b""
        key = position[_POSITION.size :]
        change = _Change(revision, number, key, _Place(place), length)
        yield revision_key(revision, number) + mark, change


def _encode(key: bytes, data: bytes) -> bytes:
    """Encode the record `data` of `key`, empty for a deletion, as etcd's `KeyValue`."""
    if not data:
        return encode_key_value(KeyValue(key)) if key else b""
    record = decode_record(data)
    return encode_key_value(
        KeyValue(
            key,
            record.create_revision,
            record.mod_revision,
            record.version,
            record.value,
            record.lease,
        )
    )
