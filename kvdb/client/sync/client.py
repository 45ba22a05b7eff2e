"""
The client of a cluster for code that blocks.

This client runs the coroutines of the Twisted client in a thread of its own
(`kvdb.client.sync.loop_thread`), and waits for their results.

Rule: all threads may use a client at the same time, but each watch or listing belongs
to one thread at a time.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import suppress
from functools import update_wrapper
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar, cast, overload

from kvdb.client import arguments, leases, locks, watch
from kvdb.client import client as twisted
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
from kvdb.client.model import Event, KeyValue, Page, Value
from kvdb.client.sync.loop_thread import Exiting, Runner, loop_thread

P = ParamSpec("P")
T = TypeVar("T")
W = TypeVar("W")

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
    method: Callable[Concatenate[twisted.Client, P], B],
    kind: Callable[[B, Runner], W],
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
        Close the client's connections and watches.  Using the client afterwards reopens
        it with a warning.
        """
        with suppress(Exiting):  # and no call came before
            client, runner = self._session()
            runner.end(client.close())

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
