"""
The client of a cluster for code that blocks.

This client runs the coroutines of the Twisted client in a thread of its own
(`kvdb.client.sync.loop_thread`), and waits for their results.

Rule: all threads may use a client at the same time, but each watch or listing belongs
to one thread at a time.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from functools import update_wrapper
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar, cast, overload

from kvdb.client import arguments, leases, locks, watch
from kvdb.client import client as twisted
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
from kvdb.client.errors import OutcomeUnknown
from kvdb.client.listing_types import ListMethod, PagesMethod
from kvdb.client.logs import logger
from kvdb.client.model import Event, KeyValue, Page, Value
from kvdb.client.network.addresses import Key
from kvdb.client.recipes import counter, leadership, mapping, queue, registration
from kvdb.client.recipes.mapping import Change, Snapshot
from kvdb.client.recipes.service import Service
from kvdb.client.sync.loop_thread import Exiting, LoopThread, Runner, loop_thread

P = ParamSpec("P")
T = TypeVar("T")
W = TypeVar("W")
S = TypeVar("S", bound=Service)
R = TypeVar("R")

_Session = tuple[twisted.Client, Runner]


class _Block(Wrapper[B]):
    """The base of the blocking watch, kept lease and lock, which supports `with`."""

    def __init__(self, inner: B, runner: Runner) -> None:
        super().__init__(inner)
        self._runner = runner
        self._patience: float | None = None

    def within(self, seconds: float) -> Self:
        """
        Limit the time to wait on entry: `with client.lock("/a").within(5) as lock:`
        raises `TimeoutError` if another client holds the lock for longer.
        """
        self._patience = arguments.seconds("seconds", seconds)
        return self

    def __enter__(self) -> Self:
        results: list[bool] = []
        try:
            self._runner.run(self._enter(results), self._patience)
        except BaseException:
            if results:  # it succeeded just as the caller was interrupted
                self.__exit__(None, None, None)
            raise
        return self

    def __exit__(self, kind: Any, error: Any, traceback: Any) -> None:
        self._runner.end(self._inner.__aexit__(kind, error, traceback))


class Watch(_Block[watch.Watch], WatchState):
    """
    A blocking watch: an iterator of the changes to keys (`Put` and `Delete` events),
    connected during a `with` block.
    """

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        event = self.get()
        if event is None:
            raise StopIteration
        return event

    def get(self, timeout: float | None = None) -> Event | None:
        """
        Wait for the next event; None if the watch is closed.

        @param timeout: seconds to wait; by default, no limit.
        @raise TimeoutError: there was no event in time.
        """
        if timeout is not None:
            timeout = arguments.seconds("timeout", timeout)
        events = self._runner.run(next_items(self._inner, 1), timeout)
        return events[0] if events else None

    def by_revision(self) -> Iterator[Sequence[Event]]:
        """Yield the events grouped by revision, so that a transaction comes whole."""
        while events := self.next_revision():
            yield events

    def next_revision(self, timeout: float | None = None) -> Sequence[Event]:
        """
        Wait for the next revision, and return its events; none if the watch is closed.

        @param timeout: seconds to wait; by default, no limit.
        @raise TimeoutError: there was no change in time.
        """
        if timeout is not None:
            timeout = arguments.seconds("timeout", timeout)
        return self._runner.run(self._inner.next_revision(), timeout)

    def close(self) -> None:
        """Close the watch; an iteration in progress ends."""
        self._runner.end(self._inner.close())


class KeptLease(_Block[leases.KeptLease], LeaseState):
    """A lease that is renewed during a `with` block."""


class Lock(_Block[locks.Lock], LockState):
    """
    A distributed lock, held during a `with` block, or from `acquire` to `release`.
    Releasing raises `LeaseLost` if the lock was lost meanwhile.  Read `lease.is_lost`
    to find out earlier.

    @ivar lease: the lease, which is renewed until the end of the block.
    """

    def __init__(self, inner: locks.Lock, runner: Runner) -> None:
        super().__init__(inner, runner)
        self.lease = KeptLease(inner.lease, runner)

    def acquire(self, *, timeout: float | None = None) -> bool:
        """
        Wait for the lock, and return whether it was acquired.

        @param timeout: seconds to wait for other holders, or 0; by default, no limit.
        @raise RuntimeError: this object holds the lock already, or waits for it.
        """
        results: list[bool] = []
        try:
            self._runner.run(self._acquire(timeout, results), self._patience)
        except BaseException:
            if any(results):  # it succeeded just as the caller was interrupted
                self.release()
            raise
        return results[0]

    def release(self) -> None:
        """
        Release the lock.

        @raise LeaseLost: the lock was lost while it was held.
        @raise RuntimeError: the lock was never acquired, or is released already.
        """
        self._runner.end(self._inner.release())

    def proclaim(self, value: Bytes | str) -> None:
        """
        Change the value of this contender's key, for example the leader's address.

        @raise LeaseLost: the lock is not held any more.
        @raise RuntimeError: the lock was never acquired.
        """
        self._runner.run(self._inner.proclaim(value))


class _Service(_Block[S]):
    """The base of the recipes that work in the background until they are closed."""

    def start(self) -> Self:
        """Start the recipe without a `with` block, and return it once it is usable."""
        return self.__enter__()

    def close(self) -> None:
        """Stop the recipe's background work, and wait until it has cleaned up."""
        self._runner.end(self._inner.close())


