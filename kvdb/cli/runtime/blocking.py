"""
Runs a command's job without a Twisted reactor, because importing the reactor takes
longer than the rest of a short command.

The job and the client are the same as with a reactor, and so are requests, retries and
errors.  Only the transport differs: it blocks, so no coroutine is ever suspended.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Coroutine, Sequence
from types import SimpleNamespace
from typing import Any, TypeVar

from kvdb.cli.runtime.blocking_http import Connection
from kvdb.cli.runtime.command_client import CommandClient
from kvdb.client.network.exchange import HTTPRequest, HTTPResponse

T = TypeVar("T")


def run(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that waits only by blocking, and return its result."""
    try:
        work.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("the job needs a reactor")


def gather(works: Sequence[Coroutine[Any, Any, T]]) -> list[T]:
    """
    Run blocking coroutines concurrently, one thread each, and return their results.
    """
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(len(works)) as threads:
        return list(threads.map(run, works))


class Clock:
    """The clock that replaces the reactor in a client whose calls block."""

    seconds = staticmethod(time.monotonic)


class _Slots:
    """
    The blocking transport's implementation of `kvdb.client.network.exchange.Slots`.
    """

    def __init__(self, count: int) -> None:
        self._free = threading.Semaphore(count)

    async def acquire(self, seconds: float) -> bool:
        return self._free.acquire(timeout=min(seconds, threading.TIMEOUT_MAX))

    def release(self) -> None:
        self._free.release()


class BlockingTransport:
    """
    A `kvdb.client.network.exchange.Transport` that keeps a connection to each endpoint.
    """

    def __init__(self, headers: dict[str, str]) -> None:
        self._headers = headers
        self._idle: dict[str, Connection] = {}

    async def ask(
        self, endpoint: str, request: HTTPRequest, seconds: float
    ) -> HTTPResponse:
        if not endpoint.startswith("http://"):
            raise NeedsReactor
        connection = self._idle.pop(endpoint, None) or Connection(endpoint)
        response = connection.ask(request, self._headers, seconds)
        self._idle[endpoint] = connection
        return response

    def slots(self, count: int) -> _Slots:
        return _Slots(count)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def close(self) -> None:
        for connection in self._idle.values():
            connection.close()


class NeedsReactor(Exception):
    """
    A job that runs without a reactor must contact a member over TLS, which needs one.
    The jobs that follow URLs reported by members only read, and print at their end, so
    they can safely be run again with a reactor.
    """


class BlockingClient(CommandClient):
    """
    A client whose calls block instead of using a reactor.  It does not support TLS,
    watches, kept leases or backups.
    """

    def _transport(
        self, headers: dict[str, str], tls: object, agent: object
    ) -> BlockingTransport:
        return BlockingTransport(headers)

    def _value(self, value: bytes, revision: int) -> Any:
        # Imported late to keep short commands fast; see `kvdb.client.lazy_model`.
        return SimpleNamespace(value=value, revision=revision)
