"""
The part of a Twisted reactor that the client needs, on an asyncio event loop that
somebody else runs: a clock, timers, and waiting for sockets.

It cannot open connections.  So a blocking or asyncio client has only those of
`kvdb.client.network.connections`, and imports neither treq nor pyOpenSSL.

Rule: nothing in the client may import the global reactor, since that would install one.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from functools import partial
from typing import Any

from kvdb.common import clock


class _Timer:
    """A call that `LoopReactor.callLater` has scheduled."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, due: float, work: Callable[[], object]
    ) -> None:
        self._loop = loop
        self._due = due
        self._work = work
        self._handle: asyncio.TimerHandle | None = self._schedule()

    def getTime(self) -> float:
        return self._due

    def active(self) -> bool:
        return self._handle is not None

    def cancel(self) -> None:
        handle, self._handle = self._handle, None
        if handle is not None:
            handle.cancel()

    def _schedule(self) -> asyncio.TimerHandle:
        # The loop's own clock stands still while the machine is suspended.
        seconds = min(self._due - clock.now(), clock.LONGEST_SLEEP)
        return self._loop.call_later(seconds, self._run)

    def _run(self) -> None:
        if clock.now() < self._due:
            self._handle = self._schedule()
        else:
            self._handle = None
            self._work()


class LoopReactor:
    """A reactor on one asyncio event loop, to be used only in that loop's thread."""

    seconds = staticmethod(clock.now)

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        # A child shares the loop's epoll with its parent, and must leave it alone when
        # it finalizes what it has inherited.
        self._process = os.getpid()

    def callLater(
        self, delay: float, work: Callable[..., object], *args: Any, **kwargs: Any
    ) -> _Timer:
        """Call `work` after `delay` seconds."""
        return _Timer(self._loop, clock.now() + delay, partial(work, *args, **kwargs))

    def addReader(self, reader: Any) -> None:
        """Call the method `doRead` of `reader` whenever its descriptor is readable."""
        if self._process == os.getpid():
            self._loop.add_reader(reader.fileno(), reader.doRead)

    def addWriter(self, writer: Any) -> None:
        """Call the method `doWrite` of `writer` whenever its descriptor is writable."""
        if self._process == os.getpid():
            self._loop.add_writer(writer.fileno(), writer.doWrite)

    def removeReader(self, reader: Any) -> None:
        """Undo `addReader`."""
        if self._process == os.getpid():
            self._loop.remove_reader(reader.fileno())

    def removeWriter(self, writer: Any) -> None:
        """Undo `addWriter`."""
        if self._process == os.getpid():
            self._loop.remove_writer(writer.fileno())
