"""
An engine in memory, for tests and simulated clusters.

It keeps an undo log since its last flush, so that `crash` loses the writes that a real
engine would lose.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from attrs import define, field
from sortedcontainers import SortedDict

from kvdb.core.store.engine.base import Damage, Engine, Pair

CORRUPT_BLOCK: Final = "the engine in memory has a corrupt block: replace this member"


@define(slots=True, eq=False)
class MemoryView:
    """
    A `View` and `Lookup` of a `MemoryEngine`, with a shallow copy of its records.
    """

    _pairs: SortedDict[bytes, bytes]
    _corrupt_keys: frozenset[bytes] = frozenset()
    _damage: Damage = field(factory=Damage)

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        for key in self._pairs.irange(low, high, (True, False)):
            if key in self._corrupt_keys:
                raise self._damage.found(CORRUPT_BLOCK)
            yield key, self._pairs[key]

    def get(self, key: bytes) -> bytes | None:
        return next(self.scan(key, key + b"\0"), (key, None))[1]

    def close(self) -> None:
        """Do nothing, because a view in memory holds no files."""


@define(slots=True, eq=False)
class MemoryWrite:
    """A `LongWrite` to an engine that keeps its changes in memory."""

    _engine: Engine
    _changes: dict[bytes, bytes | None] = field(factory=dict)
    _ranges: list[tuple[bytes, bytes]] = field(factory=list)

    def add(self, changes: Iterable[tuple[bytes, bytes | None]]) -> None:
        self._changes.update(changes)

    def remove_range(self, low: bytes, high: bytes) -> None:
        self._ranges.append((low, high))
        self.add([(key, None) for key in self._changes if low <= key < high])

    def commit(self) -> None:
        scan = self._engine.scan
        removed = {key: None for keys in self._ranges for key, _ in scan(*keys)}
        self._engine.write({**removed, **self._changes})


@define(slots=True, eq=False)
class MemoryEngine:
    """
    An `Engine` that keeps its records in memory, and can simulate a crash.

    @ivar flush_polls: how many times `flushed` returns False before a flush is done.
    @ivar corrupt_keys: keys that stand for a corrupt block: reading one of them raises
        `EngineDamaged`.
    """

    flush_polls: int = 0
    backlog: int = 0
    held_bytes: int = field(default=0, init=False)
    is_reclaiming: bool = field(default=False, init=False)
    is_reclaim_deferred: bool = field(default=False, init=False)
    corrupt_keys: frozenset[bytes] = field(default=frozenset(), kw_only=True)
    damage: Damage = field(factory=Damage, kw_only=True)
    _pairs: SortedDict[bytes, bytes] = field(factory=SortedDict)
    _undo: dict[bytes, bytes | None] = field(factory=dict)
    _flushing: dict[bytes, bytes | None] = field(factory=dict)
    _polls_left: int = 0

    def get(self, key: bytes) -> bytes | None:
        if key in self.corrupt_keys:
            raise self.damage.found(CORRUPT_BLOCK)
        return self._pairs.get(key)

    def get_many(self, keys: Sequence[bytes]) -> Sequence[bytes | None]:
        if not self.corrupt_keys.isdisjoint(keys):
            raise self.damage.found(CORRUPT_BLOCK)
        return [self._pairs.get(key) for key in keys]

    def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        pairs, undo = self._pairs, self._undo
        for key, value in batch.items():
            if key not in undo:
                undo[key] = pairs.get(key)
            if value is None:
                pairs.pop(key, None)
            else:
                pairs[key] = value

    def begin_write(self) -> MemoryWrite:
        return MemoryWrite(self)

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        return MemoryView(self._pairs, self.corrupt_keys, self.damage).scan(low, high)

    def try_scan(self, low: bytes, high: bytes, max_skipped: int) -> Iterator[Pair]:
        return self.scan(low, high)  # a deleted record leaves nothing behind

    def begin_flush(self) -> None:
        # Includes what the last flush has not made durable.
        self._flushing = {**self._undo, **self._flushing}
        self._undo = {}
        self._polls_left = self.flush_polls

    def flushed(self) -> bool:
        if self._polls_left > 0:
            self._polls_left -= 1
            return False
        self._flushing = {}
        return True

    def flush(self) -> None:
        self._undo = {}
        self._flushing = {}

    def open_view(self) -> MemoryView:
        return MemoryView(self._pairs.copy(), self.corrupt_keys, self.damage)

    def open_lookup(self) -> MemoryView:
        return self.open_view()

    @property
    def size_bytes(self) -> int:
        return sum(len(key) + len(value) for key, value in self._pairs.items())

    @property
    def unflushed_bytes(self) -> int:
        """Always 0, because an engine in memory needs no disk space."""
        return 0

    @property
    def compaction_bytes(self) -> int:
        return self.size_bytes

    def reclaim(self) -> None:
        """
        Do nothing, because an engine in memory frees a record as soon as it is
        replaced.
        """

    def close(self) -> None:
        pass

    def contents(self) -> dict[bytes, bytes]:
        """Return all records in the order of their keys, also the corrupt ones."""
        return dict(self._pairs.items())

    def crash(self) -> None:
        """
        Simulate a crash: lose all unflushed writes, and forget which reads failed.
        """
        self.damage = Damage()
        for key, value in {**self._undo, **self._flushing}.items():
            if value is None:
                self._pairs.pop(key, None)
            else:
                self._pairs[key] = value
        self.flush()


@define(slots=True, eq=False)
class MemoryScratchFile:
    """A `ScratchFile` in memory."""

    _data: bytearray = field(factory=bytearray)

    def append(self, data: bytes) -> int:
        self._data += data
        return len(self._data) - len(data)

    def read(self, offset: int, length: int) -> bytes:
        return bytes(self._data[offset : offset + length])

    def close(self) -> None:
        self._data.clear()


@define(slots=True, eq=False)
class MemoryEngines:
    """The `Engines` for tests and simulations, which keep all records in memory."""

    flush_polls: int = 0
    directory: str = "memory"
    current: MemoryEngine = field(init=False)
    is_discarding: bool = field(default=False, init=False)

    def __attrs_post_init__(self) -> None:
        self.current = MemoryEngine(self.flush_polls)

    def open(self) -> Engine:
        return self.current

    def missing_file(self) -> str | None:
        return None

    def stage(self) -> Engine:
        return MemoryEngine(self.flush_polls)

    def open_scratch(self) -> MemoryScratchFile:
        return MemoryScratchFile()

    def switch(self, staged: Engine) -> None:
        assert isinstance(staged, MemoryEngine)
        self.current = staged

    def discard(self, staged: Engine) -> None:
        pass

    def crash(self) -> None:
        """
        Simulate a crash: lose all unflushed writes and all engines other than the one
        in use.
        """
        self.current.crash()

    def copy(self) -> MemoryEngines:
        """
        Create an independent `MemoryEngines` with a copy of the records of the engine
        in use.  That engine must have no unflushed writes: call its `flush` or `crash`
        first.
        """
        other = MemoryEngines(self.flush_polls)
        pairs = dict(self.current.open_view().scan(b"", b"\xff"))
        other.current.write(pairs)
        other.current.flush()
        return other
