"""
The host of a member that shares its process and its reactor with an application.

Rules: nothing here changes the reactor, handles a signal, or ends the process.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from twisted.logger import Logger, LogLevel
from zope.interface import directlyProvides, providedBy

from kvdb.common.resolver import Resolver
from kvdb.server.host import Machine
from kvdb.server.memory.budget import UNLIMITED, MemoryBudget

log = Logger(namespace="kvdb.server")


class _ReactorView:
    """
    An application's reactor, with the monotonic clock and the name resolver that a
    member needs.  The application keeps its own clock and resolver.
    """

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self.seconds = time.monotonic
        self.nameResolver = Resolver(reactor.callFromThread)
        directlyProvides(self, providedBy(reactor))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)


class GuestHost(Machine):
    """
    The `Host` of a member inside an application.

    @ivar hangup_handlers: what a member with its own process would run on SIGHUP.
    @param on_stop: called with the reason when the member must stop by itself.
    """

    def __init__(
        self,
        reactor: Any,
        on_stop: Callable[[str], None],
        memory: MemoryBudget = UNLIMITED,
    ) -> None:
        is_monotonic = reactor.seconds is time.monotonic
        super().__init__(reactor if is_monotonic else _ReactorView(reactor), memory)
        self._on_stop = on_stop
        self.hangup_handlers: list[Callable[[], None]] = []

    def on_hangup(self, work: Callable[[], None]) -> None:
        self.hangup_handlers.append(work)

    def stop(self, why: str, status: int) -> None:
        log.emit(LogLevel.critical if status else LogLevel.info, "{why}", why=why)
        self._on_stop(why)

    def notify(self, state: str) -> None:
        """Send nothing: only the application knows when systemd may call it ready."""
