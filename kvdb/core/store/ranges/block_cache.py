"""
The records of the blocks of keys that ranges read often, together with the form in
which responses carry them.

A block is loaded only after reading it from the engine has cost as much as loading it
would.  So one pass over the store does not displace the cached blocks, and scattered
short reads do not load a whole block each.

Rules: a cached block has exactly the current records of its keys, because every write
updates it; the least recently read blocks are dropped when the cache is full.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

from attrs import define, field

from kvdb.core.store.engine.base import Pair

MAX_HOT_BYTES: Final = 64 << 20
"""
The memory limit of the cached blocks of keys, including their serialized records and
Python's overhead.
"""

MAX_WARM_BLOCKS: Final = 4096
"""
The most uncached blocks of keys for which the cost of reads is remembered.  Beyond it,
all are forgotten.
"""

_BLOCK_OVERHEAD_BYTES: Final = 600
_BYTES_OVERHEAD: Final = 56
"""The memory that a `bytes` in a list needs in addition to its content."""

Encoder: TypeAlias = Callable[[Iterable[Pair]], list[bytes]]
"""
A function that serializes each of some keys with its record.  Its results are cached
under the function itself, so it must be one that lives as long as the program.
"""


@define(slots=True, eq=False, repr=False)
class Records:
    """
    Consecutive keys with their encoded records, in two parallel lists.

    @ivar cache: the cache that holds these records as a block; None if there is none.
    @ivar memory: the bytes with which the block counts in that cache.
    @ivar _serialized: what each encoder made of the records, in further parallel lists.
        An item is empty until it is first needed, and again after a write of its key.
    """

    keys: list[bytes]
    records: list[bytes]
    cache: BlockCache | None = None
    memory: int = 0
    _serialized: dict[Encoder, list[bytes]] = field(factory=dict)

    def serialize(self, encode: Encoder, start: int, stop: int) -> list[bytes]:
        """The result of `encode` for the records at the positions `start` to `stop`."""
        keys, records = self.keys, self.records
        if self.cache is None:
            return encode(zip(keys[start:stop], records[start:stop], strict=True))
        added = 0
        known = self._serialized.get(encode)
        if known is None:
            known = self._serialized[encode] = [b""] * len(keys)
            added = len(keys) * _BYTES_OVERHEAD
        wanted = known[start:stop]
        if not all(wanted):
            missing = [at for at in range(start, stop) if not known[at]]
            made = encode([(keys[at], records[at]) for at in missing])
            for at, one in zip(missing, made, strict=True):
                known[at] = one
            added += sum(map(len, made))
            wanted = known[start:stop]
        if added:
            self.cache.resize(self, added)
        return wanted

    def write(self, key: bytes, record: bytes | None) -> int:
        """
        Set the record of `key`, or remove the key if `record` is None.  Return by how
        many bytes the memory has grown.
        """
        keys, columns = self.keys, self._serialized.values()
        overhead = len(key) + (2 + len(columns)) * _BYTES_OVERHEAD
        at = bisect_left(keys, key)
        added = 0
        if at < len(keys) and keys[at] == key:
            del keys[at]
            added -= overhead + len(self.records.pop(at))
            for column in columns:
                added -= len(column.pop(at))
        if record is not None:
            keys.insert(at, key)
            self.records.insert(at, record)
            added += overhead + len(record)
            for column in columns:
                column.insert(at, b"")
        return added


@define(slots=True, eq=False, repr=False)
class BlockCache:
    """
    The cached ("hot") blocks of the index of keys.

    @ivar hot: the cached blocks by first key, the least recently read first.
    @ivar memory: the approximate bytes that the cached blocks use.
    @ivar max_bytes: the limit on `memory`.
    @ivar _costs: for blocks that are not cached, what reading them has cost so far, in
        records.
    """

    hot: OrderedDict[bytes, Records] = field(factory=OrderedDict)
    memory: int = 0
    max_bytes: int = field(default=MAX_HOT_BYTES, kw_only=True)
    _costs: dict[bytes, int] = field(factory=dict)

    def get(self, first: bytes) -> Records | None:
        """The block that starts at `first`, for a read; None if it is not cached."""
        block = self.hot.get(first)
        if block is not None:
            self.hot.move_to_end(first)
        return block

    def note_miss(self, first: bytes, cost: int) -> None:
        """Record that a read of an uncached block took as long as `cost` records."""
        if len(self._costs) >= MAX_WARM_BLOCKS:
            self._costs.clear()
        self._costs[first] = self._costs.get(first, 0) + cost

    def is_worth_loading(self, first: bytes, count: int) -> bool:
        """Whether the block at `first`, which has `count` keys, should be cached."""
        return self._costs.get(first, 0) > count

    def load(self, first: bytes, found: list[Pair]) -> Records:
        """Cache the block that starts at `first`, whose records are `found`."""
        keys, records = [key for key, _ in found], [record for _, record in found]
        block = self.hot[first] = Records(keys, records, self)
        self._costs.pop(first, None)
        overhead = _BLOCK_OVERHEAD_BYTES + 2 * len(keys) * _BYTES_OVERHEAD
        self.resize(block, overhead + sum(map(len, keys)) + sum(map(len, records)))
        return block

    def resize(self, block: Records, added: int) -> None:
        """Record that a cached block needs `added` more bytes, and keep the limit."""
        block.memory += added
        self.memory += added
        while self.memory > self.max_bytes:
            self.drop(next(iter(self.hot)))

    def drop(self, first: bytes) -> None:
        """Remove the block that starts at `first`, if it is cached."""
        block = self.hot.pop(first, None)
        if block is not None:
            block.cache = None
            self.memory -= block.memory

    def clear(self) -> None:
        """Remove all blocks."""
        for first in list(self.hot):
            self.drop(first)
