"""
The code that the asyncio client (`kvdb.client.aio`) and the blocking client
(`kvdb.client.sync`) share.

Both run the methods of the Twisted client, which implements the requests, retries and
errors.  Each of them declares every public method of the Twisted client in one line,
with the same signature.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, Generic, Protocol, TypeVar

from kvdb.client.client import ATTEMPT_TIMEOUT, Client
from kvdb.client.environment import completed
from kvdb.client.leases import KeptLease
from kvdb.client.locks import Lock
from kvdb.client.recipes.mapping import Snapshot, SnapshotReader, WatchedMapping
from kvdb.client.recipes.queue import Job
from kvdb.client.recipes.registration import Registration
from kvdb.client.tls import TLS
from kvdb.client.watch import Watch
from kvdb.former_names import keep_former_names

T = TypeVar("T")

AHEAD_ITEMS: Final = 100
"""How many items of a listing an adapter fetches from the Twisted client at a time."""


class Settings:
    """
    The settings of an asyncio or blocking client, from which the underlying Twisted
    client is created at the first call.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        profile: str | os.PathLike[str] | None = None,
        tls: TLS | None = None,
        timeout: float | None = None,
        attempt_timeout: float = ATTEMPT_TIMEOUT,
        token: str | None = None,
        user: str | None = None,
        password: str | None = None,
        spread: bool = True,
    ) -> None:
        """
        Create a client.  No connection is opened until the first call.

        @param endpoints: `http://HOST:PORT` of some or all members: a list, or text
            with commas between them.  Without them, the client reads the variables and
            the profile of `kvdbctl` for endpoints, TLS, credentials and the timeout.
            The default is `http://127.0.0.1:12380`.
        @param profile: a profile file, or a directory that holds `profile.toml`.  Other
            arguments take precedence over it.
        @param tls: the trusted CAs and the client certificate for `https` endpoints;
            by default, the system's CAs.
        @param timeout: seconds for a call, including all attempts; by default, 10.
        @param attempt_timeout: seconds for one endpoint to respond.
        @param token: sent as `Authorization: Bearer`.
        @param user: with `password`, sent as `Authorization: Basic`.
        @param spread: choose among the endpoints at random, and return to the chosen
            one after a failure; False to use them in the given order.
        @raise TypeError, ValueError: an argument is invalid; the message says which.
        """
        if endpoints is None or profile is not None:
            endpoints, tls, timeout, (token, user, password) = completed(
                os.environ, tls, timeout, (token, user, password), profile, endpoints
            )
        make = partial(
            Client,
            tls=tls,
            timeout=timeout,
            attempt_timeout=attempt_timeout,
            token=token,
            user=user,
            password=password,
            spread=spread,
        )
        # This client has no reactor and sends nothing.  It validates the arguments now.
        self._idle = make(None, endpoints)
        self._make: Callable[[Any], Client] = partial(
            make, endpoints=self._idle.endpoints
        )

    @property
    def endpoints(self) -> Sequence[str]:
        """The URLs of the members that this client is configured to use."""
        return self._idle.endpoints

    def new_idempotency_key(self) -> str:
        """
        Return a new random idempotency key, for a caller that stores it before a write.
        """
        return self._idle.new_idempotency_key()


async def next_items(items: AsyncIterator[T], most: int) -> Sequence[T]:
    """Return up to `most` further items of `items`, or none if it is exhausted."""
    taken: list[T] = []
    async for item in items:
        taken.append(item)
        if len(taken) == most:
            break
    return taken


class Block(Protocol):
    """
    The interface of a watch, kept lease or lock of the Twisted client as an
    asynchronous context manager.
    """

    async def __aenter__(self) -> Any: ...

    async def __aexit__(self, kind: Any, error: Any, traceback: Any) -> None: ...


B = TypeVar("B", bound=Block)


class Wrapper(Generic[B]):
    """
    The base of the adapters that wrap a watch, kept lease or lock of the Twisted client
    for use in a `with` or `async with` block.
    """

    def __init__(self, inner: B) -> None:
        self._inner = inner

    async def _enter(self, results: list[bool]) -> None:
        """
        Enter the wrapped context manager.

        @param results: True is appended once the context is entered, so that an
            interrupted caller knows that it must exit the context again.
        """
        await self._inner.__aenter__()
        results.append(True)


