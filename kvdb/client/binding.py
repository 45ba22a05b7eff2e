"""
Where a watch, kept lease, lock or recipe of the asyncio or blocking client runs.

Its timers and sockets belong to one process and one event loop, its home.  Without them
nothing renews a lease or receives a change, and the object's last state would be a lie.

Rules:

* an object binds to its home when it starts, so it can be created anywhere;
* once its home is gone, an object claims nothing, and using it raises `RuntimeError`.
  Only a mapping whose loop has closed can still be closed, and read outside any loop;
* an object that was closed before its loop keeps its last state, which stays true;
* a wrapped object never moves.  Starting in another home creates a new one there.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar

from kvdb.client.locks import Lock

INHERITED: Final = "opened before the process was forked: open it again"
"""The message for the use of a watch, lease or recipe of a parent process."""

LOOP_CLOSED: Final = (
    "opened on an event loop that is closed now: open it again, on a loop that runs for"
    " as long as it is needed"
)
"""The message for the use of a watch, lease or recipe that has outlived its loop."""

LOOP_STOPPED: Final = (
    "opened on another event loop, which is not running: use it on that loop"
)
"""The message for a wait that would never end, because its loop stands still."""


class Openable(Protocol):
    """A watch, kept lease, lock or recipe of the Twisted client."""

    @property
    def _is_open(self) -> bool:
        """Whether the object has work in the background, which needs its reactor."""


T = TypeVar("T", bound=Openable)

# Keyed by process id, so that a child takes no lock that was held at the fork.
_moving: Final[dict[int, threading.Lock]] = {}


class Binding(Generic[T]):
    """
    An object of the Twisted client, and the process and event loop in which it runs.

    @ivar inner: the object, which is replaced when the binding moves to another home.
    @ivar loop: the object's asyncio loop.  It is None outside a loop, and for the
        blocking client, whose own loop lasts as long as the process.
    """

    def __init__(
        self,
        inner: T,
        reopen: Callable[[], T] | None,
        current_loop: Callable[[], asyncio.AbstractEventLoop | None],
    ) -> None:
        """
        @param reopen: creates the object anew for the caller's process and loop.  It is
            None for an object that has started already, such as a claimed job.
        @param current_loop: returns the loop on which the caller's objects would run.
        """
        self.inner = inner
        self.loop = current_loop()
        self._process = os.getpid()
        self._reopen = reopen
        self._current_loop = current_loop
        self._is_started = reopen is None

    @property
    def is_here(self) -> bool:
        """Whether the caller is in the object's process and on its loop."""
        return self._process == os.getpid() and self.loop is self._current_loop()

    @property
    def is_inherited(self) -> bool:
        """Whether the object was started in a parent process."""
        return self._is_started and self._process != os.getpid()

    @property
    def is_gone(self) -> bool:
        """Whether the object has lost its process or its loop, and so its state."""
        if self.is_inherited:
            return True
        is_closed = self.loop is not None and self.loop.is_closed()
        return self._is_started and is_closed and self.inner._is_open

    @property
    def is_stalled(self) -> bool:
        """Whether the object's loop stands still while the caller runs on another."""
        if self.loop is None or self.loop.is_running():
            return False
        return self._current_loop() is not None and self.inner._is_open

    def check(self) -> None:
        """@raise RuntimeError: the object has lost its process or its loop."""
        if self.is_gone:
            raise RuntimeError(INHERITED if self.is_inherited else LOOP_CLOSED)

    def prepare_call(self) -> None:
        """
        Prepare a call of the object.  One that has not started moves to the caller.

        @raise RuntimeError: the object has lost its process or its loop.
        """
        self._move_if(lambda: not self._is_started)
        self.check()

    def start(self, may_restart: Callable[[], bool]) -> None:
        """
        Prepare the call that starts the object, and bind it to the caller's home.

        @param may_restart: tells whether a new object may replace one that was started
            in another home.
        @raise RuntimeError: the object has lost its home, and may not restart.
        """
        self._move_if(lambda: not self._is_started or may_restart())
        self._is_started = True
        self.check()

    def _move_if(self, may_move: Callable[[], bool]) -> None:
        if self.is_here or self._reopen is None:
            return
        # Two threads that each created an object would both start theirs, and one of
        # the two could never be closed.
        with _moving.setdefault(os.getpid(), threading.Lock()):
            if not self.is_here and may_move():
                earlier, self.inner = self.inner, self._reopen()
                self.loop, self._process = self._current_loop(), os.getpid()
                if isinstance(earlier, Lock):
                    earlier._is_used = True  # or it would warn that it was discarded
