"""
Lets the reads that precede an entry's changes pause between turns of the reactor.

Such work is a generator (`Work`) that yields where it pauses.  Whoever drives it may
write the current batch at each yield, so it holds no scan of the engine across one.
It pauses when the store's `time_limit` (`kvdb.common.lanes`) is reached.

Rule: a pause has no effect on any result.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from typing import ClassVar, Final, TypeAlias, TypeVar

from attrs import define

from kvdb.core.store.engine.base import Pair, never_over
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.ranges.range_part import TIMED_BYTES

MAX_READS_AT_ONCE: Final = 8
"""
The most records that are fetched from the storage engine in one call before an entry is
applied.  One call for several records saves CPU time, but each may wait for the disk.
"""

MAX_READ_AHEAD_BYTES: Final = 64 << 20
"""
The most bytes of records that are held in memory between being fetched for an entry and
being used.  Further records are fetched too, but only to bring them into the caches.
"""

_Result = TypeVar("_Result")

Work: TypeAlias = Generator[None, None, _Result]
"""A generator that changes nothing, yields in order to pause, and returns a result."""


def finish(work: Work[_Result]) -> _Result:
    """Run `work` to its end without a pause, and return its result."""
    try:
        while True:
            next(work)
    except StopIteration as end:
        result: _Result = end.value
        return result


@define(slots=True, eq=False)
class Pace:
    """
    Reads records, and tells the reader when to pause.

    @ivar is_over: whether the time of the current slice is used up.  The driver of the
        work replaces it for each slice.
    @cvar pauses_at_single_keys: whether planning a transaction may pause after each
        record that it reads.  Applying has fetched the named records before, and a
        pause could drop them (`WriteBatch.ahead`).
    """

    pauses_at_single_keys: ClassVar[bool] = False

    is_over: Callable[[], bool] = never_over
    _reads_at_once: int = 1

    def read(
        self, batch: WriteBatch, names: Sequence[bytes]
    ) -> Work[dict[bytes, bytes | None]]:
        """Fetch the engine records `names`, for `WriteBatch.ahead`."""
        found: dict[bytes, bytes | None] = {}
        start = size = 0
        while start < len(names):
            some = names[start : start + self._reads_at_once]
            start += len(some)
            values = batch.read_many(some)
            if size < MAX_READ_AHEAD_BYTES:
                found.update(zip(some, values, strict=True))
                size += sum(map(len, filter(None, values)))
            if self.is_over():
                self._reads_at_once = 1  # the disk may be slow
                yield
            elif self._reads_at_once < MAX_READS_AT_ONCE:
                self._reads_at_once *= 2
        return found

    def scan(
        self,
        scan_from: Callable[[bytes], Iterator[Pair]],
        low: bytes,
        timed_bytes: int = TIMED_BYTES,
    ) -> Iterator[Pair | None]:
        """
        Yield the keys and records of a scan, and None wherever the caller must pause.

        @param scan_from: starts the scan at a given key.
        @param timed_bytes: the bytes that are read between two checks of the time.
        """
        while True:
            size = 0
            for pair in scan_from(low):
                yield pair
                size += len(pair[0]) + len(pair[1])
                if size >= timed_bytes:
                    size = 0
                    if self.is_over():
                        low = pair[0] + b"\0"
                        break
            else:
                return
            yield None
