"""
The transport that blocks the caller's thread, for the blocking client and `kvdbctl`.

The calls are the coroutines that every client uses.  This transport waits by blocking,
so none of them is ever suspended, and `run` needs no event loop.
"""

from __future__ import annotations

import select
import threading
from collections.abc import Callable, Coroutine, Sequence
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

from kvdb.client.clock import LONGEST_SLEEP, now
from kvdb.client.network.sockets import SocketExchange, SocketTransport

T = TypeVar("T")


def run(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that waits only by blocking, and return its result."""
    try:
        work.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("the coroutine needs an event loop")


class _Slots:
    """`kvdb.client.network.exchange.Slots` for threads."""

    def __init__(self, count: int) -> None:
        # Unlike `threading.Semaphore`, this queue is reentrant and written in C.
        self._free: SimpleQueue[None] = SimpleQueue()
        for _ in range(count):
            self.release()

    async def acquire(self, seconds: float) -> bool:
        try:
            self._free.get(timeout=min(seconds, threading.TIMEOUT_MAX / 2))
        except Empty:
            return False
        return True

    def release(self) -> None:
        self._free.put(None)


class BlockingTransport(SocketTransport):
    """A transport that any number of threads can use at the same time."""

    async def wait(self, exchanges: Sequence[SocketExchange], seconds: float) -> bool:
        end = now() + seconds
        while True:
            poll, pause = select.poll(), min(seconds, LONGEST_SLEEP)
            for exchange in exchanges:
                if exchange.outcome is not None:
                    return True
                descriptors, longest = exchange.wanted
                pause = min(pause, longest)
                for descriptor, events in descriptors:
                    poll.register(descriptor, events)
            if seconds <= 0:
                return False
            poll.poll(max(pause, 0) * 1000)
            for exchange in exchanges:
                exchange.advance()
            seconds = end - now()

    def slots(self, count: int) -> _Slots:
        return _Slots(count)

    def in_background(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        thread = threading.Thread(
            target=run, args=(work,), name="kvdb-check", daemon=True
        )
        try:
            thread.start()
        except RuntimeError:  # Python is exiting, or may start no more threads
            work.close()
        return lambda: None  # the thread ends by itself
