"""
Concurrency for a command's job that runs without a Twisted reactor, because importing
the reactor takes longer than the rest of a short command.

The job and the client are the same as with a reactor, and so are requests, retries and
errors.  Only the transport differs: see `kvdb.client.network.blocking`.
"""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import Any, TypeVar

from kvdb.client.network.blocking import run

T = TypeVar("T")


def gather(works: Sequence[Coroutine[Any, Any, T]]) -> list[T]:
    """
    Run blocking coroutines concurrently, one thread each, and return their results.
    """
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(len(works)) as threads:
        return list(threads.map(run, works))
