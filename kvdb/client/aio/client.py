"""
The client of a cluster for asyncio.

This client runs the coroutines of the Twisted client on the caller's event loop.

Rules:

* a cancelled task cancels its call, and continues once the call has cleaned up: a lock
  that it waited for, for example, is then free for others;
* a client belongs to the event loop that used it first, until that loop is closed.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar, cast, overload

from twisted.internet.defer import Deferred

from kvdb.client import client as twisted
from kvdb.client import leases, locks, watch
from kvdb.client.adapters import (
    AHEAD_ITEMS,
    B,
    LeaseState,
    LockState,
    Settings,
    WatchState,
    Wrapper,
    next_items,
)
from kvdb.client.addresses import Key
from kvdb.client.arguments import Bytes
from kvdb.client.listing_types import ListMethod, PagesMethod
from kvdb.client.loop_reactor import LoopReactor
from kvdb.client.model import Event, KeyValue, Page, Value

P = ParamSpec("P")
T = TypeVar("T")
W = TypeVar("W")


async def run(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine of the Twisted client in an asyncio task."""
    loop = asyncio.get_running_loop()
    working = Deferred.fromCoroutine(work)
    try:
        return await working.asFuture(loop)  # if it is cancelled, so is `working`
    except asyncio.CancelledError:
        ended: asyncio.Future[object] = loop.create_future()
        working.addBoth(ended.set_result)
        while not ended.done():
            try:
                await asyncio.wait((ended,))
            except asyncio.CancelledError:
                working.cancel()
        raise


class _Block(Wrapper[B]):
    """
    The base of the asyncio watch, kept lease and lock, which supports `async with`.
    """

    async def __aenter__(self) -> Self:
        results: list[bool] = []
        try:
            await run(self._enter(results))
        except asyncio.CancelledError:
            if results:  # it succeeded just as the task was cancelled
                await self.__aexit__(None, None, None)
            raise
        return self

    async def __aexit__(self, kind: Any, error: Any, traceback: Any) -> None:
        await run(self._inner.__aexit__(kind, error, traceback))


class Watch(_Block[watch.Watch], WatchState):
    """
    A watch for asyncio: an asynchronous iterator of the changes to keys (`Put` and
    `Delete` events), connected during an `async with` block.
    """

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        return await run(self._inner.__anext__())

    async def close(self) -> None:
        """Close the watch; an iteration in progress ends."""
        await run(self._inner.close())


class KeptLease(_Block[leases.KeptLease], LeaseState):
    """
    A lease for asyncio that is renewed in the background during an `async with` block.
    """

    def when_lost(self) -> asyncio.Future[None]:
        """
        Return a future that is done when the lease is lost.  The caller may cancel it.
        """
        return self._inner.when_lost().asFuture(asyncio.get_running_loop())


class Lock(_Block[locks.Lock], LockState):
    """
    A distributed lock for asyncio, held during an `async with` block.  Leaving the
    block raises `LeaseLost` if the lock was lost meanwhile.  Use `lease.when_lost` to
    be notified immediately.

    @ivar lease: the lease, which is renewed until the end of the block.
    """

    def __init__(self, inner: locks.Lock) -> None:
        super().__init__(inner)
        self.lease = KeptLease(inner.lease)

    async def acquire(self, *, timeout: float | None = None) -> bool:
        """
        Wait for the lock, and return whether it was acquired.

        @param timeout: seconds to wait for other holders, or 0; by default, no limit.
        @raise RuntimeError: this object holds the lock already, or waits for it.
        """
        results: list[bool] = []
        try:
            await run(self._acquire(timeout, results))
        except asyncio.CancelledError:
            if any(results):  # it succeeded just as the task was cancelled
                await self.release()
            raise
        return results[0]

    async def release(self) -> None:
        """
        Release the lock.

        @raise LeaseLost: the lock was lost while it was held.
        @raise RuntimeError: the lock was never acquired, or is released already.
        """
        await run(self._inner.release())

    async def proclaim(self, value: Bytes | str) -> None:
        """
        Change the value of this contender's key, for example the leader's address.

        @raise LeaseLost: the lock is not held any more.
        @raise RuntimeError: the lock was never acquired.
        """
        await run(self._inner.proclaim(value))


