"""
A batch of changes to the engine.

Rules: a read sees the batch before the engine; a batch is written as a whole or not at
all; while there is a batch, nothing else writes to the engine.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from attrs import define, field

from kvdb.core.store.engine.base import Engine, LongWrite, Pair


class _Missing:
    """
    The type of the sentinel value for a key that is not in the batch, as opposed to a
    key that the batch deletes.
    """


_MISSING: Final = _Missing()


@define(slots=True, eq=False)
class WriteBatch:
    """
    Pending changes to an engine, which reads see at once and `write` stores atomically.

    @ivar changes: the new value of each engine key; None to remove the key.
    @ivar ahead: values that `read_many` has returned, which `read` need not fetch
        again.  They are dropped when the batch is written.
    @ivar long_write: prepared changes that are written together with `changes`, before
        them.  Reads do not see them, so the batch must be written before the next
        command.
    """

    engine: Engine
    changes: dict[bytes, bytes | None] = field(factory=dict)
    _sorted: list[bytes] = field(factory=list)
    ahead: dict[bytes, bytes | None] = field(factory=dict)
    long_write: LongWrite | None = None

    def read_ahead(self, keys: Sequence[bytes]) -> None:
        """Fetch `keys` in one engine call, so that reading them is faster."""
        self.ahead = dict(zip(keys, self.read_many(keys), strict=True))

    def read_many(self, keys: Sequence[bytes]) -> Sequence[bytes | None]:
        """Like `read` for each of `keys`, but with one call of the engine."""
        values = self.engine.get_many(keys)
        if self.changes:
            return list(map(self.changes.get, keys, values))
        return values

    def read(self, key: bytes) -> bytes | None:
        """The value at `key`, including the changes of the batch, or None."""
        found = self.changes.get(key, _MISSING)
        if isinstance(found, _Missing):
            found = self.ahead.get(key, _MISSING)
            if isinstance(found, _Missing):
                return self.engine.get(key)
        return found

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        """
        Yield the records with `low <= key < high`, in order, including the changes of
        the batch.  The batch must not change during the iteration.
        """
        if not self.changes:
            yield from self.engine.scan(low, high)
            return
        changed = self._changed_in(low, high)
        following = next(changed, None)
        for key, value in self.engine.scan(low, high):
            while following is not None and following < key:
                yield from self._pair(following)
                following = next(changed, None)
            if following == key:
                yield from self._pair(key)
                following = next(changed, None)
            else:
                yield key, value
        while following is not None:
            yield from self._pair(following)
            following = next(changed, None)

    def _pair(self, key: bytes) -> Iterator[Pair]:
        value = self.changes[key]
        if value is not None:
            yield key, value

    def _changed_in(self, low: bytes, high: bytes) -> Iterator[bytes]:
        # Keys are only added to a batch: sort those that are new since the last scan.
        ordered = self._sorted
        if len(ordered) < len(self.changes):
            ordered += islice(self.changes, len(ordered), None)
            ordered.sort()
        return iter(ordered[bisect_left(ordered, low) : bisect_left(ordered, high)])

    def write(self) -> None:
        """Write the batch to the engine, and start an empty one."""
        if self.long_write is None:
            self.engine.write(self.changes)
        else:
            self.long_write.add(self.changes.items())
            self.long_write.commit()
            self.long_write = None
        self.changes = {}
        self.ahead = {}
        if self._sorted:
            self._sorted = []
