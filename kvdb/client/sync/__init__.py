"""
The blocking kvdb client, for Flask, Django and scripts.  See
docs/using/python-client.md.

Import the classes of errors and results from `kvdb.client`.
"""

from kvdb.client.sync.client import Client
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
