"""
Writes a store in the snapshot format of etcd, for `etcdctl snapshot`.  The file has the
keys with the history that is not compacted, the leases, and the users and roles
(`kvdb.core.store.snapshots.etcd_accounts`).  It has no members.

etcd keeps one record for each change, ordered by revision.  The history's events have
that order, and each record is looked up as its event is read.  Records that are older
than the history have no events, so their names are first sorted by revision
(`kvdb.core.store.snapshots.name_sorter`), which takes 13 bytes more than each name.

The file begins with its length, so a first pass measures the records.  It scans the
current ones, and computes the size of most replaced ones from that of the history.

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
from itertools import islice
from typing import Final

from attrs import define, field

from kvdb.core.bolt.records import (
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
from kvdb.core.bolt.writer import BoltWriter, Bucket, Extent, Pairs
from kvdb.core.store.access.accounts import AccountState
from kvdb.core.store.codecs.command_codec import CommandType
from kvdb.core.store.codecs.record_codec import EVENT, RECORD, Event
from kvdb.core.store.engine.base import Engines, Lookup, Pair, View
from kvdb.core.store.history import decode_entry, history_key
from kvdb.core.store.layout import (
    EVENTS_END,
    EVENTS_PREFIX,
    LEASE_END,
    LEASE_PREFIX,
    MARK_PREFIX,
    RECORD_END,
    RECORD_PREFIX,
    REPLACED_PREFIX,
    STATE_KEY,
)
from kvdb.core.store.leases import decode_lease
from kvdb.core.store.snapshots.etcd_accounts import auth_pairs, role_pairs, user_pairs
from kvdb.core.store.snapshots.name_sorter import NameSorter
from kvdb.core.store.store_state import decode_state

STEP_RECORDS: Final = 32
"""The most records that one step of writing a snapshot in etcd's format scans."""

STEP_LOOKUPS: Final = 8
"""
The most records that one step of writing a snapshot in etcd's format looks up.  Each
may wait for the disk, whereas a scan reads many records at once.
"""

STEP_BYTES: Final = 64 << 10
"""The bytes of records that end a step of writing a snapshot in etcd's format."""

UNCHECKED_BYTES: Final = 4 << 20
"""
The bytes of key names that are sorted in memory, for a snapshot in etcd's format, and
so without a check of free space.  A full disk therefore does not prevent a snapshot of
a small store.
"""

