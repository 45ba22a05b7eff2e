"""
What the asyncio client and the blocking client share for their plain calls.

Each of them runs the coroutines of `kvdb.client.client.Client`, in two instances::

    plain calls, backups     wait in the caller's thread or task
    watches, kept leases,    wait on a reactor, for their timers and Deferreds; imported
    recipes                  and created when it is first needed

Both instances share their connections, and what is known about the endpoints.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterable, MutableSequence, Sequence
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeVar

from kvdb.client.arguments import Bytes, explains_arguments
from kvdb.client.client import ATTEMPT_TIMEOUT, Client, ProcessLocal
from kvdb.client.network.calls import Wiring
from kvdb.client.network.sockets import SocketTransport
from kvdb.common.clock import now
from kvdb.common.late_imports import late_imports

if TYPE_CHECKING:
    from kvdb.client.tls import TLS

T = TypeVar("T")

AHEAD_ITEMS: Final = 100
"""How many items of a listing an adapter fetches from the Twisted client at a time."""


class Clock:
    """The clock that replaces the reactor in a client over plain sockets."""

    seconds = staticmethod(now)


class LateModule:
    """A stand-in for a module that imports it when one of its names is first used."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        with late_imports:
            return vars(self).setdefault(name, getattr(import_module(self._name), name))


class Settings(ProcessLocal):
    """
    The base of the asyncio client and the blocking client, which holds their settings.

    @ivar _idle: the client for plain calls.
    """

    _transport: ClassVar[type[SocketTransport]]

    @explains_arguments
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
        identity: Bytes | str | None = None,
    ) -> None:
        """
        Create a client.  No connection is opened until the first call.

        @param endpoints: the members' URLs, as a list or separated by commas.  Without
            them, the client reads the variables and the profile of `kvdbctl`, or uses
            `http://127.0.0.1:12380`.
        @param profile: a profile file, or a directory that holds `profile.toml`.  Other
            arguments take precedence over it.  If `KVDB_ENDPOINTS` has other endpoints,
            the profile takes precedence over the variables.
        @param tls: the trusted CAs and the client certificate for `https` endpoints;
            by default, the system's CAs.
        @param timeout: seconds for a call, including all attempts; by default, 10.
        @param attempt_timeout: seconds for one endpoint to respond before the next one
            is tried as well.
        @param token: sent as `Authorization: Bearer`.
        @param user: with `password`, sent as `Authorization: Basic`.
        @param spread: False to use the endpoints in order, instead of choosing at
            random.
        @param identity: names this process in its locks and jobs, and may be empty; by
            default, `KVDB_IDENTITY` (without `endpoints`), or its host and process id.
        @raise TypeError, ValueError: an argument is invalid; the message says which.
        """
        if identity is None and endpoints is None:
            identity = os.environb.get(b"KVDB_IDENTITY")
        if endpoints is None or profile is not None:
            with late_imports:
                from kvdb.client.environment import completed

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
            identity=identity,
        )
        wiring = Wiring(Clock, self._transport)
        self._idle = make(wiring, endpoints, spread=spread)
        self._process = os.getpid()
        self._create = partial(make, endpoints=self._idle.endpoints)
        self._make_plain = partial(self._create, wiring, spread=spread)

    def _own(self) -> Client:
        """Return this process's client for plain calls."""
        if self._process != os.getpid():
            # Each worker of a server that forks chooses its own endpoint, and none
            # inherits the request slots of its parent's threads.
            plain = self._make_plain()
            plain._calls.usage.is_closed = self._idle._calls.usage.is_closed
            self._forked()
            self._idle, self._process = plain, os.getpid()
        return self._idle

    def _forked(self) -> None:
        """Forget what belongs to the parent process, at the first call in a child."""

    def _with_own_slots(self) -> Client:
        """Create a client for plain calls that shares all but the request slots."""
        plain = self._own()._calls
        calls = plain.over(Clock, plain.transport)
        wiring = Wiring(Clock, lambda *_: plain.transport, lambda *_: calls)
        return self._create(wiring, spread=False)  # it shares the spread endpoints

    def _make(self, reactor: Any) -> Client:
        """Create the client on `reactor` for everything but plain calls."""
        with late_imports:
            from kvdb.client.network.on_reactor import ReactorTransport

        plain = self._idle._calls
        shared = plain.transport
        assert isinstance(shared, SocketTransport), "a fake cluster has one client"
        transport = ReactorTransport(reactor, shared.headers, None, shared.connections)
        calls = plain.over(reactor, transport)
        wiring = Wiring(reactor, lambda *_: transport, lambda *_: calls)
        return self._create(wiring, spread=False)  # it shares the spread endpoints

    @property
    def endpoints(self) -> Sequence[str]:
        """The URLs of the members that this client is configured to use."""
        return self._idle.endpoints

    def new_idempotency_key(self) -> str:
        """
        Return a new random idempotency key, for a caller that stores it before a write.
        """
        return self._idle.new_idempotency_key()


async def next_items(
    items: AsyncIterator[T], most: int, taken: MutableSequence[T] | None = None
) -> Sequence[T]:
    """
    Return up to `most` further items of `items`, or none if it is exhausted.

    @param taken: collects the items, so that a cancelled caller still has them.
    """
    taken = [] if taken is None else taken
    if len(taken) < most:
        async for item in items:
            taken.append(item)
            if len(taken) == most:
                break
    return taken
