"""
Makes the C library return freed memory to the system.

glibc gives each thread an arena of its own, and shrinks an arena only from its end.  So
the memory that RocksDB's threads have freed stays with the process, and each arena
keeps its own past peak.  Other C libraries lack these calls, and are left alone.

Rule: only a member that has the process to itself does this.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable
from typing import Any, Final

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall

ARENAS: Final = 2
"""The most arenas of malloc.  With one, the reactor would wait for RocksDB."""

TRIM_SECONDS: Final = 5.0
"""The interval at which a member returns freed memory to the system."""

_M_ARENA_MAX: Final = -8  # see mallopt(3)


def _glibc() -> Any:
    """Return the C library if it is glibc, and otherwise None."""
    library = ctypes.CDLL(None)
    return library if hasattr(library, "gnu_get_libc_version") else None


def limit_arenas() -> None:
    """Limit malloc's arenas, unless the operator has.  Call this before any thread."""
    tunables = os.environ.get("GLIBC_TUNABLES", "")
    is_chosen = "MALLOC_ARENA_MAX" in os.environ or "arena_max" in tunables
    if (library := _glibc()) is not None and not is_chosen:
        library.mallopt(_M_ARENA_MAX, ARENAS)


class Trimmer(Service):
    """
    The service that returns the free pages within malloc's arenas to the system.

    @param in_thread: runs a function outside the reactor.
    """

    def __init__(
        self,
        clock: IReactorTime,
        in_thread: Callable[[Callable[[], Any]], Deferred[Any]],
    ) -> None:
        self.setName("trimmer")
        self._library = _glibc()
        self._timer = LoopingCall(in_thread, self._trim)
        self._timer.clock = clock

    def startService(self) -> None:
        """Begin to trim at intervals, if the C library can."""
        super().startService()
        if self._library is not None:
            self._timer.start(TRIM_SECONDS, now=False)

    def stopService(self) -> None:
        """Stop trimming."""
        super().stopService()
        if self._timer.running:
            self._timer.stop()

    def _trim(self) -> None:
        self._library.malloc_trim(ctypes.c_size_t(0))
