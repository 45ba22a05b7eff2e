"""
What the reads of a transaction see, in every API: the state before it, with the changes
that precede each read.  Reads are not in the log; they follow its outcome.

Rules: no key is changed twice; after the turn of the outcome, the caller checks that
the state before is not compacted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence

from attrs import frozen

from kvdb.key_range import KeyRange
from kvdb.queries.range_query import Found
from kvdb.store.commands import Outcome, Record
from kvdb.store.keyspace import record_after
from kvdb.store.range_view import RangeView
from kvdb.store.record_codec import encode_record
from kvdb.store.store_reads import StoreReads
from kvdb.store.transaction import PutKey, Transaction, branches_of


@frozen(slots=True, eq=False)
class ChangedView:
    """A `RangeView` with changes; they are copied, since more may follow."""

    revision: int
    view: RangeView
    puts: dict[bytes, bytes]
    deleted: Sequence[KeyRange]

    def scan(self, keys: KeyRange) -> Iterator[Found]:
        """See `RangeView.scan`."""
        if not self.puts and not self.deleted:
            yield from self.view.scan(keys)
            return
        put = sorted(key for key in self.puts if key in keys)
        following = 0
        for key, record in self.view.scan(keys):
            while following < len(put) and put[following] <= key:
                yield put[following], self.puts[put[following]]
                following += 1
            if key not in self.puts and not any(key in one for one in self.deleted):
                yield key, record
        for key in put[following:]:
            yield key, self.puts[key]

    def close(self) -> None:
        """Does nothing: other reads use the same view."""


class TransactionReads:
    """
    Is told the changes in their order, and reads between them.

    @ivar before: the revision before the changes; the newest one without changes.
    @ivar revision: the one that the next operation sees.
    @ivar has_changed: whether the transaction has changed any key.
    @ivar counts: of the keys that the next deletions have deleted.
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
        """The next operation has set a key."""
        self._puts[step.key] = step
        self.revision = self.before + 1

    def delete(self, keys: KeyRange) -> int:
        """The next operation has deleted a range; returns the number of its keys."""
        if count := self.counts.popleft():
            self._deleted.append(keys)
            self.revision = self.before + 1
        return count

    def get(self, key: bytes, revision: int = 0) -> Record | None:
        """A key's record as the next operation sees it, or at a revision."""
        if 0 < revision < self.revision:
            return self._store.written(key, revision)
        if any(key in deleted for deleted in self._deleted):
            return None
        put, before = self._puts.get(key), self._store.written(key, self.before)
        return before if put is None else record_after(put, before, self.revision)

    def view(self, revision: int = 0) -> ChangedView:
        """All keys, likewise; until `close`."""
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
        """Release all views."""
        for view in self._views.values():
            view.close()
