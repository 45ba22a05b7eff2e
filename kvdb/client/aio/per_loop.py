"""
A value for each event loop that uses an object, such as a client or a queue.

Rule: no lock is used, since a fork could leave it held.  An entry is created only in
the thread of its own loop, and each operation on the dictionary is atomic.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from typing import Final, Generic, TypeVar

T = TypeVar("T")

MAX_STOPPED_LOOPS: Final = 16
"""
How many event loops that are neither running nor closed keep their values.  A program
may abandon loops without closing them, and each holds file descriptors.
"""


class PerLoop(Generic[T]):
    """One value for each event loop.  A new loop evicts those of finished loops."""

    def __init__(self) -> None:
        self._values: dict[tuple[int, asyncio.AbstractEventLoop], T] = {}

    def here(self, create: Callable[[], T]) -> T:
        """
        Return the running loop's value, which `create` makes if there is none.

        @raise RuntimeError: no event loop is running.
        """
        key = os.getpid(), asyncio.get_running_loop()
        value = self._values.get(key)
        if value is None:
            self._evict()
            value = self._values[key] = create()
        return value

    def items(self) -> list[tuple[asyncio.AbstractEventLoop, T]]:
        """Return the loops of this process that are not closed, with their values."""
        return [
            (loop, value)
            for (process, loop), value in self._values.copy().items()
            if process == os.getpid() and not loop.is_closed()
        ]

    def _evict(self) -> None:
        stopped = []
        for key in self._values.copy():
            _, loop = key
            if loop.is_closed():
                self._values.pop(key, None)
            elif not loop.is_running():
                stopped.append(key)
        # The oldest stay, since a program's main loop is usually among them.
        for key in stopped[MAX_STOPPED_LOOPS:]:
            self._values.pop(key, None)
