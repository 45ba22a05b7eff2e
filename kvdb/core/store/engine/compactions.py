"""
Keeps RocksDB's compactions within the free space of its disk.

Only a compaction frees the space of old records, and it writes new files before it
removes others.  One that runs out of space may make a flush fail too; and after it,
RocksDB starts none whose input is larger than the free space, however little of that is
still needed (`SstFileManagerImpl::EnoughRoomForCompaction`).

Rules:

* RocksDB's own compactions are paused while the next one might not fit;
* all files are compacted on request, even during such a pause if the live records fit;
* an open view keeps the files that a compaction replaces, so the new files are a loss
  of space until it is closed.  Both kinds of compaction wait if the reserve, or the
  space for writes, would pay for that.  Short views that overlap cannot make a request
  wait for ever;
* requested compactions take at most half of the time, and run in a thread.
"""

from __future__ import annotations

import math
import os
import shutil
import time
from collections import Counter
from contextlib import suppress
from itertools import pairwise
from operator import itemgetter
from threading import Event
from typing import Any, Final
from weakref import ref

from attrs import define, field
from rocksdict import BottommostLevelCompaction, CompactOptions, Rdict

from kvdb.core.store.engine.base import MAX_RESERVE_BYTES
from kvdb.core.threads import RetriedThread

STEP_BYTES: Final = 512 << 20
"""
The maximum input of one RocksDB compaction.  A compaction from level 0 may exceed it,
because it takes all files of that level.
"""

WRITING_BYTES: Final = 128 << 20
"""
The free space, beyond the reserve for compactions, that a compaction must leave for
writes while a view holds the files that it replaces.
"""

DEFERRED_PAUSE: Final = 10
"""
A compaction that waits for a view is considered again after this many times the time
that it took to decide, which may have included reading all records.
"""

OVERDUE_SECONDS: Final = 10.0
"""
A compaction that has waited this many seconds for views goes on waiting only for those
that have been open for half as long.  Short views may overlap without end, but each of
them soon releases its files.
"""

ENGINE_POLL_SECONDS: Final = 0.2


def is_writing_files(db: Rdict) -> bool:
    """Whether RocksDB is running a flush or a compaction."""
    names = ("rocksdb.num-running-flushes", "rocksdb.num-running-compactions")
    return any(db.property_int_value(name) for name in names)


def _table_bytes(path: str) -> int:
    """The size of all table files in a directory, also of unfinished ones."""
    size = 0
    with suppress(OSError), os.scandir(path) as files:
        for file in files:
            if file.name.endswith(".sst"):
                with suppress(FileNotFoundError):  # removed by a compaction
                    size += file.stat().st_size
    return size


def may_be_cramped(path: str) -> bool:
    """
    Whether the disk may have too little free space to compact the engine at `path`,
    which must then be opened with its compactions paused.
    """
    size = min(_table_bytes(path), MAX_RESERVE_BYTES)
    return size > 0 and shutil.disk_usage(path).free < size


@define(eq=False)
class FileHold:
    """
    Stands for an open view, until the last reference to it is dropped.

    @ivar files: the names of the files that the view holds; None until the thread of
        `Compactions` has seen it, which spares short views the cost of finding out.
    @ivar seen_at: when that thread first saw the view, by `time.monotonic`.
    """

    files: frozenset[str] | None = None
    seen_at: float = 0.0


