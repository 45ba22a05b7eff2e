"""
The current record of each key, and the changes of single keys.

=====  =======================================  ==================================
``k``  key                                      the current record
=====  =======================================  ==================================

Rules: each change moves the replaced record to the history, writes the new one, and
moves the key between leases; all three steps go into the current batch, and reads see
that batch.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define, field

from kvdb.common.key_range import KeyRange
from kvdb.core.store.applying.removal import Removal
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.commands import Outcome, OutcomeStatus, Record
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.engine.record_cache import RecordCache
from kvdb.core.store.history import History
from kvdb.core.store.layout import RECORD_PREFIX
from kvdb.core.store.leases import LeaseTable
from kvdb.core.store.ranges.key_index import KeyIndex, bounds_of
from kvdb.core.store.rolling_hash import RollingHash
from kvdb.core.store.transaction import PutKey


@define(slots=True, eq=False)
class Keyspace:
    """
    Reads and changes current keys, and with each change updates the history, the keys
    attached to leases, and the hash of the applied state.

    @ivar index: the index for ranges, which is told of every change.
    @ivar revision: the revision of the newest change.
    @ivar recent: a cache of current records.
    @ivar rolling_hash: hashes of the applied changes, which members compare to detect
        divergence.
    @ivar compared: the number of keys that the compares of transactions have read since
        `Store.apply` last reset the counter.
    @ivar puts, deletions: the numbers of keys set and deleted, for the metrics.
    """

    batch: WriteBatch
    history: History
    leases: LeaseTable
    rolling_hash: RollingHash
    index: KeyIndex
    revision: int = 0
    recent: RecordCache = field(factory=RecordCache)
    compared: int = 0
    puts: int = 0
    deletions: int = 0

    def current(self, record_key: bytes) -> bytes | None:
        """
        A key's current encoded record, including changes that are not yet written to
        the storage engine; None if the key does not exist.

        @param record_key: the engine key, which is `k` followed by the client's key.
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
        Set a key, and move its previous record to the history.

        @param current: the key's current encoded record; None if the key does not
            exist.
        @param joins: whether this change has the same revision as the change before it,
            as in a transaction.
        """
        if not joins:
            self.revision += 1
        self.puts += 1
        revision = self.revision
        name = RECORD_PREFIX + key
        if current is None:
            create, previous, version, before = revision, 0, 0, 0
        else:
            create, previous, version, before = RECORD.unpack_from(current)
        record = RECORD.pack(create, revision, version + 1, lease) + value
        self.batch.changes[name] = record
        self.recent.put(name, record)
        self.index.note_change(revision, key, previous, current, record)
        self.rolling_hash.fold(record)
        if lease or before:
            self.leases.move(self.batch, key, before, lease, revision)
        self.history.note_put(self.batch, key, previous, current, time_ms, joins)
        return Outcome(OutcomeStatus.DONE, revision)

    def remove(
        self,
        key: bytes,
        time_ms: int,
        current: bytes,
        joins: bool = False,
        expired: bool = False,
    ) -> None:
        """
        Delete a key, and move its record to the history.

        @param current: the key's current encoded record.
        @param joins: whether this change has the same revision as the change before it,
            as in a transaction.
        @param expired: whether the key's lease has expired.
        """
        if not joins:
            self.revision += 1
        self.deletions += 1
        _, previous, _, lease = RECORD.unpack_from(current)
        name = RECORD_PREFIX + key
        self.batch.changes[name] = None
        self.recent.discard(name)
        self.index.note_change(self.revision, key, previous, current, None)
        if lease:
            self.leases.move(self.batch, key, lease, 0, self.revision)
        self.history.note_delete(
            self.batch, key, self.revision, previous, current, time_ms, joins, expired
        )

    def remove_prepared(self, removal: Removal, joins: bool = False) -> None:
        """
        Delete the keys of `removal`, which has at least one.  Reads do not see that
        until the batch is written.

        @param joins: whether this change has the same revision as the change before it.
        """
        if not joins:
            self.revision += 1
        self.deletions += len(removal.keys)
        self.batch.long_write = removal.write
        self.leases.note_abandoned(removal.abandoned, self.revision)
        self.recent.clear()  # cheaper than removing each key
        keys, sizes, key_bytes = removal.keys, removal.sizes, removal.key_bytes
        self.index.note_deletions(self.revision, keys, sizes, removal.last)
        record_bytes = sizes[-1] - key_bytes + len(keys) * RECORD.size
        self.history.note_deletes(removal.events, key_bytes, record_bytes, joins)


def record_after(put: PutKey, before: Record | None, revision: int) -> Record:
    """
    The record that a key has after `put` is applied at `revision`, if the key's record
    was `before`.
    """
    value, lease, create, version = put.value, put.lease, revision, 1
    if before is not None:
        create, version = before.create_revision, before.version + 1
        value = before.value if value is None else value
        lease = before.lease if lease is None else lease
    assert value is not None and lease is not None, "kept from a missing key"
    return Record(value, create, revision, version, lease)
