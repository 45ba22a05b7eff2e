"""
As many records from the start of a range as are read without a pause.

Rule: a part may refer to cached blocks, which writes change.  So its records must be
taken out in the turn of the reactor in which it was read.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate
from typing import Final, TypeAlias

from attrs import define, field

from kvdb.common.key_range import KeyRange
from kvdb.core.store.engine.base import Pair, never_over
from kvdb.core.store.ranges.block_cache import Encoder, Records

PART_KEYS: Final = 512
"""
The most records of a range that are read without a pause.  They take about a
millisecond if they are not cached.  A read at a past revision also pauses after passing
over this many keys that did not exist then.
"""

PART_BYTES: Final = 1 << 20
"""The bytes of keys and records after which reading a range pauses."""

TIMED_BYTES: Final = 4 << 10
"""The bytes of records between two checks of a scan's time limit.  The engine reads
blocks of this size, each of which may have to come from the disk."""


@define(slots=True, eq=False, repr=False)
class RangePart:
    """
    The first records of a range.  A part may be short, or even empty, although more
    records follow.

    @ivar most: the most records that the part takes.
    @ivar max_bytes: the `size` from which the part takes no further record.
    @ivar count: the number of its records.
    @ivar size: the bytes of its keys and encoded records.
    @ivar rest: the end of the range, which has not been read; None if all has been.
    @ivar is_over: whether the time for reading the part is used up.
    """

    most: int
    max_bytes: int
    count: int = 0
    size: int = 0
    rest: KeyRange | None = None
    _runs: list[tuple[Records, int, int]] = field(factory=list)
    is_over: Callable[[], bool] = field(default=never_over, kw_only=True)

    @classmethod
    def of(
        cls,
        scan: Iterable[Pair],
        keys: KeyRange,
        most: int,
        max_bytes: int,
        is_over: Callable[[], bool] = never_over,
    ) -> RangePart:
        """Read a part from `scan`, which yields the records of the range `keys`."""
        part = cls(most, max_bytes, is_over=is_over)
        if (low := part.add_scanned(scan)) is not None:
            part.rest = KeyRange(low, keys.high)
        return part

    @property
    def is_full(self) -> bool:
        """Whether the part takes no further record."""
        return self.count >= self.most or self.size >= self.max_bytes

    def found(self) -> list[Pair]:
        """The part's keys with their encoded records, in order."""
        found: list[Pair] = []
        for run, start, stop in self._runs:
            found += zip(run.keys[start:stop], run.records[start:stop], strict=True)
        return found

    def serialize(self, encode: Encoder) -> list[bytes]:
        """The result of `encode` for the part's records, from the cache if possible."""
        serialized: list[bytes] = []
        for run, start, stop in self._runs:
            serialized += run.serialize(encode, start, stop)
        return serialized

    def add_scanned(self, scan: Iterable[Pair]) -> bytes | None:
        """
        Add records from `scan` to a part that is not full.  Return the key at which to
        continue if the part became full or must pause, or else None.

        @param scan: yields an empty record for each key that it passes over.
        """
        keys, records = [], []
        room, size, max_bytes = self.most - self.count, self.size, self.max_bytes
        low, timed_at, passed = None, size + TIMED_BYTES, 0
        for key, record in scan:
            if not record:
                passed += 1
                # The size of what the scan has read is unknown, so each key is timed.
                if passed >= PART_KEYS or self.is_over():
                    low = key + b"\0"
                    break
                continue
            keys.append(key)
            records.append(record)
            room -= 1
            size += len(key) + len(record)
            if not room or size >= max_bytes:
                low = key + b"\0"
                break
            if size >= timed_at:
                timed_at = size + TIMED_BYTES
                if self.is_over():
                    low = key + b"\0"
                    break
        if keys:
            self._runs.append((Records(keys, records), 0, len(keys)))
            self.count += len(keys)
            self.size = size
        return low

    def add_cached(
        self, block: Records, low: bytes, high: bytes | None
    ) -> bytes | None:
        """
        Add a block's records with `low <= key < high` to a part that is not full.
        Return the first key that did not fit, or else None.
        """
        start = bisect_left(block.keys, low)
        end = len(block.keys) if high is None else bisect_left(block.keys, high, start)
        stop = min(end, start + self.most - self.count)
        keys, records = block.keys[start:stop], block.records[start:stop]
        size = self.size + sum(map(len, keys)) + sum(map(len, records))
        if size > self.max_bytes:
            pairs = zip(keys, records, strict=True)
            lengths = [len(key) + len(record) for key, record in pairs]
            sizes = list(accumulate(lengths, initial=self.size))
            taken = bisect_right(sizes, self.max_bytes - 1)
            stop, size = start + taken, sizes[taken]
        self._runs.append((block, start, stop))
        self.count += stop - start
        self.size = size
        return block.keys[stop] if stop < end else None


Reader: TypeAlias = Callable[[KeyRange, int, int], RangePart]
"""A function that reads a part of a range, within limits on records and bytes."""


def parts_of(
    read: Reader, keys: KeyRange, limit: int = 0, max_bytes: int = PART_BYTES
) -> Iterator[RangePart]:
    """
    Yield the successive parts of a range, each of which is read only when it is asked
    for.

    @param limit: the most records in all parts together; 0 for no limit.
    """
    rest: KeyRange | None = keys
    count = 0
    while rest is not None and not 0 < limit <= count:
        most = min(limit - count, PART_KEYS) if limit else PART_KEYS
        # Kept in a list, so that a waiting generator does not refer to the records.
        parts = [read(rest, most, max_bytes)]
        rest, count = parts[0].rest, count + parts[0].count
        yield parts.pop()