class WatchedMapping(_Service[mapping.WatchedMapping[T]], MappingState[T]):
    """
    A local, read-only mapping of the keys with a prefix, which follows their changes
    during a `with` block.  Its keys are text, without the prefix.
    """

    def snapshot(self) -> Snapshot[T]:
        """Return the current contents, for reading several keys at one revision."""
        # In a forked child nothing updates the mapping, which must not go unnoticed.
        if isinstance(self._runner, LoopThread) and self._runner.is_inherited:
            raise RuntimeError("opened before the process was forked: open it again")
        return super().snapshot()


class Registration(_Service[registration.Registration], RegistrationState):
    """
    A key that exists during a `with` block, and is written again whenever it is
    deleted or its lease is lost.
    """


class Job(_Block[queue.Job], JobState):
    """
    A job that this process has claimed.  Leaving a `with` block on the job
    acknowledges it, or releases it if the block raises an exception.

    @ivar lease: the lease of the claim, which is renewed in the background.
    """

    def __init__(self, inner: queue.Job, runner: Runner) -> None:
        super().__init__(inner, runner)
        self.lease = KeptLease(inner.lease, runner)

    def ack(self) -> bool:
        """
        Remove the job from the queue, because it is done.  During an outage, this call
        waits for the cluster.

        @return: False if the claim was lost or released, so that the job may run again.
        """
        return self._runner.run(self._inner.ack())

    def release(self) -> None:
        """Put the job back at the end of the queue, unless it was acknowledged."""
        self._runner.end(self._inner.release())


class WorkQueue:
    """
    A queue of jobs, each of which one worker at a time claims.  Iterating over the
    queue claims one job after another until the client is closed.
    """

    def __init__(self, inner: queue.WorkQueue, runner: Runner) -> None:
        self._inner = inner
        self._runner = runner

    def put(self, value: Bytes | str, *, retry_of: OutcomeUnknown | None = None) -> str:
        """
        Add a job at the end of the queue, and return its id.

        @param retry_of: the error of the latest attempt to add this same job.  The job
            is then added once in total.
        @raise OutcomeUnknown: the job may have been added, or may yet be.
        """
        return self._runner.run(self._inner.put(value, retry_of=retry_of))

    def count(self) -> int:
        """Return the number of jobs that are waiting or claimed."""
        return self._runner.run(self._inner.count())

    def claim(self, *, timeout: float | None = None) -> Job | None:
        """
        Wait for a job, also through an outage, and claim it.

        @param timeout: seconds to wait for a job, or 0; by default, no limit.
        @return: None if no job came in time, or if the client was closed.
        @raise ClientError: the cluster is unavailable when `timeout` runs out.
        """
        return self._claim(self._inner.claim(timeout=timeout))

    def _claim(self, claim: Coroutine[Any, Any, queue.Job | None]) -> Job | None:
        jobs: list[queue.Job] = []
        try:
            self._runner.run(keep_job(claim, jobs))
        except BaseException:
            if jobs:  # it succeeded just as the caller was interrupted
                self._runner.end(jobs[0].release())
            raise
        return Job(jobs[0], self._runner) if jobs else None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Job:
        job = self._claim(self._inner.next_job())
        if job is None:
            raise StopIteration
        return job


