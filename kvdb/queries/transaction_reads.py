"""
The reads of a transaction, in every API.  Each read sees the state before the
transaction, plus the changes that precede the read within it.  Reads are not in the
log: they run after the transaction's outcome is known.

Rules: a transaction changes no key twice.  A caller that reads in a later turn than the
one in which the outcome arrived must check that the earlier state is not compacted.
"""

from __future__ import annotations

from collections import deque

from kvdb.key_range import KeyRange
from kvdb.queries.changed_view import ChangedView
from kvdb.store.commands import Outcome, Record
from kvdb.store.keyspace import record_after
from kvdb.store.range_view import RangeView
from kvdb.store.record_codec import encode_record
from kvdb.store.store_reads import StoreReads
from kvdb.store.transaction import PutKey, Transaction, branches_of


class TransactionReads:
    """
    Serves the reads of an applied transaction.  The caller replays the operations in
    order, calling `put` and `delete` for changes, and `get` or `view` for reads.

    @ivar before: the revision before the transaction's changes, or the newest revision
        if it changed nothing.
    @ivar revision: the revision that the next operation sees.
    @ivar has_changed: whether the transaction has changed any key.
    @ivar counts: how many keys each deletion deleted, for the deletions that are not
        yet replayed.
    """

    def __init__(self, store: StoreReads, command: Transaction, outcome: Outcome):
        results = iter(outcome.results)
        kinds = set(map(type, branches_of(command, results)))
        self.counts = counts = deque(results)
        self.has_changed = PutKey in kinds or any(counts)
        self.revision = self.before = outcome.revision - self.has_changed
        self._store = store
        self._puts: dict[bytes, PutKey] = {}
        self._records: dict[bytes, bytes] = {}  # of the puts, once a view needs them
        self._deleted: list[KeyRange] = []
        self._views: dict[int, RangeView] = {}

    def put(self, step: PutKey) -> None:
        """
        Record that the transaction's next operation set a key, so that later reads see
        the value.
        """
        self._puts[step.key] = step
        self.revision = self.before + 1

    def delete(self, keys: KeyRange) -> int:
        """
        Record that the transaction's next operation deleted a range; return how many
        keys it deleted.
        """
        if count := self.counts.popleft():
            self._deleted.append(keys)
            self.revision = self.before + 1
        return count

    def get(self, key: bytes, revision: int = 0) -> Record | None:
        """
        The record of `key` as the transaction's next operation sees it, or at an
        earlier `revision`; None if the key is absent.
        """
        if 0 < revision < self.revision:
            return self._store.written(key, revision)
        if any(key in deleted for deleted in self._deleted):
            return None
        put, before = self._puts.get(key), self._store.written(key, self.before)
        return before if put is None else record_after(put, before, self.revision)

    def view(self, revision: int = 0) -> ChangedView:
        """
        A view of all keys as the transaction's next operation sees them, or at an
        earlier `revision`.  The view is valid until `close`.
        """
        is_past = 0 < revision < self.revision
        at = revision if is_past else self.before
        if at not in self._views:
            self._views[at] = self._store.open_range_before(at + 1)
        if is_past:
            return ChangedView(at, self._views[at], {}, ())
        for key in self._puts.keys() - self._records.keys():
            if record := self.get(key):
                self._records[key] = encode_record(record)
        changes = dict(self._records), list(self._deleted)
        return ChangedView(self.revision, self._views[at], *changes)

    def close(self) -> None:
        """Close all views of the store that the transaction's reads have opened."""
        for view in self._views.values():
            view.close()
