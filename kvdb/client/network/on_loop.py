"""
The transport of the asyncio client, which waits on the running event loop.

Rule: a socket is registered with the loop only while a call waits for it.  So an idle
connection outlives a loop, and serves the next `asyncio.run` instead of leaking.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from select import POLLIN, POLLOUT
from typing import Any

from kvdb.client.network.sockets import SocketExchange, SocketTransport
from kvdb.common.clock import LONGEST_SLEEP, now


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


class _Slots:
    """
    `kvdb.client.network.exchange.Slots` for tasks, first come, first served.  Unlike
    `asyncio.Semaphore`, it is not bound to the first event loop that waits for it.
    """

    def __init__(self, count: int) -> None:
        self._free = count
        self._waiting: dict[asyncio.Future[None], None] = {}
        self._holders: set[object] = set()

    async def acquire(self, holder: object, seconds: float) -> bool:
        if self._free:
            self._free -= 1
        elif not await self._wait(seconds):
            return False
        self._holders.add(holder)
        return True

    async def _wait(self, seconds: float) -> bool:
        loop = asyncio.get_running_loop()
        waiter = loop.create_future()
        self._waiting[waiter] = None
        timer = loop.call_later(seconds, _wake, waiter)
        try:
            await waiter
        except BaseException:
            if waiter not in self._waiting:  # it was given a slot at the same time
                self._pass_on()
            raise
        else:
            return waiter not in self._waiting
        finally:
            timer.cancel()
            self._waiting.pop(waiter, None)

    def release(self, holder: object) -> None:
        if holder in self._holders:
            self._holders.remove(holder)
            self._pass_on()

    def _pass_on(self) -> None:
        for waiter in self._waiting:
            if not waiter.done() and not waiter.get_loop().is_closed():
                del self._waiting[waiter]
                waiter.set_result(None)
                return
        self._free += 1


class LoopTransport(SocketTransport):
    """A transport for the tasks of any event loops; each loop needs its own slots."""

    async def wait(
        self, exchanges: Sequence[SocketExchange[Any]], seconds: float
    ) -> bool:
        loop = asyncio.get_running_loop()
        process = os.getpid()
        end = now() + seconds
        while True:
            pause = min(seconds, LONGEST_SLEEP)
            wanted: list[tuple[int, int]] = []
            for exchange in exchanges:
                if exchange.outcome is not None:
                    return True
                descriptors, longest = exchange.wanted
                wanted += descriptors
                pause = min(pause, longest)
            if seconds <= 0:
                return False
            waiter = loop.create_future()
            timer = loop.call_later(pause, _wake, waiter)
            try:
                for descriptor, events in wanted:
                    if events & POLLIN:
                        loop.add_reader(descriptor, _wake, waiter)
                    if events & POLLOUT:
                        loop.add_writer(descriptor, _wake, waiter)
                await waiter
            finally:
                timer.cancel()
                if process != os.getpid():
                    wanted.clear()  # a child that finalizes this has its parent's epoll
                for descriptor, events in wanted:
                    if events & POLLIN:
                        loop.remove_reader(descriptor)
                    if events & POLLOUT:
                        loop.remove_writer(descriptor)
            for exchange in exchanges:
                exchange.advance()
            seconds = end - now()

    def slots(self, count: int) -> _Slots:
        return _Slots(count)

    def in_background(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        task = asyncio.ensure_future(work)

        def cancel() -> None:
            with suppress(RuntimeError):  # its event loop is closed
                if asyncio._get_running_loop() is task.get_loop():
                    task.cancel()
                    return
                task.get_loop().call_soon_threadsafe(task.cancel)

        return cancel
