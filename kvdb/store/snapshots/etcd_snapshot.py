"""
Writes a store in the snapshot format of etcd, for `etcdctl snapshot`.  The file has the
keys with the history that is not compacted, the leases, and the users and roles
(`kvdb.store.snapshots.etcd_accounts`).  It has no members.

etcd keeps one record for each change, ordered by revision.  The history's events have
that order, and each record is looked up as its event is read.  Records that are older
than the history have no events, so their names are first sorted by revision
(`kvdb.store.snapshots.name_sorter`), which takes 12 bytes more than each name.

Rules: the file is generated while it is read, in pieces of a bounded size; all of it
shows the store at one moment; it ends with the SHA-256 of everything before; it takes
no disk space that the current store needs for what it has yet to write; it waits for
no sync; it reads no record that was replaced at or before the compacted revision.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from attrs import define, field

from kvdb.bolt.records import (
    AUTH_BUCKET,
    BUCKETS,
    COMPACTED_NAMES,
    CONSISTENT_INDEX,
    KEYS,
    LEASES,
    META_BUCKET,
    REVISION,
    ROLES_BUCKET,
    USERS_BUCKET,
    KeyValue,
    encode_fields,
    encode_key_value,
    encode_lease,
    most_field_bytes,
    revision_key,
)
from kvdb.bolt.writer import BoltWriter, Bucket, Extent, Pairs
from kvdb.former_names import keep_former_names
from kvdb.store.access.accounts import AccountState
from kvdb.store.codecs.command_codec import CommandType
from kvdb.store.codecs.record_codec import RECORD, Event
from kvdb.store.engine.base import Engines, Lookup, Pair, View
from kvdb.store.history import decode_entry, history_key
from kvdb.store.leases import decode_lease
from kvdb.store.snapshots.etcd_accounts import auth_pairs, role_pairs, user_pairs
from kvdb.store.snapshots.name_sorter import NameSorter

keep_former_names(__name__)

STEP_RECORDS: Final = 32
"""The most records that one step of writing a snapshot in etcd's format reads."""

STEP_BYTES: Final = 64 << 10
"""The bytes of records that end a step of writing a snapshot in etcd's format."""

UNCHECKED_BYTES: Final = 4 << 20
"""
The bytes of key names that are sorted in memory, for a snapshot in etcd's format, and
so without a check of free space.  A full disk therefore does not prevent a snapshot of
a small store.
"""

_KEY: Final = b"k"
_END_OF_KEYS: Final = b"l"
_AFTER_LEASES: Final = b"m"
_U64: Final = struct.Struct(">Q")
_DELETION_MARK: Final = b"t"
_LONGEST_KEY: Final = REVISION.size + len(_DELETION_MARK)  # in etcd's bucket `key`


