"""
The kvdb client for asyncio programs.  See docs/guides/python-client.md.

::

    client                the plain calls
    wrappers              watches, leases, locks and recipes
    per_loop              a value for each event loop
    testing, shared_time  a cluster in memory, and its clock

Import the classes of errors and results from `kvdb.client`.
"""

from typing import TYPE_CHECKING

from kvdb.client.aio.client import Client
from kvdb.common.late_imports import late_imports

if TYPE_CHECKING:
    from kvdb.client.aio.wrappers import (
        Counter,
        Job,
        KeptLease,
        Leadership,
        Lock,
        Registration,
        Watch,
        WatchedMapping,
        WorkQueue,
    )

__all__ = [
    "Client",
    "Counter",
    "Job",
    "KeptLease",
    "Leadership",
    "Lock",
    "Registration",
    "Watch",
    "WatchedMapping",
    "WorkQueue",
]


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


if not TYPE_CHECKING:  # a type checker would accept any name otherwise

    def __getattr__(name: str) -> object:
        # These classes import Twisted, which plain calls do not need.
        if name in __all__:
            with late_imports:
                from kvdb.client.aio import wrappers

            return getattr(wrappers, name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
