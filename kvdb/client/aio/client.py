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
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from functools import wraps
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar, cast, overload

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvdb.client import client as twisted
from kvdb.client import leases, locks, watch
from kvdb.client.adapters import (
    AHEAD_ITEMS,
    B,
    JobState,
    LeaseState,
    LockState,
    MappingState,
    RegistrationState,
    Settings,
    WatchState,
    Wrapper,
    keep_job,
    next_items,
)
from kvdb.client.arguments import LOCK_SECONDS, Bytes
from kvdb.client.client import LeaderFunction
from kvdb.client.errors import OutcomeUnknown
from kvdb.client.listing_types import ListMethod, PagesMethod
from kvdb.client.model import Event, KeyValue, Page, Value
from kvdb.client.network.addresses import Key
from kvdb.client.network.loop_reactor import LoopReactor
from kvdb.client.recipes import counter, leadership, mapping, queue, registration
from kvdb.client.recipes.mapping import Change
from kvdb.client.recipes.service import Service

P = ParamSpec("P")
T = TypeVar("T")
W = TypeVar("W")
S = TypeVar("S", bound=Service)
R = TypeVar("R")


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

    async def by_revision(self) -> AsyncIterator[Sequence[Event]]:
        """Yield the events grouped by revision, so that a transaction comes whole."""
        while events := await self.next_revision():
            yield events

    async def next_revision(self) -> Sequence[Event]:
        """Wait for the next revision, and return its events; none if closed."""
        return await run(self._inner.next_revision())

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


class _Service(_Block[S]):
    """The base of the recipes that work in the background until they are closed."""

    async def start(self) -> Self:
        """Start the recipe without `async with`, and return it once it is usable."""
        return await self.__aenter__()

    async def close(self) -> None:
        """Stop the recipe's background work, and wait until it has cleaned up."""
        await run(self._inner.close())


class WatchedMapping(_Service[mapping.WatchedMapping[T]], MappingState[T]):
    """
    A local, read-only mapping of the keys with a prefix, which follows their changes
    during an `async with` block.  Its keys are text, without the prefix.
    """


class Registration(_Service[registration.Registration], RegistrationState):
    """
    A key that exists during an `async with` block, and is written again whenever it is
    deleted or its lease is lost.
    """


class Job(_Block[queue.Job], JobState):
    """
    A job that this process has claimed.  Leaving an `async with` block on the job
    acknowledges it, or releases it if the block raises an exception.

    @ivar lease: the lease of the claim, which is renewed in the background.
    """

    def __init__(self, inner: queue.Job) -> None:
        super().__init__(inner)
        self.lease = KeptLease(inner.lease)

    async def ack(self) -> bool:
        """
        Remove the job from the queue, because it is done.  During an outage, this call
        waits for the cluster.

        @return: False if the claim was lost or released, so that the job may run again.
        """
        return await run(self._inner.ack())

    async def release(self) -> None:
        """Put the job back at the end of the queue, unless it was acknowledged."""
        await run(self._inner.release())


class WorkQueue:
    """
    A queue of jobs, each of which one worker at a time claims.  Iterating over the
    queue claims one job after another until the client is closed.
    """

    def __init__(self, inner: queue.WorkQueue) -> None:
        self._inner = inner

    async def put(
        self, value: Bytes | str, *, retry_of: OutcomeUnknown | None = None
    ) -> str:
        """
        Add a job at the end of the queue, and return its id.

        @param retry_of: the error of the latest attempt to add this same job.  The job
            is then added once in total.
        @raise OutcomeUnknown: the job may have been added, or may yet be.
        """
        return await run(self._inner.put(value, retry_of=retry_of))

    async def count(self) -> int:
        """Return the number of jobs that are waiting or claimed."""
        return await run(self._inner.count())

    async def claim(self, *, timeout: float | None = None) -> Job | None:
        """
        Wait for a job, also through an outage, and claim it.

        @param timeout: seconds to wait for a job, or 0; by default, no limit.
        @return: None if no job came in time, or if the client was closed.
        @raise ClientError: the cluster is unavailable when `timeout` runs out.
        """
        return await self._claim(self._inner.claim(timeout=timeout))

    async def _claim(self, claim: Coroutine[Any, Any, queue.Job | None]) -> Job | None:
        jobs: list[queue.Job] = []
        try:
            await run(keep_job(claim, jobs))
        except asyncio.CancelledError:
            if jobs:  # it succeeded just as the caller was interrupted
                await run(jobs[0].release())
            raise
        return Job(jobs[0]) if jobs else None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Job:
        job = await self._claim(self._inner.next_job())
        if job is None:
            raise StopAsyncIteration
        return job