class Counter:
    """
    An integer that any number of clients change atomically.  It is stored as decimal
    text, and a missing key counts as 0.

    @ivar key: the counter's key.
    """

    def __init__(self, inner: counter.Counter, runner: Runner) -> None:
        self.key = inner.key
        self._inner = inner
        self._runner = runner

    def get(self) -> int:
        """
        Return the counter's value.

        @raise ValueError: the key holds something other than an integer.
        """
        return self._runner.run(self._inner.get())

    def add(self, amount: int = 1, *, retry_of: OutcomeUnknown | None = None) -> int:
        """
        Add `amount`, which may be negative, and return the counter's new value.

        @param retry_of: the error of the latest attempt at this same addition.  The
            addition is then applied once in total.
        @raise OutcomeUnknown: the addition may have been applied, or may yet be.
        """
        return self._runner.run(self._inner.add(amount, retry_of=retry_of))


class Leadership:
    """
    One period in which this process leads, as the function of `Client.lead` sees it.

    @ivar key: this process's key in the election.
    @ivar revision: the fencing token, which is the revision that created `key`.  It is
        higher for each new leader.
    """

    def __init__(self, inner: leadership.Leadership, runner: Runner) -> None:
        self.key = inner.key
        self.revision = inner.revision
        self._inner = inner
        self._runner = runner

    @property
    def is_held(self) -> bool:
        """Whether this process still leads.  Once false, it stays false."""
        return self._inner.is_held

    def check(self) -> None:
        """
        Check that this process still leads.

        @raise LeaseLost: the leadership has ended.
        """
        self._inner.check()

    def wait(self, timeout: float | None = None) -> bool:
        """
        Wait until the leadership ends, and return whether it has ended.

        @param timeout: the longest time to wait in seconds; by default, no limit.
        """
        return self._runner.run(self._inner.wait(timeout))


LeaderFunction = Callable[[Leadership], object]
"""The type of the function that `Client.lead` runs while its process leads."""


def _describe(wrapper: Any, method: Callable[..., Any]) -> None:
    """
    Copy the name, docstring and signature of the Twisted client's `method` to its
    blocking `wrapper`, reworded so that `help` describes blocking code.
    """
    update_wrapper(wrapper, method)
    signature = inspect.signature(method)
    result = signature.return_annotation.replace("AsyncIterator", "Iterator")
    wrapper.__signature__ = signature.replace(return_annotation=result)
    wrapper.__module__ = __name__
    wrapper.__doc__ = (method.__doc__ or "").replace("an `async with`", "a `with`")


