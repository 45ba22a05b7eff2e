"""
The keys: current records, their history, and the changes of single keys.

=====  =======================================  ==================================
``k``  key                                      the current record
=====  =======================================  ==================================

Rules: each change moves the replaced record to the history, writes the new one, and
moves the key between leases; all of it is in the current batch, which reads see.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from attrs import define, field

from kvdb.key_range import KeyRange
from kvdb.store.commands import Outcome, OutcomeStatus, Record
from kvdb.store.engine.batch import WriteBatch
from kvdb.store.engine.record_cache import RecordCache
from kvdb.store.history import History
from kvdb.store.key_count import KeyCount
from kvdb.store.leases import LeaseTable
from kvdb.store.record_codec import RECORD
from kvdb.store.rolling_hash import RollingHash
from kvdb.store.transaction import PutKey


@define(slots=True, eq=False)
class Keyspace:
    """
    @ivar revision: of the newest change.
    @ivar recent: a cache of current records.
    @ivar rolling_hash: hashes of the applied state.
    @ivar compared: keys that compares have read since this was last reset.
    @ivar count: the number of keys, as far as they were counted.
    """

    batch: WriteBatch
    history: History
    leases: LeaseTable
    rolling_hash: RollingHash
    revision: int = 0
    recent: RecordCache = field(factory=RecordCache)
    compared: int = 0
    count: KeyCount = field(factory=KeyCount)

    def read_ahead(self, record_keys: Iterable[bytes]) -> None:
        """Prepare for `current` of these keys."""
        missing = self.recent.missing(record_keys)
        if len(missing) > 1:
            self.batch.read_ahead(missing)

    def current(self, record_key: bytes) -> bytes | None:
        """
        A key's current record, including the changes of the current batch.

        @param record_key: the key after a `k`.
        """
        record = self.recent.get(record_key)
        if record is None:
            record = self.batch.read(record_key)
            if record is not None:
                self.recent.put(record_key, record)
        return record

    def scan(self, keys: KeyRange) -> Iterator[tuple[bytes, bytes]]:
        """The keys in a range with their current records, in order."""
        for name, record in self.batch.scan(*bounds_of(keys)):
            yield name[1:], record

    def put(
        self,
        key: bytes,
        value: bytes,
        lease: int,
        time_ms: int,
        current: bytes | None,
        joins: bool = False,
    ) -> Outcome:
        """
        Set a key.

        @param current: its current record, if it has one.
        @param joins: the change belongs to the revision of the change before it.
        """
        if not joins:
            self.revision += 1
        revision = self.revision
        name = b"k" + key
        if current is None:
            create, previous, version, before = revision, 0, 0, 0
            if name < self.count.reached:
                self.count.keys += 1
        else:
            create, previous, version, before = RECORD.unpack_from(current)
        record = RECORD.pack(create, revision, version + 1, lease) + value
        self.batch.changes[name] = record
        self.recent.put(name, record)
        self.rolling_hash.fold(record)
        if lease or before:
            self.leases.move(self.batch, key, before, lease)
        self.history.note_put(self.batch, key, previous, current, time_ms, joins)
        return Outcome(OutcomeStatus.DONE, revision)

    def remove(
        self, key: bytes, time_ms: int, current: bytes, joins: bool = False
    ) -> None:
        """Delete a key; the parameters are as in `put`."""
        if not joins:
            self.revision += 1
        _, previous, _, lease = RECORD.unpack_from(current)
        name = b"k" + key
        self.batch.changes[name] = None
        self.recent.discard(name)
        if name < self.count.reached:
            self.count.keys -= 1
        if lease:
            self.leases.move(self.batch, key, lease, 0)
        self.history.note_delete(
            self.batch, key, self.revision, previous, current, time_ms, joins
        )


def record_after(put: PutKey, before: Record | None, revision: int) -> Record:
    """The record that `Keyspace.put` makes at `revision` in place of `before`."""
    value, lease, create, version = put.value, put.lease, revision, 1
    if before is not None:
        create, version = before.create_revision, before.version + 1
        value = before.value if value is None else value
        lease = before.lease if lease is None else lease
    assert value is not None and lease is not None, "kept from a missing key"
    return Record(value, create, revision, version, lease)


def bounds_of(keys: KeyRange) -> tuple[bytes, bytes]:
    """The bounds of a range's current records in the engine."""
    return b"k" + keys.low, b"l" if keys.high is None else b"k" + keys.high
