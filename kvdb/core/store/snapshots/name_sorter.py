"""
Sorts more names than fit in memory, in short steps: an external merge sort.

    names -> sorted runs -> memory, and then one scratch file -> merge

A second RocksDB would do the same, but rocksdict syncs ten times while it opens one,
and holds the interpreter's lock meanwhile.

Rules: nothing is synced; a step sorts at most one run, or reads from one; each name is
written at most once; the file takes no disk space that the store needs.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from heapq import heappop, heappush, heapreplace
from typing import Final

from attrs import define, field

from kvdb.core.store.engine.base import ScratchFile
from kvdb.core.wal.filesystem import DiskFull

RUN_NAMES: Final = 8192
"""The most names that are sorted at once, which takes a few milliseconds."""

RUN_BYTES: Final = 1 << 20
"""The bytes of names at which they are sorted although fewer than `RUN_NAMES`."""

MERGE_BYTES: Final = 8 << 20
"""The bytes that a merge reads ahead in all runs together, beyond one name of each."""

READ_BYTES: Final = 64 << 10
"""The most bytes that a merge reads ahead in one run."""

_LENGTH: Final = struct.Struct(">I")


@define(slots=True, eq=False)
class NameSorter:
    """
    Sorts byte strings: `add` them all, run `finish` to its end, and then read `names`.

    @ivar _room: returns the bytes of free space that the scratch file may still take.
    @ivar _memory_bytes: the bytes of names that are kept without a scratch file.
    @ivar _runs: the iterators of the runs, which read nothing before `finish`.
    @ivar _heads: a heap of the next name of each run, with the run's number.
    """

    _open_file: Callable[[], ScratchFile]
    _room: Callable[[], int]
    _memory_bytes: int
    _unsorted: list[bytes] = field(factory=list, init=False)
    _unsorted_bytes: int = field(default=0, init=False)
    _sorted_bytes: int = field(default=0, init=False)
    _file: ScratchFile | None = field(default=None, init=False)
    _runs: list[Iterator[bytes]] = field(factory=list, init=False)
    _heads: list[tuple[bytes, int]] = field(factory=list, init=False)

    def add(self, name: bytes) -> None:
        """
        Add a name to those that are sorted.

        @raise DiskFull: the disk has no free space for the names.
        """
        self._unsorted.append(name)
        self._unsorted_bytes += len(name)
        if len(self._unsorted) >= RUN_NAMES or self._unsorted_bytes >= RUN_BYTES:
            self._end_run()

    def finish(self) -> Iterator[None]:
        """
        Prepare the merge, and yield after each short step.

        @raise DiskFull: the disk has no free space for the names.
        """
        if self._unsorted:
            self._end_run()
        for number, run in enumerate(self._runs):
            heappush(self._heads, (next(run), number))
            yield

    def names(self) -> Iterator[bytes]:
        """Yield all names in order.  They can be read only once."""
        heads = self._heads
        while heads:
            name, number = heads[0]
            following = next(self._runs[number], None)
            if following is None:
                heappop(heads)
            else:
                heapreplace(heads, (following, number))
            yield name

    def close(self) -> None:
        """Free the memory and the disk space of the names."""
        self._unsorted, self._runs, self._heads = [], [], []
        if self._file is not None:
            self._file.close()
            self._file = None

    def _end_run(self) -> None:
        """Sort the names that were added since the last run, and store them."""
        self._unsorted.sort()
        data = b"".join([_LENGTH.pack(len(name)) + name for name in self._unsorted])
        self._sorted_bytes += self._unsorted_bytes
        self._unsorted, self._unsorted_bytes = [], 0
        if self._sorted_bytes <= self._memory_bytes:
            run = self._read_run(lambda at, size: data[at : at + size], 0, len(data))
        elif self._room() < len(data):
            raise DiskFull("no space on the disk to put the keys in order")
        else:
            if self._file is None:
                self._file = self._open_file()
            start = self._file.append(data)
            run = self._read_run(self._file.read, start, start + len(data))
        self._runs.append(run)

    def _read_run(
        self, read: Callable[[int, int], bytes], start: int, end: int
    ) -> Iterator[bytes]:
        """Yield the names that `read(offset, length)` has from `start` up to `end`."""
        ahead = min(READ_BYTES, MERGE_BYTES // len(self._runs))
        length = 0
        while start < end:
            # A name that the last block cut off is read again, and now as a whole.
            block = read(start, min(_LENGTH.size + length + ahead, end - start))
            offset = 0
            while (name_start := offset + _LENGTH.size) <= len(block):
                (length,) = _LENGTH.unpack_from(block, offset)
                if name_start + length > len(block):
                    break
                offset = name_start + length
                yield block[name_start:offset]
            start += offset