_U64: Final = struct.Struct(">Q")
_SORTED: Final = struct.Struct(">Qc")  # a revision and a record's prefix; then the key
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
        current = self._view.scan(RECORD_PREFIX, RECORD_END)
        for records in _steps((name[1:], data) for name, data in current):
            yield self._measure_records(records, RECORD_PREFIX)
        yield from self._measure_history()
        yield Extent(1, _LONGEST_KEY, _LONGEST_KEY)  # the last record of `_changes`
        for _ in self._order.finish():
            yield Extent()

    def _measure_records(self, records: Pairs, kind: bytes) -> Extent:
        """
        Measure keys with their records, which are empty for deletions.

        @param kind: `RECORD_PREFIX` or `REPLACED_PREFIX`.
        """
        size = len(records) * _LONGEST_KEY
        for key, data in records:
            if not data:
                size += most_field_bytes(len(key), 0, 0, 0, 0)
                continue
            create, revision, version, lease = RECORD.unpack_from(data)
            length = len(key) + len(data) - RECORD.size
            size += most_field_bytes(length, create, revision, version, lease)
            if revision <= self.history_start:
                self._order.add(_SORTED.pack(revision, kind) + key)
        return Extent(len(records), size, _LONGEST_KEY)

    def _measure_history(self) -> Iterator[Extent]:
        """
        Measure the deletions and the replaced records.  The latter are read only up to
        the history's first mark, from which on the store has counted their bytes.
        """
        marked: int = 0
        mark: bytes | None = None

        # A scan of the marks or the replaced records could step over all swept history
        # in one call.
        def reads() -> Iterator[Pair | None]:
            nonlocal marked, mark
            for revision, event in self._events(self.history_start):
                is_kept = revision > self.compacted
                if is_kept and not event.joins:
                    marked = revision - 1
                    if mark := self._lookup.get(MARK_PREFIX + _U64.pack(marked)):
                        return
                if event.operation is not CommandType.PUT:
                    yield event.key, b""
                if is_kept and event.previous:
                    yield event.key, self._record(event.key, event.previous)
                else:
                    yield None

        for records in _steps(reads(), STEP_LOOKUPS):
            yield self._measure_records(records, REPLACED_PREFIX)
        if mark:
            yield from self._measure_after_mark(marked, _U64.unpack(mark)[0])

    def _measure_after_mark(self, marked: int, mark: int) -> Iterator[Extent]:
        """
        Measure the deletions and the replaced records after the revision `marked`,
        without reading the records.  Their leases and versions stay unknown, so each
        gets about 20 bytes more than it needs.

        @param mark: the bytes of history that were written up to `marked`.
        """
        state = self._lookup.get(STATE_KEY)
        assert state, "a store with a history has no state"
        *_, written = decode_state(state)
        size, replaced = written - mark, 0
        events = self._events(marked)
        while step := list(islice(events, STEP_RECORDS)):
            deletions = []
            for _, event in step:
                size -= EVENT.size + len(event.key)
                if event.operation is not CommandType.PUT:
                    deletions.append((event.key, b""))
                    size -= len(event.key)
                if previous := event.previous:
                    replaced += 1
                    if previous <= self.history_start:
                        self._order.add(
                            _SORTED.pack(previous, REPLACED_PREFIX) + event.key
                        )
            yield self._measure_records(deletions, REPLACED_PREFIX)
        size -= replaced * RECORD.size  # which leaves the keys and values
        highest = self.revision
        fields = most_field_bytes(size, highest, highest, highest, lease=1) - size
        yield Extent(replaced, size + replaced * (_LONGEST_KEY + fields), _LONGEST_KEY)

    def _events(self, after: int) -> Iterator[tuple[int, Event]]:
        """Yield each event above the revision `after` with its revision, in order."""
        for name, data in self._view.scan(
            EVENTS_PREFIX + _U64.pack(after + 1), EVENTS_END
        ):
            for revision, events in decode_entry(name, data):
                if revision > after:
                    for event in events:
                        yield revision, event

    def _changes(self) -> Iterator[tuple[int, bytes, bytes]]:
        """
        Yield what etcd would have after the same changes and compaction: each key as it
        was before the history starts, and each event since.  Each comes as its
        revision, its key, and its record, which is empty for a deletion.
        """
        for name in self._order.names():
            revision, kind = _SORTED.unpack_from(name)
            key = name[_SORTED.size :]
            yield revision, key, self._record(key, revision, kind)
        newest = max(self.compacted, 1)
        for newest, event in self._events(self.history_start):
            is_put = event.operation is CommandType.PUT
            yield newest, event.key, self._record(event.key, newest) if is_put else b""
        if newest < self.revision:
            # etcd takes its revision from its last record, and ignores this deletion.
            yield self.revision, b"", b""

    def _record(
        self, key: bytes, revision: int, kind: bytes = REPLACED_PREFIX
    ) -> bytes:
        """
        The record that `key` got at `revision`, whether or not it still has it.

        @param kind: `RECORD_PREFIX` if the record is known to be the current one.
        """
        # The history comes first, because finding nothing is the quickest read.
        get = self._lookup.get
        data = (kind != RECORD_PREFIX and get(history_key(key, revision))) or get(
            RECORD_PREFIX + key
        )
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
            return Bucket(
                name, self._measure, lambda: _steps(self._keys(), STEP_LOOKUPS)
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
        return Bucket.reading(name, lambda: _steps(sources[name]()))

    def _meta(self) -> Iterator[Pair]:
        yield CONSISTENT_INDEX, _U64.pack(self.index)
        if self.compacted:
            yield from ((one, revision_key(self.compacted)) for one in COMPACTED_NAMES)
        yield b"term", _U64.pack(self.term)

    def _leases(self) -> Iterator[tuple[bytes, bytes]]:
        for key, data in self._view.scan(LEASE_PREFIX, LEASE_END):
            (lease_id,) = _U64.unpack(key[1:])
            yield key[1:], encode_lease(lease_id, decode_lease(lease_id, data).ttl)


def _steps(reads: Iterable[Pair | None], most: int = STEP_RECORDS) -> Iterator[Pairs]:
    """
    Group keys and values into steps of at most `most` reads.  None is a read without a
    result.
    """
    step: list[Pair] = []
    count = size = 0
    for pair in reads:
        count += 1
        if pair is not None:
            step.append(pair)
            size += len(pair[1])
        if count >= most or size >= STEP_BYTES:
            yield step
            step, count, size = [], 0, 0
    yield step


def _encode(key: bytes, data: bytes) -> bytes:
    """Encode the record `data` of `key`, empty for a deletion, as etcd's `KeyValue`."""
    if not data:
        return encode_key_value(KeyValue(key)) if key else b""
    create, mod, version, lease = RECORD.unpack_from(data)
    return encode_fields(key, data[RECORD.size :], create, mod, version, lease)
