"""
The blocking kvdb client, for Flask, Django and scripts.  See
docs/guides/python-client.md.

::

    client                 the plain calls
    wrappers, loop_thread  watches, leases, locks and recipes, and their thread
    callers, uwsgi         the callers and forks that are unsafe
    testing                a cluster in memory

Import the classes of errors and results from `kvdb.client`.
"""

from typing import TYPE_CHECKING

from kvdb.client.sync.client import Client
from kvdb.common.late_imports import late_imports

if TYPE_CHECKING:
    from kvdb.client.sync.wrappers import (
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
                from kvdb.client.sync import wrappers

            return getattr(wrappers, name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