class WatchState(Wrapper[Watch]):
    """The read-only properties that asyncio watches and blocking watches share."""

    @property
    def revision(self) -> int | None:
        """
        The revision up to which the watch has delivered all changes.  For a watch
        without `since`, this is None until the watch has connected.
        """
        return self._inner.revision

    @property
    def connections(self) -> int:
        """How many times the watch has connected to a member so far."""
        return self._inner.connections

    @property
    def endpoint(self) -> str:
        """
        The URL of the member to which the watch is connected, or was last connected.
        """
        return self._inner.endpoint


class LeaseState(Wrapper[KeptLease]):
    """The properties and checks that the asyncio and blocking `KeptLease` share."""

    @property
    def id(self) -> str:
        """
        The lease's id, as sixteen hexadecimal digits.  For a new lease, the id is empty
        until the `with` block is entered.
        """
        return self._inner.id

    @property
    def ttl(self) -> int:
        """
        The seconds that the lease lasts after each renewal.  For a lease that already
        existed, this is 0 until the `with` block is entered.
        """
        return self._inner.ttl

    @property
    def is_lost(self) -> bool:
        """Whether the lease has ended, or could not be renewed in time."""
        return self._inner.is_lost

    def check(self) -> None:
        """
        Check that the lease is still alive.

        @raise LeaseLost: the lease is lost.
        """
        self._inner.check()


class LockState(Wrapper[Lock]):
    """The properties and helpers that the asyncio and blocking `Lock` share."""

    def __repr__(self) -> str:
        return repr(self._inner)

    async def _acquire(self, timeout: float | None, results: list[bool]) -> None:
        """
        Try to acquire the wrapped lock.

        @param results: whether the lock was acquired is appended to this list, so that
            an interrupted caller knows whether it must release the lock.
        """
        results.append(await self._inner.acquire(timeout=timeout))

    @property
    def is_held(self) -> bool:
        """
        Whether the lock was acquired, and has been neither released nor lost since.
        """
        return self._inner.is_held

    @property
    def key(self) -> bytes:
        """
        The key that represents this contender for the lock; empty until it contends.
        """
        return self._inner.key

    @property
    def revision(self) -> int:
        """
        The lock's fencing token, which is the revision that created this contender's
        key; 0 until it contends.
        """
        return self._inner.revision


class MappingState(Wrapper[WatchedMapping[T]], SnapshotReader[T]):
    """The read methods that the asyncio and blocking `WatchedMapping` share."""

    def snapshot(self) -> Snapshot[T]:
        """Return the current contents, for reading several keys at one revision."""
        return self._inner.snapshot()

    @property
    def is_connected(self) -> bool:
        """Whether the mapping is connected to a member, and so receives changes."""
        return self._inner.is_connected

    @property
    def staleness(self) -> float:
        """
        The seconds since a member last sent the mapping a change, or confirmed that
        there is none.  Members do that at least every ten seconds.
        """
        return self._inner.staleness


class RegistrationState(Wrapper[Registration]):
    """The properties that the asyncio and blocking `Registration` share."""

    @property
    def key(self) -> bytes:
        """The registered key."""
        return self._inner.key

    @property
    def is_registered(self) -> bool:
        """Whether the key exists with this process's lease, as far as it can know."""
        return self._inner.is_registered


class JobState(Wrapper[Job]):
    """The properties that the asyncio and blocking `Job` share."""

    def __repr__(self) -> str:
        return repr(self._inner)

    @property
    def id(self) -> str:
        """The job's id, which the queue's `put` returned."""
        return self._inner.id

    @property
    def value(self) -> bytes:
        """The job's value."""
        return self._inner.value

    @property
    def attempt(self) -> int:
        """1 for the job's first claim, and higher for each later one."""
        return self._inner.attempt

    @property
    def revision(self) -> int:
        """The revision of the claim, for use as a fencing token."""
        return self._inner.revision

    @property
    def is_held(self) -> bool:
        """Whether the claim has been neither finished nor lost."""
        return self._inner.is_held


async def keep_job(claim: Awaitable[Job | None], jobs: list[Job]) -> None:
    """
    Append the job that `claim` returns to `jobs`, so that a caller that is interrupted
    at that moment can still release the job.
    """
    if (job := await claim) is not None:
        jobs.append(job)


keep_former_names(__name__)