def _call(
    method: Callable[Concatenate[twisted.Client, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Client, P], T]:
    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        client, runner = self._use()
        return runner.run(method(client, *args, **kwargs))

    _describe(call, method)
    return call


def _items(
    method: Callable[Concatenate[twisted.Client, P], AsyncIterator[T]],
    ahead: int = AHEAD_ITEMS,
) -> Callable[Concatenate[Client, P], Iterator[T]]:
    def items(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        client, runner = self._use()
        given = method(client, *args, **kwargs)
        while taken := runner.run(next_items(given, ahead)):
            yield from taken

    _describe(items, method)
    return items


def _block(
    method: Callable[Concatenate[twisted.Client, P], R],
    kind: Callable[[R, Runner], W],
) -> Callable[Concatenate[Client, P], W]:
    def block(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> W:
        client, runner = self._use()
        return kind(method(client, *args, **kwargs), runner)

    _describe(block, method)
    return block


class _Get(Protocol):
    """
    The overloaded type of `Client.get`, spelled out because a `ParamSpec` would keep
    only one overload.
    """

    @overload
    def __call__(
        self,
        key: Key,
        *,
        default: Bytes | str = ...,
        stale: bool = False,
        revision: int | None = None,
    ) -> Value: ...

    @overload
    def __call__(
        self,
        key: Key,
        *,
        default: None,
        stale: bool = False,
        revision: int | None = None,
    ) -> Value | None: ...


class Client(Settings):
    """
    A client of a cluster whose methods block::

        with Client() as client:
            client.put("/greeting", "hello")
            print(client.get("/greeting").value)

    Create one for the process: all threads can use it at the same time.  Keys and
    values are bytes or text.  Import results and errors from `kvdb.client`.
    """

    _bound: _Session | None = None

    def _session(self) -> _Session:
        """
        Return this process's Twisted client, and the `Runner` that runs its coroutines.
        """
        thread = loop_thread()
        bound = self._bound
        if bound is None or bound[1] is not thread:
            with thread.lock:
                bound = self._bound
                if bound is None or bound[1] is not thread:
                    bound = self._bound = self._make(thread.reactor), thread
        return bound

    def _use(self) -> _Session:
        """
        Return the Twisted client and its `Runner` for a call.  If the client was
        closed, the warning is issued here, in the caller's thread.
        """
        client, runner = self._session()
        client._calls.usage.use()
        return client, runner

    def __enter__(self) -> Self:
        client = self._idle if self._bound is None else self._bound[0]
        client._calls.usage.is_closed = False
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """
        Close the client's connections, watches and recipes.  Using the client
        afterwards reopens it with a warning.
        """
        with suppress(Exiting):  # and no call came before
            client, runner = self._session()
            runner.end(client.close())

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
        follows their changes during a `with` block, or from `start` to `close`.

        @param decode: converts each value.  A key whose value it refuses with an
            exception is left out, and is listed in the mapping's `errors`.
        @param on_change: called with a `Change` for the first contents, and after
            changes.  It runs in a thread of its own, and may block or call the client.
        """
        for name, function in (("decode", decode), ("on_change", on_change)):
            if function is not None:
                arguments.blocking_function(name, function)
        client, runner = self._use()
        # An in-memory cluster has no threads, so there the functions are called inline.
        call = runner.call_in_thread if isinstance(runner, LoopThread) else None
        inner = mapping.WatchedMapping(client._context(call), prefix, decode, on_change)
        return WatchedMapping(inner, runner)

    def lead(
        self,
        name: Key,
        function: LeaderFunction,
        *,
        value: Bytes | str = b"",
        ttl: int = LOCK_SECONDS,
    ) -> None:
        """
        Campaign in the election `name`, and run `function` whenever this process leads.
        `function` runs in the calling thread, and must return when its leadership ends.

        The loop outlasts outages and exceptions of `function`, which are logged.  It
        returns when `function` returns while still leading, or the client is closed.

        @param value: what `owner` returns to others while this process leads.
        @param ttl: seconds after which another process leads if this one dies.
        """
        arguments.blocking_function("function", function)
        client, runner = self._use()
        loop = leadership.SteppedLoop(client._context(), name, value, ttl)
        has_returned = True
        try:
            while (won := runner.run(loop.next(has_returned))) is not None:
                try:
                    function(Leadership(won, runner))
                    has_returned = True
                except Exception:
                    logger.exception("%s has failed", leadership.FUNCTION)
                    has_returned = False
        finally:
            runner.end(loop.close())

    get = cast(_Get, _call(twisted.Client.get))
    put = _call(twisted.Client.put)
    compare_and_set = _call(twisted.Client.compare_and_set)
    delete = _call(twisted.Client.delete)
    pages = cast(
        PagesMethod[Iterator[Page[bytes]], Iterator[Page]],
        _items(twisted.Client.pages, 1),
    )
    list = cast(
        ListMethod[Iterator[KeyValue[bytes]], Iterator[KeyValue]],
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
