"""
The keys as an operation in the middle of a transaction sees them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence

from attrs import frozen

from kvdb.common.key_range import KeyRange, merged, one_key
from kvdb.core.store.codecs.record_codec import decode_record, encode_record
from kvdb.core.store.engine.base import Pair
from kvdb.core.store.keyspace import record_after
from kvdb.core.store.ranges.range_part import RangePart
from kvdb.core.store.ranges.range_view import Counting, RangeView
from kvdb.core.store.transaction import PutKey


def after_changes(
    keys: KeyRange,
    found: list[Pair],
    puts: Mapping[bytes, PutKey],
    deleted: Sequence[KeyRange],
    revision: int,
) -> Iterator[Pair]:
    """
    Yield the records of the range `keys` after a transaction's changes, in order.

    @param found: all records of the range before the changes, in order.
    @param revision: the revision of the changes.
    """
    kept = list(found)
    # There may be thousands of ranges, too many to try every key with every range.
    for one in deleted:
        start = bisect_left(kept, (one.low,))
        end = len(kept) if one.high is None else bisect_left(kept, (one.high,))
        del kept[start:end]
    records = dict(kept)
    for key in sorted(records.keys() | {key for key in puts if key in keys}):
        if (put := puts.get(key)) is None:
            yield key, records[key]
        else:
            before = decode_record(records[key]) if key in records else None
            yield key, encode_record(record_after(put, before, revision))


@frozen(slots=True, eq=False)
class ChangedView:
    """
    A `RangeView` overlaid with a copy of the puts and deletions that a transaction has
    made so far.
    """

    revision: int
    view: RangeView
    puts: Mapping[bytes, PutKey]
    deleted: Sequence[KeyRange]

    def read(self, keys: KeyRange, most: int, max_bytes: int) -> RangePart:
        """Like `RangeView.read`, with the transaction's changes applied."""
        part = self.view.read(keys, most, max_bytes)
        if not self.puts and not self.deleted:
            return part
        covered = keys if part.rest is None else KeyRange(keys.low, part.rest.low)
        records = after_changes(
            covered, part.found(), self.puts, self.deleted, self.revision
        )
        changed = RangePart.of(records, keys, most, max_bytes)
        changed.rest = changed.rest or part.rest
        return changed

    def count(self, keys: KeyRange) -> Counting:
        """Like `RangeView.count`, with the transaction's changes applied."""
        put = [key for key in self.puts if key in keys]
        count = len(put) + (yield from self.view.count(keys))
        for hidden in merged([*self.deleted, *map(one_key, put)]):
            ends = [high for high in (hidden.high, keys.high) if high is not None]
            overlap = KeyRange(max(hidden.low, keys.low), min(ends, default=None))
            count -= yield from self.view.count(overlap)
            yield
        return count

    def start_of_last(self, keys: KeyRange, count: int) -> bytes:
        """Like `RangeView.start_of_last`, which is only an estimate."""
        return self.view.start_of_last(keys, count)

    def close(self) -> None:
        """
        Leave the underlying view open, because other reads of the transaction share it.
        """
