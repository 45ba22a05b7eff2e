"""A storage engine in memory that reports its reads, so that they can take time."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from attrs import define, field

from kvdb.store.engine.base import Pair
from kvdb.store.engine.memory import MemoryEngine, MemoryEngines, MemoryView


@define(slots=True, eq=False)
class TimedEngine(MemoryEngine):
    """
    A `MemoryEngine` that reports each read for which a real engine may need its disk.
    A scan or a view counts as one read, because adjacent records share a block.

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
        return super().scan(low, high)

    def open_view(self) -> MemoryView:
        self.on_read(1)
        return super().open_view()


@define(slots=True, eq=False)
class TimedEngines(MemoryEngines):
    """The `Engines` of a simulated machine, each of which is a `TimedEngine`."""

    on_read: Callable[[int], None] = field(kw_only=True)

    def __attrs_post_init__(self) -> None:
        self.current = self.stage()

    def stage(self) -> TimedEngine:
        return TimedEngine(self.flush_polls, on_read=self.on_read)
