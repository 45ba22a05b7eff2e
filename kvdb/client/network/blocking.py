"""
The transport that blocks the caller's thread, for the blocking client and `kvdbctl`.

The calls are the coroutines that every client uses.  This transport waits by blocking,
so none of them is ever suspended, and `run` needs no event loop.
"""

from __future__ import annotations

import select
import threading
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, TypeVar
from weakref import ref

from kvdb.client.network.sockets import SocketExchange, SocketTransport
from kvdb.common.clock import LONGEST_SLEEP, now

T = TypeVar("T")

SLOT_POLL_SECONDS: Final = 0.1
"""How often a waiting call looks for a slot that was freed without a release."""


def run(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that waits only by blocking, and return its result."""
    try:
        work.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("the coroutine needs an event loop")


class _Slots:
    """
    `kvdb.client.network.exchange.Slots` for threads.

    `KeyboardInterrupt` may end a call at any line, also in `release`.  So a slot is a
    weak reference to its holder, and is free at the latest when the holder is gone.
    """

    def __init__(self, count: int) -> None:
        self._count = count
        self._taken: set[ref[object]] = set()
        # Unlike `threading.Condition`, this queue is reentrant and written in C.
        self._releases: SimpleQueue[None] = SimpleQueue()

    async def acquire(self, holder: object, seconds: float) -> bool:
        slot, end = ref(holder, self._taken.discard), None
        while True:
            if len(self._taken) < self._count:
                self._taken.add(slot)
                if len(self._taken) <= self._count:
                    return True
                self._taken.discard(slot)  # another thread took it at the same time
            end = end or now() + seconds
            if (left := end - now()) <= 0:
                return False
            with suppress(Empty):
                self._releases.get(timeout=min(left, SLOT_POLL_SECONDS))

    def release(self, holder: object) -> None:
        self._taken.discard(ref(holder))
        if self._releases.qsize() < self._count:
            self._releases.put(None)


class BlockingTransport(SocketTransport):
    """A transport that any number of threads can use at the same time."""

    async def wait(
        self, exchanges: Sequence[SocketExchange[Any]], seconds: float
    ) -> bool:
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
