"""
The keys as an operation in the middle of a transaction sees them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from attrs import frozen

from kvdb.key_range import KeyRange
from kvdb.queries.range_query import Found
from kvdb.store.range_view import RangeView


@frozen(slots=True, eq=False)
class ChangedView:
    """
    A `RangeView` overlaid with a copy of the puts and deletions that a transaction has
    made so far.
    """

    revision: int
    view: RangeView
    puts: dict[bytes, bytes]
    deleted: Sequence[KeyRange]

    def scan(self, keys: KeyRange) -> Iterator[Found]:
        """
        Yield the keys in a range with their records, in key order, with the
        transaction's changes applied.
        """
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
        """
        Leave the underlying view open, because other reads of the transaction share it.
        """
