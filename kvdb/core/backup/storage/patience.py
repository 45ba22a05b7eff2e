"""
How a command waits for a storage that refuses reads for the moment.

A member does not wait like this.  It reports the failure, and tries again by itself.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, TypeVar

from attrs import define

from kvdb.core.backup.storage.interface import BusyStorage

BUSY_SECONDS: Final = 90.0
"""How long a command repeats one read that the storage refuses for the moment."""

LONGEST_BUSY_PAUSE: Final = 8.0
"""The most seconds between two repetitions; the pause doubles from one second."""

NOTE_SECONDS: Final = 10.0
"""The least time between two notes that a command waits, for all of its reads."""

T = TypeVar("T")


@define(slots=True, eq=False)
class Patience:
    """
    Repeats reads, which may run in several threads.

    @ivar note: tells the user that the command waits.
    """

    note: Callable[[str], None]
    seconds: Callable[[], float] = time.monotonic
    sleep: Callable[[float], None] = time.sleep
    _noted_at: float = float("-inf")

    def repeat(self, read: Callable[[], T]) -> T:
        """Call `read` until it raises no `BusyStorage`, or for `BUSY_SECONDS`."""
        deadline, pause = float("inf"), 1.0
        while True:
            try:
                return read()
            except BusyStorage as error:
                now = self.seconds()
                deadline = min(deadline, now + BUSY_SECONDS)
                if now >= deadline:
                    raise
                if now >= self._noted_at + NOTE_SECONDS:
                    self._noted_at = now
                    self.note(f"waiting up to {deadline - now:.0f} s, because {error}")
            self.sleep(min(pause, deadline - now))
            pause = min(2 * pause, LONGEST_BUSY_PAUSE)