def _call(
    method: Callable[Concatenate[twisted.Client, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Client, P], Coroutine[Any, Any, T]]:
    @wraps(method)
    async def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await run(method(self._client(), *args, **kwargs))

    return call


def _items(
    method: Callable[Concatenate[twisted.Client, P], AsyncIterator[T]],
    ahead: int = AHEAD_ITEMS,
) -> Callable[Concatenate[Client, P], AsyncIterator[T]]:
    @wraps(method)
    async def items(
        self: Client, /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncIterator[T]:
        given = method(self._client(), *args, **kwargs)
        while taken := await run(next_items(given, ahead)):
            for item in taken:
                yield item

    return items


def _block(
    method: Callable[Concatenate[twisted.Client, P], B], kind: Callable[[B], W]
) -> Callable[Concatenate[Client, P], W]:
    @wraps(method)
    def block(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> W:
        return kind(method(self._client(), *args, **kwargs))

    return block


class _Get(Protocol):
    """
    The overloaded type of `Client.get`, spelled out because a `ParamSpec` would keep
    only one overload.
    """

    @overload
    async def __call__(
        self,
        key: Key,
        *,
        default: Bytes | str = ...,
        stale: bool = False,
        revision: int | None = None,
    ) -> Value: ...

    @overload
    async def __call__(
        self,
        key: Key,
        *,
        default: None,
        stale: bool = False,
        revision: int | None = None,
    ) -> Value | None: ...


class Client(Settings):
    """
    A client of a kvdb cluster, for asyncio::

        async with Client() as client:
            await client.put("/greeting", "hello")

    Keys and values are bytes or text.  Import results and errors from `kvdb.client`.
    """

    _loop: asyncio.AbstractEventLoop | None = None
    _bound: twisted.Client

    def _client(self) -> twisted.Client:
        """
        The Twisted client for the running event loop.

        @raise RuntimeError: no event loop is running, or another loop uses this client.
        """
        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            if self._loop is not None and not self._loop.is_closed():
                raise RuntimeError("another event loop uses this client")
            self._loop, self._bound = loop, self._make(LoopReactor(loop))
        return self._bound

    async def __aenter__(self) -> Self:
        await self._client().__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    close = _call(twisted.Client.close)

    get = cast(_Get, _call(twisted.Client.get))
    put = _call(twisted.Client.put)
    compare_and_set = _call(twisted.Client.compare_and_set)
    delete = _call(twisted.Client.delete)
    pages = cast(
        PagesMethod[AsyncIterator[Page[bytes]], AsyncIterator[Page]],
        _items(twisted.Client.pages, 1),
    )
    list = cast(
        ListMethod[AsyncIterator[KeyValue[bytes]], AsyncIterator[KeyValue]],
        _items(twisted.Client.list),
    )
    count = _call(twisted.Client.count)
    delete_prefix = _call(twisted.Client.delete_prefix)
    txn = _call(twisted.Client.txn)
    txn_json = _call(twisted.Client.txn_json)
    compact = _call(twisted.Client.compact)
    watch = _block(twisted.Client.watch, Watch)

    create_lease = _call(twisted.Client.create_lease)
    renew_lease = _call(twisted.Client.renew_lease)
    renew_within = _call(twisted.Client.renew_within)
    end_lease = _call(twisted.Client.end_lease)
    lease = _call(twisted.Client.lease)
    lease_keys = _items(twisted.Client.lease_keys)
    leases = _items(twisted.Client.leases)
    kept_lease = _block(twisted.Client.kept_lease, KeptLease)
    keep_alive = _block(twisted.Client.keep_alive, KeptLease)
    lock = _block(twisted.Client.lock, Lock)
    elect = _block(twisted.Client.elect, Lock)
    owner = _call(twisted.Client.owner)

    members = _call(twisted.Client.members)
    add_member = _call(twisted.Client.add_member)
    remove_member = _call(twisted.Client.remove_member)
    update_member = _call(twisted.Client.update_member)
    transfer_leadership = _call(twisted.Client.transfer_leadership)
    status = _call(twisted.Client.status)
    health = _call(twisted.Client.health)
    snapshot = _call(twisted.Client.snapshot)
