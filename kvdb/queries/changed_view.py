"""
The keys as an operation in the middle of a transaction sees them.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import frozen

from kvdb.common.key_range import KeyRange, merged, one_key
from kvdb.store.ranges.range_part import RangePart
from kvdb.store.ranges.range_view import Counting, RangeView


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

    def read(self, keys: KeyRange, most: int, max_bytes: int) -> RangePart:
        """Like `RangeView.read`, with the transaction's changes applied."""
        part = self.view.read(keys, most, max_bytes)
        if not self.puts and not self.deleted:
            return part
        covered = keys if part.rest is None else KeyRange(keys.low, part.rest.low)
        records = {key: one for key, one in part.found() if not self._is_deleted(key)}
        records |= {key: one for key, one in self.puts.items() if key in covered}
        changed = RangePart.of(sorted(records.items()), keys, most, max_bytes)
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

    def _is_deleted(self, key: bytes) -> bool:
        return any(key in one for one in self.deleted)

    def close(self) -> None:
        """
        Leave the underlying view open, because other reads of the transaction share it.
        """