@define(slots=True, eq=False)
class EtcdSnapshot:
    """
    The data of a store at one moment, to be streamed in etcd's file format.

    The argument `room` returns the bytes of free space that may be used to sort the
    keys that are older than the history, and raises `DiskFull` if there are none.  The
    view and the lookup must show the same moment.

    @ivar compacted: the compacted revision.
    @ivar history_start: the revision after which the history has all events.
    @ivar index, term: the position of the last applied entry.
    @ivar size: the bytes of the file without its checksum; 0 until they are known.
    """

    _view: View
    _lookup: Lookup
    _engines: Engines
    _room: Callable[[], int]
    _accounts: AccountState
    revision: int
    compacted: int
    history_start: int
    index: int
    term: int
    size: int = 0
    _order: NameSorter = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._order = NameSorter(
            self._engines.open_scratch, self._room, UNCHECKED_BYTES
        )

    def pieces(self) -> Iterator[bytes]:
        """
        Generate the bytes of the snapshot file in etcd's format, in pieces.  An empty
        piece ends a short step of the work, and lets the caller yield to the reactor.

        @raise DiskFull: the disk has no free space for sorting.
        @raise Unavailable: the disk has failed a read or a write.
        """
        writer = BoltWriter([self._bucket(name) for name in BUCKETS])
        for _ in writer.plan():
            yield b""
        self.size = writer.size
        digest = hashlib.sha256()
        for piece in writer.pages():
            digest.update(piece)
            yield piece
        yield digest.digest()

    def close(self) -> None:
        """
        Release the point-in-time views of the store, and remove the temporary file in
        which keys were sorted by revision.
        """
        self._view.close()
        self._lookup.close()
        self._order.close()

    def _measure(self) -> Iterator[Extent]:
        """
        Measure the records of etcd's bucket `key`, and sort the names of those that are
        older than the history.
        """
        start = self.history_start
        for records in _steps(self._unordered()):
            size = 0
            for key, data in records:
                if not data:
                    size += _LONGEST_KEY + most_field_bytes(len(key), 0, 0, 0, 0)
                    continue
                create, revision, version, lease = RECORD.unpack_from(data)
                length = len(key) + len(data) - RECORD.size
                size += _LONGEST_KEY
                size += most_field_bytes(length, create, revision, version, lease)
                if revision <= start:
                    self._order.add(_U64.pack(revision) + key)
            yield Extent(len(records), size, _LONGEST_KEY)
        yield Extent(1, _LONGEST_KEY, _LONGEST_KEY)  # the last record of `_changes`
        for _ in self._order.finish():
            yield Extent()

    def _unordered(self) -> Iterator[Pair | None]:
        """
        Yield the keys and records of `_changes` in the order that is quickest to read,
        and None for each event that has replaced no record.
        """
        for name, data in self._view.scan(_KEY, _END_OF_KEYS):
            yield name[1:], data
        # A scan of the replaced records could step over all swept ones in one call.
        for revision, event in self._events():
            if event.operation is not CommandType.PUT:
                yield event.key, b""
            if event.previous and revision > self.compacted:
                yield event.key, self._record(event.key, event.previous)
            else:
                yield None

    def _events(self) -> Iterator[tuple[int, Event]]:
        """Yield each event of the history after its revision, in order."""
        start = self.history_start
        for name, data in self._view.scan(b"h" + _U64.pack(start + 1), b"i"):
            for revision, events in decode_entry(name, data):
                if revision > start:
                    for event in events:
                        yield revision, event

    def _changes(self) -> Iterator[tuple[int, bytes, bytes]]:
        """
        Yield what etcd would have after the same changes and compaction: each key as it
        was before the history starts, and each event since.  Each comes as its
        revision, its key, and its record, which is empty for a deletion.
        """
        for name in self._order.names():
            revision, key = _U64.unpack_from(name)[0], name[_U64.size :]
            yield revision, key, self._record(key, revision)
        newest = max(self.compacted, 1)
        for newest, event in self._events():
            is_put = event.operation is CommandType.PUT
            yield newest, event.key, self._record(event.key, newest) if is_put else b""
        if newest < self.revision:
            # etcd takes its revision from its last record, and ignores this deletion.
            yield self.revision, b"", b""

    def _record(self, key: bytes, revision: int) -> bytes:
        """The record that `key` got at `revision`, whether or not it still has it."""
        # The history comes first, because finding nothing is the quickest read.
        get = self._lookup.get
        data = get(history_key(key, revision)) or get(_KEY + key)
        assert data and RECORD.unpack_from(data)[1] == revision, (
            f"the record of revision {revision} was swept too early"
        )
        return data

    def _keys(self) -> Iterator[Pair]:
        """Yield the records of etcd's bucket `key`."""
        before = number = 0
        for revision, key, data in self._changes():
            number = number + 1 if revision == before else 0
            before = revision
            name = revision_key(revision, number)
            yield name if data else name + _DELETION_MARK, _encode(key, data)

    def _bucket(self, name: bytes) -> Bucket:
        if name == KEYS:
            return Bucket(name, self._measure, lambda: _steps(self._keys()))
        sources: dict[bytes, Callable[[], Iterator[Pair]]] = {
            AUTH_BUCKET: partial(auth_pairs, self._accounts),
            ROLES_BUCKET: partial(role_pairs, self._view),
            USERS_BUCKET: partial(user_pairs, self._view),
            LEASES: self._leases,
            META_BUCKET: self._meta,
        }
        if name not in sources:
            return Bucket.of(name)
        return Bucket.reading(name, lambda: _steps(sources[name]()))

    def _meta(self) -> Iterator[Pair]:
        yield CONSISTENT_INDEX, _U64.pack(self.index)
        if self.compacted:
            yield from ((one, revision_key(self.compacted)) for one in COMPACTED_NAMES)
        yield b"term", _U64.pack(self.term)

    def _leases(self) -> Iterator[tuple[bytes, bytes]]:
        for key, data in self._view.scan(_END_OF_KEYS, _AFTER_LEASES):
            (lease_id,) = _U64.unpack(key[1:])
            yield key[1:], encode_lease(lease_id, decode_lease(lease_id, data).ttl)


def _steps(reads: Iterable[Pair | None]) -> Iterator[Pairs]:
    """Group keys and values into short steps.  None is a read without a result."""
    step: list[Pair] = []
    count = size = 0
    for pair in reads:
        count += 1
        if pair is not None:
            step.append(pair)
            size += len(pair[1])
        if count >= STEP_RECORDS or size >= STEP_BYTES:
            yield step
            step, count, size = [], 0, 0
    yield step


def _encode(key: bytes, data: bytes) -> bytes:
    """Encode the record `data` of `key`, empty for a deletion, as etcd's `KeyValue`."""
    if not data:
        return encode_key_value(KeyValue(key)) if key else b""
    create, mod, version, lease = RECORD.unpack_from(data)
    return encode_fields(key, data[RECORD.size :], create, mod, version, lease)
