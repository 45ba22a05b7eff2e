"""
A storage engine in memory that reports its reads, so that they can take time.

Not covered: this engine never runs out of disk space.  A real member normally refuses
writes before its engine does; if the engine does run out, the member exits with status
1 and has to be started again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from attrs import define, field

from kvdb.core.store.engine.base import Pair
from kvdb.core.store.engine.memory import (
    MemoryEngine,
    MemoryEngines,
    MemoryView,
    MemoryWrite,
)

RECORDS_PER_BLOCK: Final = 32
"""How many adjacent records a scan gets from one read of the simulated disk."""


@define(slots=True, eq=False)
class TimedEngine(MemoryEngine):
    """
    A `MemoryEngine` that reports each read for which a real engine may need its disk.
    A scan counts as one read for each `RECORDS_PER_BLOCK` records, and a view as one.

    @ivar on_read: called with the number of reads.
    """

    on_read: Callable[[int], None] = field(kw_only=True)

    def get(self, key: bytes) -> bytes | None:
        self.on_read(1)
        return super().get(key)

    def get_many(self, keys: Sequence[bytes]) -> Sequence[bytes | None]:
        self.on_read(len(keys))
        return super().get_many(keys)

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        self.on_read(1)
        return self._read_blocks(super().scan(low, high))

    def _read_blocks(self, pairs: Iterator[Pair]) -> Iterator[Pair]:
        for number, pair in enumerate(pairs, 1):
            if not number % RECORDS_PER_BLOCK:
                self.on_read(1)
            yield pair

    def begin_write(self) -> MemoryWrite:
        return _UntimedWrite(self)

    def open_view(self) -> MemoryView:
        self.on_read(1)
        return super().open_view()


class _UntimedWrite(MemoryWrite):
    """A `MemoryWrite` that, like a real engine, removes a range without reads."""

    def commit(self) -> None:
        engine = self._engine
        assert isinstance(engine, MemoryEngine), "a simulated engine is in memory"
        scan = MemoryView(engine._pairs).scan
        removed = {key: None for keys in self._ranges for key, _ in scan(*keys)}
        engine.write({**removed, **self._changes})


def count_records(engine: MemoryEngine, low: bytes, high: bytes) -> int:
    """
    The number of records in `engine` from the key `low` up to, but without, `high`.
    Counting takes no virtual time, and finds no corrupt block.
    """
    pairs = engine._pairs
    return pairs.bisect_left(high) - pairs.bisect_left(low)


@define(slots=True, eq=False)
class TimedEngines(MemoryEngines):
    """The `Engines` of a simulated machine, each of which is a `TimedEngine`."""

    on_read: Callable[[int], None] = field(kw_only=True)

    def __attrs_post_init__(self) -> None:
        self.current = self.stage()

    def stage(self) -> TimedEngine:
        return TimedEngine(self.flush_polls, on_read=self.on_read)
