"""
The reads of a transaction, in every API.  Each read sees the state before the
transaction, plus the changes that precede the read within it.  Reads are not in the
log: they run after the transaction's outcome is known.

Rules: a transaction changes no key twice.  A caller that reads in a later turn than the
one in which the outcome arrived must check that the earlier state is not compacted.
"""

from __future__ import annotations

from collections import deque

from kvdb.api.queries.changed_view import ChangedView, after_changes
from kvdb.api.queries.range_query import Found
from kvdb.common.key_range import KeyRange
from kvdb.core.store.codecs.record_codec import decode_record, encode_record
from kvdb.core.store.commands import Outcome, Record
from kvdb.core.store.keyspace import record_after
from kvdb.core.store.ranges.range_view import RangeView
from kvdb.core.store.store_reads import StoreReads
from kvdb.core.store.transaction import PutKey, Transaction, branches_of


class TransactionReads:
    """
    Serves the reads of an applied transaction.  The caller replays the operations in
    order, calling `put` and `delete` for changes, and `get`, `short_range` or `view`
    for reads.

    @ivar before: the revision before the transaction's changes, or the newest revision
        if it changed nothing.
    @ivar revision: the revision that the next operation sees.
    @ivar has_changed: whether the transaction has changed any key.
    @ivar is_pinned: see `pin`.
    @ivar counts: how many keys each deletion deleted, for the deletions that are not
        yet replayed.  The end of a lease counts as a last deletion, which no read sees.
    @param is_preview: whether `outcome` is only predicted, so that the store does not
        have the transaction's changes.
    """

    def __init__(
        self,
        store: StoreReads,
        command: Transaction,
        outcome: Outcome,
        is_preview: bool = False,
    ):
        results = iter(outcome.results)
        kinds = list(map(type, branches_of(command, results)))
        self.counts = counts = deque(results)
        self.has_changed = PutKey in kinds or any(counts)
        self.revision = self.before = outcome.revision - self.has_changed
        self.is_pinned = False
        self._store = store
        self._is_preview = is_preview
        self._changes_left = kinds.count(PutKey) + len(counts)
        self._puts: dict[bytes, PutKey] = {}
        self._deleted: list[KeyRange] = []
        self._views: dict[int, RangeView] = {}

    def put(self, step: PutKey) -> None:
        """
        Record that the transaction's next operation set a key, so that later reads see
        the value.
        """
        self._puts[step.key] = step
        self._changes_left -= 1
        self.revision = self.before + 1

    def delete(self, keys: KeyRange) -> int:
        """
        Record that the transaction's next operation deleted a range; return how many
        keys it deleted.
        """
        self._changes_left -= 1
        if count := self.counts.popleft():
            self._deleted.append(keys)
            self.revision = self.before + 1
        return count

    def get(self, key: bytes, revision: int = 0) -> Record | None:
        """
        The record of `key` as the transaction's next operation sees it, or at an
        earlier `revision`; None if the key is absent.
        """
        data = self.encoded(key, revision)
        return None if data is None else decode_record(data)

    def encoded(self, key: bytes, revision: int = 0) -> bytes | None:
        """Like `get`, but return the record in its encoded form."""
        if stored := self._stored_revision(revision):
            return self._store.encoded_at(key, stored)
        put = self._puts.get(key)
        if put is not None:
            before = self._store.written(key, self.before)
            return encode_record(record_after(put, before, self.revision))
        if any(key in deleted for deleted in self._deleted):
            return None
        return self._store.encoded_at(key, self.before)

    def short_range(self, keys: KeyRange, revision: int = 0) -> list[Found] | None:
        """
        The records of a range as the transaction's next operation sees them, or at an
        earlier `revision`; None if the range cannot be read at once, and needs `view`.
        """
        if stored := self._stored_revision(revision):
            return self._store.short_range(keys, stored)
        found = self._store.short_range(keys, self.before)
        if found is None:
            return None
        return list(
            after_changes(keys, found, self._puts, self._deleted, self.revision)
        )

    def _stored_revision(self, revision: int) -> int:
        """
        The revision of the store that a read at `revision` (0 for the newest) sees; 0
        if it sees only some of the transaction's changes, which no revision does.
        """
        if 0 < revision < self.revision:
            return revision
        sees_all = not self._changes_left and not self._is_preview
        return self.revision if sees_all or self.revision == self.before else 0

    def view(self, revision: int = 0) -> ChangedView:
        """
        A view of all keys as the transaction's next operation sees them, or at an
        earlier `revision`.  The view is valid until `close`.
        """
        stored = self._stored_revision(revision)
        at = stored or self.before
        if stored:
            return ChangedView(at, self._open(at), {}, ())
        changes = dict(self._puts), list(self._deleted)
        return ChangedView(self.revision, self._open(at), *changes)

    def pin(self) -> None:
        """Let `view` serve all further operations, even after a compaction."""
        if not self.is_pinned and self.before >= self._store.compacted_revision:
            self.is_pinned = True
            self._open(self.before)
            self._open(self.before + self.has_changed)

    def _open(self, at: int) -> RangeView:
        if at not in self._views:
            self._views[at] = self._store.open_range_before(at + 1)
        return self._views[at]

    def close(self) -> None:
        """Close all views of the store that the transaction's reads have opened."""
        for view in self._views.values():
            view.close()
