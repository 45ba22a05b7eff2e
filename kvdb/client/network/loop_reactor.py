"""
A Twisted reactor on an asyncio event loop that somebody else runs.

It gives the client its clock, timers and sockets in programs that have no reactor.

Rules:

* it is never installed as `twisted.internet.reactor`, and never started: it installs no
  signal handlers, thread pools or wakers, and needs no clean-up;
* nothing in the client may import the global reactor, since that would install one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from twisted.internet.asyncioreactor import AsyncioSelectorReactor

from kvdb.client import clock
from kvdb.client.network.resolver import Resolver


class LoopReactor(AsyncioSelectorReactor):
    """
    A Twisted reactor on one asyncio event loop, to be used only in that loop's thread.
    """

    seconds = staticmethod(clock.now)

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        # The loop's own `getaddrinfo` would use the program's default executor, which
        # the program needs for other work, and waits for at exit.
        self.installNameResolver(Resolver(partial(_call_in_loop, loop)))

    def timeout(self) -> float | None:
        """Return the seconds until the event loop must look at the timers again."""
        seconds = super().timeout()
        return None if seconds is None else min(seconds, clock.LONGEST_SLEEP)

    def installWaker(self) -> None:
        """Install no waker, because the asyncio event loop has its own."""


def _call_in_loop(
    loop: asyncio.AbstractEventLoop, work: Callable[..., object], *arguments: object
) -> None:
    with suppress(RuntimeError):  # the loop was closed during the lookup
        loop.call_soon_threadsafe(work, *arguments)