@define(slots=True, eq=False)
class Compactions:
    """
    A thread that pauses RocksDB's compactions while free space is short, and compacts
    all files on request.

    @ivar is_requested: set to True to have all files compacted.
    @ivar is_running: whether a request is being served.
    @ivar is_deferred: whether the request waits for a view to be closed.
    """

    _path: str
    _db: Rdict
    is_paused: bool
    is_requested: bool = False
    is_running: bool = field(default=False, init=False)
    is_deferred: bool = field(default=False, init=False)
    _deferred_since: float = field(default=math.inf, init=False)
    _holds: set[ref[FileHold]] = field(factory=set, init=False)
    _stopping: Event = field(factory=Event, init=False)
    _thread: RetriedThread = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._thread = RetriedThread("compactions", self._run)
        self.try_start()

    def try_start(self) -> None:
        """Start the thread, if the system has refused that so far."""
        self._thread.try_start()

    def stop(self, *, cancels: bool = True) -> None:
        """
        Stop the thread.

        @param cancels: whether to cancel all of RocksDB's background work, before which
            RocksDB flushes.
        """
        self._stopping.set()
        if cancels:
            self._db.cancel_all_background(False)
        self._thread.join()

    def hold_files(self) -> FileHold:
        """Note that a view holds the present files, for as long as the result lives."""
        hold = FileHold()
        self._holds.add(ref(hold, self._holds.discard))
        return hold

    def _held_bytes(self) -> int:
        """The size of the files in use that views have held since an earlier call."""
        # A copy, because the reactor's thread changes the set.
        holds = [hold for weak in self._holds.copy() if (hold := weak()) is not None]
        if not holds:
            return 0
        sizes = {file["name"]: file["size"] for file in self._db.live_files()}
        names = frozenset(sizes)
        held: set[str] = set()
        now = time.monotonic()
        is_overdue = now - self._deferred_since >= OVERDUE_SECONDS
        for hold in holds:
            if hold.files is None:
                hold.files, hold.seen_at = names, now
            elif not is_overdue or now - hold.seen_at >= OVERDUE_SECONDS / 2:
                held |= hold.files
        return sum(sizes[name] for name in held & names)

    @property
    def unfinished_bytes(self) -> int:
        """
        The bytes that running compactions and flushes have written to new files so far.
        """
        if not is_writing_files(self._db):
            return 0
        return max(0, _table_bytes(self._path) - self._property("total-sst-files-size"))

    def _property(self, name: str) -> int:
        return self._db.property_int_value(f"rocksdb.{name}") or 0

    def _run(self) -> None:
        next_allowed_at = 0.0
        while not self._stopping.wait(ENGINE_POLL_SECONDS):
            # rocksdict has no type for its errors.  A lasting error is not lost: the
            # next write raises it.
            with suppress(Exception):
                held = self._held_bytes()
                free_bytes = self._pause_if_short_of_space(held)
                began = time.monotonic()
                is_due = began >= next_allowed_at or (self.is_deferred and not held)
                if self.is_requested and is_due and free_bytes >= 0:
                    self._serve_request(free_bytes, held)
                    pause = DEFERRED_PAUSE if self.is_deferred else 1
                    ended = time.monotonic()
                    next_allowed_at = ended + pause * (ended - began)

    def _serve_request(self, free_bytes: int, held: int) -> None:
        """
        Compact all files if the result fits.  The request stays if that is only a
        matter of waiting for the views that hold `held` bytes of the files.
        """
        self.is_deferred = held > 0 and not self._fits_beside_views(free_bytes, held)
        if self.is_deferred:
            self._deferred_since = min(self._deferred_since, time.monotonic())
            return
        self.is_running, self.is_requested = True, False
        try:
            if not self.is_paused or self._live_records_fit(free_bytes):
                self._compact_all()
        finally:
            self.is_running, self._deferred_since = False, math.inf

    def _fits_beside_views(self, free_bytes: int, held: int) -> bool:
        """
        Whether compacting all files would gain space although `held` bytes of them
        stay, or would at least leave the reserve and `WRITING_BYTES` free.
        """
        size = self._property("live-sst-files-size")
        freed = size - held
        space = free_bytes + freed - WRITING_BYTES
        # The new files need a reserve of their own size, up to its maximum.
        most = min(max(freed, space // 2, space - MAX_RESERVE_BYTES), free_bytes)
        return size <= most or self._live_records_fit(most)

    def _pause_if_short_of_space(self, held: int) -> int:
        """
        Pause or resume RocksDB's compactions according to the free space, and return
        the bytes that compactions may use.

        @param held: the bytes of the files in use that views hold.
        """
        free_bytes = shutil.disk_usage(self._path).free
        free_bytes -= self._property("cur-size-all-mem-tables")
        is_cramped = (
            free_bytes < MAX_RESERVE_BYTES
            and free_bytes + self.unfinished_bytes < self._largest_input()
        )
        if held and not is_cramped:
            reserve = min(self._property("live-sst-files-size"), MAX_RESERVE_BYTES)
            loss = min(held, self._largest_input())
            is_cramped = free_bytes - loss < reserve + WRITING_BYTES
        if is_cramped != self.is_paused:
            self.is_paused = is_cramped
            self._db.set_options({"disable_auto_compactions": str(is_cramped).lower()})
        return free_bytes

    def _largest_input(self) -> int:
        levels: Counter[int] = Counter()
        for file in self._db.live_files():
            levels[file["level"]] += file["size"]
        below = min(levels.keys() - {0}, default=1)
        from_level_0 = levels[0] and levels[0] + levels[below]
        return min(levels.total(), max(from_level_0, STEP_BYTES))

    def _live_records_fit(self, free_bytes: int) -> bool:
        pairs: Any = self._db.items()
        for key, value in pairs:
            free_bytes -= len(key) + len(value)
            if free_bytes < 0 or self._stopping.is_set():
                return False
        return free_bytes >= 0

    def _compact_all(self) -> None:
        options: Any = CompactOptions()
        # Two compactions might not fit.  If they do, RocksDB's own must go on, because
        # writes would soon wait for them.
        is_short = shutil.disk_usage(self._path).free < MAX_RESERVE_BYTES
        options.set_exclusive_manual_compaction(is_short)
        # A file that overlaps no other is moved to the last level with its tombstones.
        last_level = BottommostLevelCompaction.force_optimized()
        options.set_bottommost_level_compaction(last_level)
        # In steps, because a view that is opened meanwhile holds all the rest.
        for low, high in pairwise([None, *self._step_keys(), None]):
            if low is not None and self._must_break_off():
                self.is_requested = True
                return
            self._db.compact_range(low, high, options)

    def _step_keys(self) -> list[bytes]:
        """Keys that divide the files into parts of about `STEP_BYTES`."""
        keys, size = [], 0
        for file in sorted(self._db.live_files(), key=itemgetter("start_key")):
            if size >= STEP_BYTES:
                keys.append(file["start_key"])
                size = 0
            size += file["size"]
        return keys

    def _must_break_off(self) -> bool:
        """Whether the next step of compacting all files could spend the reserve."""
        held = self._held_bytes()
        free_bytes = self._pause_if_short_of_space(held)
        if self._stopping.is_set():
            return True
        is_short = held > 0 and self.is_paused
        return is_short and not self._fits_beside_views(free_bytes, held)