class Counter:
    """
    An integer that any number of clients change atomically.  It is stored as decimal
    text, and a missing key counts as 0.

    @ivar key: the counter's key.
    """

    def __init__(self, inner: counter.Counter) -> None:
        self.key = inner.key
        self._inner = inner

    async def get(self) -> int:
        """
        Return the counter's value.

        @raise ValueError: the key holds something other than an integer.
        """
        return await run(self._inner.get())

    async def add(
        self, amount: int = 1, *, retry_of: OutcomeUnknown | None = None
    ) -> int:
        """
        Add `amount`, which may be negative, and return the counter's new value.

        @param retry_of: the error of the latest attempt at this same addition.  The
            addition is then applied once in total.
        @raise OutcomeUnknown: the addition may have been applied, or may yet be.
        """
        return await run(self._inner.add(amount, retry_of=retry_of))


def _call_in_task(function: Callable[[], Any]) -> Deferred[Any]:
    """Call a function of the program, and await its result in a task if need be."""

    async def call() -> Any:
        result = function()
        return await result if inspect.isawaitable(result) else result

    def translate(failure: Failure) -> None:
        failure.trap(asyncio.CancelledError)
        raise CancelledError

    return Deferred.fromFuture(asyncio.ensure_future(call())).addErrback(translate)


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
    method: Callable[Concatenate[twisted.Client, P], R], kind: Callable[[R], W]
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

    @overload
    def watched_mapping(
        self,
        prefix: Key,
        *,
        decode: None = None,
        on_change: Callable[[Change[bytes]], object] | None = None,
    ) -> WatchedMapping[bytes]: ...

    @overload
    def watched_mapping(
        self,
        prefix: Key,
        *,
        decode: Callable[[bytes], T],
        on_change: Callable[[Change[T]], object] | None = None,
    ) -> WatchedMapping[T]: ...

    def watched_mapping(
        self,
        prefix: Key,
        *,
        decode: Callable[[bytes], Any] | None = None,
        on_change: Callable[[Change[Any]], object] | None = None,
    ) -> WatchedMapping[Any]:
        """
        Return a local, read-only mapping of the keys that begin with `prefix`.  It
        follows their changes during an `async with` block, or from `start` to `close`.

        @param decode: converts each value.  A key whose value it refuses with an
            exception is left out, and is listed in the mapping's `errors`.
        @param on_change: called with a `Change` for the first contents, and after
            changes.  It may be a coroutine function, and must not block.
        """
        context = self._client()._context(_call_in_task)
        return WatchedMapping(
            mapping.WatchedMapping(context, prefix, decode, on_change)
        )

    async def lead(
        self,
        name: Key,
        function: LeaderFunction,
        *,
        value: Bytes | str = b"",
        ttl: int = LOCK_SECONDS,
    ) -> None:
        """
        Campaign in the election `name`, and run `function` whenever this process leads.
        When the leadership ends, `function` is cancelled.

        The loop outlasts outages and exceptions of `function`, which are logged.  It
        returns when `function` returns while still leading, or the client is closed.

        @param value: what `owner` returns to others while this process leads.
        @param ttl: seconds after which another process leads if this one dies.
        """
        context = self._client()._context(_call_in_task)
        await run(leadership.lead(context, name, function, value, ttl))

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
    usage = _call(twisted.Client.usage)
    delete_prefix = _call(twisted.Client.delete_prefix)
    txn = _call(twisted.Client.txn)
    txn_json = _call(twisted.Client.txn_json)
    history = _items(twisted.Client.history)
    revision_at = _call(twisted.Client.revision_at)
    compact = _call(twisted.Client.compact)
    call_etcd = _call(twisted.Client.call_etcd)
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

    registration = _block(twisted.Client.registration, Registration)
    queue = _block(twisted.Client.queue, WorkQueue)
    semaphore = _block(twisted.Client.semaphore, Lock)
    counter = _block(twisted.Client.counter, Counter)

    members = _call(twisted.Client.members)
    add_member = _call(twisted.Client.add_member)
    remove_member = _call(twisted.Client.remove_member)
    update_member = _call(twisted.Client.update_member)
    transfer_leadership = _call(twisted.Client.transfer_leadership)
    status = _call(twisted.Client.status)
    top = _call(twisted.Client.top)
    health = _call(twisted.Client.health)
    snapshot = _call(twisted.Client.snapshot)
