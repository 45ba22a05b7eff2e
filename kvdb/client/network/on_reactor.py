"""
The transport over sockets that waits on a reactor.  It serves the watches, kept leases
and recipes of the blocking and the asyncio client, and the long commands of `kvdbctl`.

Rule: a socket is registered with the reactor only while a call waits for it, so that it
can then serve a plain call in another thread.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from select import POLLIN, POLLOUT
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredSemaphore,
    TimeoutError,
)

from kvdb.client.network.connections import NEVER, Connections
from kvdb.client.network.sockets import SocketExchange, SocketTransport
from kvdb.common import clock

if TYPE_CHECKING:
    from kvdb.client.tls import TLS


class ReactorSlots:
    """`kvdb.client.network.exchange.Slots` for the coroutines of a reactor."""

    def __init__(self, reactor: Any, count: int) -> None:
        self._reactor = reactor
        self._free = DeferredSemaphore(count)
        self._holders: set[object] = set()

    async def acquire(self, holder: object, seconds: float) -> bool:
        """Wait up to `seconds` for a slot, and return whether `holder` has got one."""
        try:
            await self._free.acquire().addTimeout(seconds, self._reactor)
        except TimeoutError:
            return False
        self._holders.add(holder)
        return True

    def release(self, holder: object) -> None:
        """Free the slot of `holder`, if it has one."""
        if holder in self._holders:
            self._holders.remove(holder)
            self._free.release()


def run_in_background(work: Coroutine[Any, Any, None]) -> Callable[[], object]:
    """Start `work`, which waits for Deferreds; return a function that cancels it."""
    working = Deferred.fromCoroutine(work)
    return working.addErrback(lambda failure: failure.trap(CancelledError)).cancel


def _wake(woken: Deferred[None]) -> None:
    if not woken.called:
        woken.callback(None)


class _Descriptor:
    """A file descriptor as a reactor watches it.  Any event on it fires a Deferred."""

    def __init__(self, number: int, woken: Deferred[None]) -> None:
        self._number = number
        self._woken = woken

    def fileno(self) -> int:
        return self._number

    def logPrefix(self) -> str:
        return "kvdb.client"

    def doRead(self, *_: object) -> None:
        _wake(self._woken)

    doWrite = connectionLost = doRead


class ReactorTransport(SocketTransport):
    """A transport for the coroutines of one reactor."""

    def __init__(
        self,
        reactor: Any,
        headers: dict[str, str],
        tls: TLS | None = None,
        connections: Connections | None = None,
    ) -> None:
        """Take the arguments of `SocketTransport`, and the `reactor` to wait on."""
        super().__init__(headers, tls, connections)
        self._reactor = clock.steady(reactor)

    async def wait(
        self, exchanges: Sequence[SocketExchange[Any]], seconds: float
    ) -> bool:
        end = clock.now() + seconds
        while not any(exchange.outcome is not None for exchange in exchanges):
            if seconds <= 0:
                return False
            await self._any_event(
                [pair for exchange in exchanges for pair in exchange.wanted[0]],
                min([seconds, *(exchange.wanted[1] for exchange in exchanges)]),
            )
            for exchange in exchanges:
                exchange.advance()
            seconds = end - clock.now()
        return True

    async def _any_event(self, wanted: list[tuple[int, int]], seconds: float) -> None:
        """Wait up to `seconds` for any of the `poll` events of some descriptors."""
        reactor = self._reactor
        woken: Deferred[None] = Deferred()
        watched = [(_Descriptor(number, woken), events) for number, events in wanted]
        timer = None
        try:
            if seconds < NEVER:
                timer = reactor.callLater(max(seconds, 0), _wake, woken)
            for descriptor, events in watched:
                if events & POLLIN:
                    reactor.addReader(descriptor)
                if events & POLLOUT:
                    reactor.addWriter(descriptor)
            await woken
        finally:
            if timer is not None and timer.active():
                timer.cancel()
            for descriptor, events in watched:
                if events & POLLIN:
                    reactor.removeReader(descriptor)
                if events & POLLOUT:
                    reactor.removeWriter(descriptor)

    def slots(self, count: int) -> ReactorSlots:
        return ReactorSlots(self._reactor, count)

    def in_background(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        return run_in_background(work)
