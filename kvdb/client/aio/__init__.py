"""
The kvdb client for asyncio programs.  See docs/using/python-client.md.

Import the classes of errors and results from `kvdb.client`.
"""

from kvdb.client.aio.client import Client
from kvdb.client.aio.wrappers import (
    Counter,
    Job,
    KeptLease,
    Lock,
    Registration,
    Watch,
    WatchedMapping,
    WorkQueue,
)
from kvdb.client.recipes.leadership import Leadership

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
