"""
The client of a cluster for code that blocks.

This client runs the coroutines of the Twisted client in a thread of its own
(`kvdb.client.sync.loop_thread`), and waits for their results.

Rule: all threads may use a client at the same time, but each watch or listing belongs
to one thread at a time.
"""

from __future__ import annotations

import inspect
from collections.abc import (
    AsyncIterator,
    Callable,
    Coroutine,
    Iterator,
    MutableSequence,
)
from contextlib import suppress
from functools import cache, update_wrapper
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar, cast, overload

from kvdb.client import arguments
from kvdb.client import client as twisted
from kvdb.client.arguments import LOCK_SECONDS, Bytes
from kvdb.client.listing import BlockingListing
from kvdb.client.listing_types import ListMethod, PagesMethod
from kvdb.client.model import KeyValue, Page, Value
from kvdb.client.network.addresses import Key
from kvdb.client.recipes import mapping
from kvdb.client.recipes.mapping import Change
from kvdb.client.settings import AHEAD_ITEMS, Settings, next_items
from kvdb.client.sync.loop_thread import Exiting, LoopThread, Runner, loop_thread
from kvdb.client.sync.wrappers import (
    Counter,
    KeptLease,
    LeaderFunction,
    Lock,
    Registration,
    Watch,
    WatchedMapping,
    WorkQueue,
    lead,
)
from kvdb.former_names import keep_former_names

P = ParamSpec("P")
T = TypeVar("T")
W = TypeVar("W")
R = TypeVar("R")

_Session = tuple[twisted.Client, Runner]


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
        @cache  # the process may fork before the first wait
        def opened() -> tuple[AsyncIterator[T], Runner]:
            client, runner = self._use()
            return method(client, *args, **kwargs), runner

        def fetch(taken: MutableSequence[T]) -> None:
            given, runner = opened()
            runner.run(next_items(given, ahead, taken))

        return BlockingListing(fetch)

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
        lead(*self._use(), name, function, value, ttl)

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


keep_former_names(__name__)
