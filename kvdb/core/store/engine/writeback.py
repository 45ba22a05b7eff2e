"""
Writes RocksDB's new files to the disk while they grow.

RocksDB leaves a new file in the page cache, and syncs it when it is complete: up to 64
MiB, which take a common disk 200 ms.  Whatever else is synced waits meanwhile, such as
the log.  RocksDB's own remedy, `bytes_per_sync`, is not compiled into rocksdict.

Rules: the thread does not wait until the data is on the disk, and ignores errors:
RocksDB syncs the files anyway, and gets the errors.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable
from contextlib import suppress
from threading import Event
from typing import Any, Final

from attrs import define, field

from kvdb.core.threads import RetriedThread

WRITEBACK_IDLE_SECONDS: Final = 0.2
"""Interval between two checks whether RocksDB is writing files."""

WRITING_SECONDS: Final = 0.05
"""
The interval between two requests to write RocksDB's growing files to disk.  RocksDB
adds a few MiB in that time.
"""

_SYNC_FILE_RANGE_WRITE: Final = 2
"""The flag that makes sync_file_range(2) start writing without waiting for the disk."""

_sync_file_range: Final[Any] = getattr(ctypes.CDLL(None), "sync_file_range", None)
"""The C library's `sync_file_range` on Linux; None on other systems."""


@define(slots=True, eq=False)
class Writeback:
    """
    A thread that has the kernel write RocksDB's new files in `path` to disk while they
    grow, so that their final sync is short.

    @ivar is_writing: returns whether files may be growing; called in the thread.
    """

    path: str
    is_writing: Callable[[], bool]
    _stopping: Event = field(factory=Event, init=False)
    _sizes: dict[str, int] = field(factory=dict, init=False)
    _thread: RetriedThread = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._thread = RetriedThread("writeback", self._run)
        self.try_start()

    def try_start(self) -> None:
        """Start the thread, if the system has refused that so far."""
        self._thread.try_start()

    def stop(self) -> None:
        """Stop the writeback thread, and wait until it has ended."""
        self._stopping.set()
        self._thread.join()

    def _run(self) -> None:
        self.write_new()
        seconds = WRITEBACK_IDLE_SECONDS
        while not self._stopping.wait(seconds):
            is_writing = self.is_writing()
            if is_writing:
                self.write_new()
            seconds = WRITING_SECONDS if is_writing else WRITEBACK_IDLE_SECONDS

    def write_new(self) -> None:
        """
        Have the kernel start writing the bytes that were added to RocksDB's table files
        since the last call.
        """
        before, self._sizes = self._sizes, {}
        with suppress(OSError), os.scandir(self.path) as files:
            for file in files:
                if file.name.endswith(".sst"):
                    with suppress(FileNotFoundError):  # removed by a compaction
                        self._sizes[file.name] = size = file.stat().st_size
                        start = before.get(file.name, 0)
                        if start < size:
                            _write(file.path, start, size)


def _write(path: str, start: int, end: int) -> None:
    if _sync_file_range is None:
        return
    descriptor = os.open(path, os.O_RDONLY)
    try:
        offset, length = ctypes.c_int64(start), ctypes.c_int64(end - start)
        _sync_file_range(descriptor, offset, length, _SYNC_FILE_RANGE_WRITE)
    finally:
        os.close(descriptor)
