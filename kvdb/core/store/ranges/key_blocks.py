"""
A division of the key space into blocks of consecutive keys, with the number of keys and
the bytes of each, so that a range is counted without reading it.

A block reaches from its first key, which need not exist, to the first key of the next
block.  A block whose keys have not been counted is a gap.  At the start, the whole key
space is one gap.

Rules:

* The figures of a block that is not a gap are exact.
* After `rebalance`, such a block has at most twice `BLOCK_KEYS` keys, and at most twice
  `BLOCK_BYTES` unless it has a single key.
* No call reads much more than `COUNT_SLICE_KEYS` keys or `COUNT_SLICE_BYTES`, and
  counting also ends when its time is used up.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

from attrs import define, field

from kvdb.common.key_range import KeyRange
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.engine.base import Pair, never_over
from kvdb.core.store.ranges.range_part import TIMED_BYTES

BLOCK_KEYS: Final = 128
"""
The most keys in a new block of the index of keys.  A block is split when it has grown
to more than twice that.
"""

BLOCK_BYTES: Final = 256 << 10
"""
The most bytes of keys and values in a new block of the index of keys, unless it has a
single key.  A block is split when it has grown to more than twice that.
"""

COUNT_SLICE_KEYS: Final = 2500
"""The number of keys after which counting them for the index of keys pauses."""

COUNT_SLICE_BYTES: Final = 4 << 20
"""
The bytes of keys and values after which counting them for the index of keys pauses.
Bytes matter because the storage engine reads each key's value along with the key.
"""

GROUP_BLOCKS: Final = 64
"""The number of consecutive blocks whose key counts are also kept as one sum."""

_MAX_START_BYTES: Final = 256
"""
The most bytes of a range's start that become the first key of a block.  A client may
send a start that is far longer than any key.
"""

Scanner: TypeAlias = Callable[[KeyRange], Iterator[Pair]]
"""
A function that yields the keys of a range with their encoded records, in order.  A key
with an empty record does not exist, but took time to pass over.
"""


@define(slots=True)
class _Slice:
    """The keys and bytes that have been read in one step of counting."""

    keys: int = 0
    size: int = 0
    is_late: Callable[[], bool] = never_over

    @property
    def is_over(self) -> bool:
        if self.keys >= COUNT_SLICE_KEYS or self.size >= COUNT_SLICE_BYTES:
            return True
        return bool(self.keys) and self.is_late()


@define(slots=True, eq=False, repr=False)
class KeyBlocks:
    """
    The blocks of one state of the store.  A block is named by its position in the three
    parallel lists, which changes when blocks are split or merged.

    @ivar resized: called with the first key of each block that is split, merged or
        turned into a gap.
    @ivar firsts: the first key of each block, in order.
    @ivar counts: the number of keys in each block; meaningless for a gap.
    @ivar sizes: the bytes of keys and values in each block; meaningless for a gap.
    @ivar _gaps: the first keys of the gaps, in order.
    @ivar _unbalanced: the first keys of blocks that may be too large or too small.
    @ivar _group_counts: the sums of each `GROUP_BLOCKS` counts; empty from a change of
        the blocks' positions until the sums are next needed.
    """

    resized: Callable[[bytes], None] = lambda _: None
    firsts: list[bytes] = field(factory=lambda: [b""])
    counts: list[int] = field(factory=lambda: [0])
    sizes: list[int] = field(factory=lambda: [0])
    _gaps: list[bytes] = field(factory=lambda: [b""])
    _unbalanced: dict[bytes, None] = field(factory=dict)
    _group_counts: list[int] = field(factory=list)

    def copy(self) -> KeyBlocks:
        """Return blocks with the same figures, which change independently of these."""
        return KeyBlocks(
            firsts=self.firsts.copy(),
            counts=self.counts.copy(),
            sizes=self.sizes.copy(),
            gaps=self._gaps.copy(),
        )

    # Looking up.

    def find(self, key: bytes) -> int:
        """The position of the block to which `key` belongs."""
        return bisect_right(self.firsts, key) - 1

    def end(self, block: int) -> bytes | None:
        """The first key after `block`; None for the last block, or one beyond it."""
        return self.firsts[block + 1] if block + 1 < len(self.firsts) else None

    def is_gap(self, block: int) -> bool:
        """Whether the keys of `block` have not been counted."""
        gaps, first = self._gaps, self.firsts[block]
        at = bisect_left(gaps, first)
        return at < len(gaps) and gaps[at] == first

    def first_gap(self, keys: KeyRange) -> int | None:
        """The position of the first gap that overlaps `keys`; None if there is none."""
        gaps = self._gaps
        if not gaps or keys.low not in keys:
            return None
        at = bisect_left(gaps, self.firsts[self.find(keys.low)])
        if at == len(gaps) or (keys.high is not None and gaps[at] >= keys.high):
            return None
        return self.find(gaps[at])

    def divide(self, keys: KeyRange) -> tuple[slice, list[KeyRange]]:
        """
        Return the positions of the blocks that lie wholly within `keys`, and the rest
        of `keys`: up to two edges, each of which is a part of one block.
        """
        firsts = self.firsts
        start = bisect_left(firsts, keys.low)
        stop = len(firsts) if keys.high is None else self.find(keys.high)
        if start > stop or start == len(firsts):
            return slice(0, 0), [keys]
        edges = []
        if keys.low < firsts[start]:
            edges.append(KeyRange(keys.low, firsts[start]))
        if keys.high is not None and firsts[stop] < keys.high:
            edges.append(KeyRange(firsts[stop], keys.high))
        return slice(start, stop), edges

    def count(self, blocks: slice) -> int:
        """The number of keys in consecutive blocks, none of which may be a gap."""
        counts, group = self.counts, GROUP_BLOCKS
        start, stop = blocks.start // group + 1, blocks.stop // group
        if start >= stop:
            return sum(counts[blocks])
        if not self._group_counts:
            self._group_counts = [
                sum(counts[at : at + group]) for at in range(0, len(counts), group)
            ]
        return (
            sum(counts[blocks.start : start * group])
            + sum(self._group_counts[start:stop])
            + sum(counts[stop * group : blocks.stop])
        )

    def start_of_last(self, keys: KeyRange, count: int) -> bytes:
        """
        A key of the range `keys` after which about `count` or more keys of the range
        follow; the range's start if the range has no more than that.
        """
        whole, _ = self.divide(keys)
        for block in reversed(range(whole.start, whole.stop)):
            count -= self.counts[block]
            if count <= 0:
                return self.firsts[block]
        return keys.low

    # Changing.

    def change(self, key: bytes, count: int, size: int) -> bytes:
        """
        Add `count` keys and `size` bytes, either of which may be negative, to the block
        of `key`.  Return the block's first key.
        """
        # This runs for every write, so it calls no other method.
        block = bisect_right(self.firsts, key) - 1
        first = self.firsts[block]
        keys = self.counts[block] = self.counts[block] + count
        total = self.sizes[block] = self.sizes[block] + size
        if self._group_counts:
            self._group_counts[block // GROUP_BLOCKS] += count
        if size < 0:
            if 4 * keys <= BLOCK_KEYS and 4 * total <= BLOCK_BYTES:
                self._unbalanced[first] = None
        elif keys > 2 * BLOCK_KEYS or total > 2 * BLOCK_BYTES:
            self._unbalanced[first] = None
        return first

    def rebalance(
        self,
        scan: Scanner | None,
        time_limit: Callable[[], Callable[[], bool]] = lambda: never_over,
    ) -> None:
        """
        Merge the blocks that `change` has made small, and split those that it has made
        too large.  A block that cannot be split within one slice becomes a gap.

        @param scan: reads the state that the blocks describe; None if it must not be
            read now.
        @param time_limit: starts the slice, and returns whether its time is used up.
        """
        if not self._unbalanced:
            return
        read = _Slice(is_late=time_limit())
        while self._unbalanced:
            first = next(reversed(self._unbalanced))
            block = self.find(first)
            if self.is_gap(block):
                pass
            elif not self._is_too_large(block):
                self._merge_around(block)
            elif scan is None or read.is_over:
                self.resized(self.firsts[block])
                insort(self._gaps, self.firsts[block])
            else:
                rest = self._cut(block, scan, None, read)
                del self._unbalanced[first]
                if self._is_too_large(rest):
                    self._unbalanced[self.firsts[rest]] = None
                continue
            del self._unbalanced[first]

    def count_slice(
        self, keys: KeyRange, scan: Scanner, is_over: Callable[[], bool] = never_over
    ) -> bool:
        """
        Count one slice of the gaps that overlap `keys`, and return whether none of them
        is left.

        @param scan: reads the state that the blocks describe.
        @param is_over: whether the time for this slice is used up.
        """
        read = _Slice(is_late=is_over)
        while (gap := self.first_gap(keys)) is not None:
            if read.is_over:
                return False
            start = keys.low[:_MAX_START_BYTES]
            if start > self.firsts[gap]:
                # The keys before the range may be many, and nobody is waiting for them.
                self._split(gap, start, 0, 0)
                insort(self._gaps, self.firsts[gap])
                gap += 1
            self._merge_around(self._cut(gap, scan, keys.high, read))
        return True

    def _is_too_large(self, block: int) -> bool:
        count = self.counts[block]
        return count > 2 * BLOCK_KEYS or (
            count > 1 and self.sizes[block] > 2 * BLOCK_BYTES
        )

    def _cut(self, block: int, scan: Scanner, high: bytes | None, read: _Slice) -> int:
        """
        Read a gap or a block that is too large from its start, and split new blocks off
        it.  Stop when the slice `read` is over, at the key `high`, or when the rest
        need not be split.  Return the position of the rest.
        """
        is_gap = self.is_gap(block)
        count = size = 0
        timed_at = TIMED_BYTES
        for key, record in scan(KeyRange(self.firsts[block], self.end(block))):
            if not record:
                # A block must not end at its own first key, or it would never advance.
                if key > self.firsts[block] and read.is_over:
                    self._split(block, key, count, size)
                    return block + 1
                read.keys += 1
                continue
            length = len(key) + len(record) - RECORD.size
            is_late = False
            if size >= timed_at:
                timed_at, is_late = size + TIMED_BYTES, read.is_late()
                if is_late:  # the block ends early, and may be merged later
                    self._unbalanced[self.firsts[block]] = None
            if (
                is_late
                or count >= BLOCK_KEYS
                or (count and size + length > BLOCK_BYTES)
            ):
                self._split(block, key, count, size)
                block += 1
                read.keys += count
                read.size += size
                count = size = 0
                timed_at = TIMED_BYTES
                if read.is_over or (high is not None and key >= high):
                    return block
                if not is_gap and not self._is_too_large(block):
                    return block
            count += 1
            size += length
        read.keys += count + 1  # an empty gap takes time too
        read.size += size
        self.counts[block], self.sizes[block] = count, size
        self._group_counts = []
        if is_gap:
            del self._gaps[bisect_left(self._gaps, self.firsts[block])]
        return block

    def _split(self, block: int, key: bytes, count: int, size: int) -> None:
        """
        End `block` before `key`, with `count` keys and `size` bytes.  The rest becomes
        the next block, and is a gap if `block` was one.
        """
        first = self.firsts[block]
        self.resized(first)
        if self.is_gap(block):
            self._gaps[bisect_left(self._gaps, first)] = key
        self.firsts.insert(block + 1, key)
        self.counts[block : block + 1] = count, self.counts[block] - count
        self.sizes[block : block + 1] = size, self.sizes[block] - size
        self._group_counts = []

    def _merge_around(self, block: int) -> None:
        """Merge `block` with its neighbors for as long as they fit into one block."""
        while True:
            if block and self._can_merge(block - 1):
                block -= 1
            elif block + 1 == len(self.firsts) or not self._can_merge(block):
                return
            self.resized(self.firsts[block])
            self.resized(self.firsts.pop(block + 1))
            self.counts[block] += self.counts.pop(block + 1)
            self.sizes[block] += self.sizes.pop(block + 1)
            self._group_counts = []

    def _can_merge(self, block: int) -> bool:
        """Whether `block` and the next block should be one."""
        counts, sizes = self.counts[block : block + 2], self.sizes[block : block + 2]
        fits = sum(counts) <= BLOCK_KEYS and sum(sizes) <= BLOCK_BYTES
        return (fits or 0 in counts) and not (
            self.is_gap(block) or self.is_gap(block + 1)
        )
