"""
Divides the process's limit of open files between the member and its clients.

The member's reserve, with a limit of 1,024 and with one of 8,192 or more::

    the store's cache of open files                          64    512
    as many again, for a snapshot's store and for views      64    288
    the process, the log, peers and backups                  96     96
    spare connections, for probes and operators             128    128

Rules:

* The store keeps to its share however large it grows, by closing the files that it has
  not read for the longest time.
* No accepted connection gets one of the last descriptors (`GuardedFactory`).  Counting
  connections does not ensure that, because a burst is accepted before the connections
  that it displaces are closed.
"""

from __future__ import annotations

import os
import resource
from typing import Any, Final

from attrs import define, field
from twisted.internet.interfaces import ILoggingContext, IProtocolFactory, IReactorTime
from twisted.logger import Logger
from zope.interface import implementer

from kvdb.api.http.site import SPARE_CONNECTIONS
from kvdb.core.store.engine.rocks import OPEN_FILES
from kvdb.core.telemetry.rate_limited_log import RateLimitedLog

log = Logger(namespace="kvdb.server")

RESERVED_FILES: Final = 1024
"""The most file descriptors that a member keeps from `--max-connections`."""

OWN_FILES: Final = 96
"""
File descriptors for all but the store and clients: about 20 for the process, 20 for the
log at its longest, 3 for each peer, and a few for backups.
"""

STORE_SHARE: Final = 16
"""The store caches one open file for this many that the process may open."""

FEWEST_STORE_FILES: Final = 32
"""The size of the store's cache of open files if the process may open very few."""

LAST_FILES: Final = 64
"""The number of file descriptors that connections of clients never get."""

LAST_FILES_OF_PEERS: Final = 48
"""
The number of file descriptors that connections to the peer port never get.  It is lower
than `LAST_FILES`, so that clients cannot lock out peers.
"""


def file_limit() -> int | None:
    """How many files this process may open; None if there is no limit."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return None if soft == resource.RLIM_INFINITY else soft


def store_files(limit: int | None) -> int:
    """How many files the store keeps open in a process that may open `limit`."""
    if limit is None:
        return OPEN_FILES
    return min(OPEN_FILES, max(FEWEST_STORE_FILES, limit // STORE_SHARE))


def reserved_files(limit: int) -> int:
    """How many of a process's `limit` open files are not for ordinary clients."""
    return min(RESERVED_FILES, 2 * store_files(limit) + OWN_FILES + SPARE_CONNECTIONS)


@implementer(IProtocolFactory)
@implementer(ILoggingContext)
@define(slots=True, eq=False)
class GuardedFactory:
    """
    A factory that closes new connections while the process is nearly out of file
    descriptors, and otherwise passes them to `factory`.

    @ivar last_files: how many descriptors the connections must leave.
    """

    factory: Any
    clock: IReactorTime
    last_files: int = LAST_FILES
    _warnings: RateLimitedLog = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._warnings = RateLimitedLog(self.clock, log)

    def buildProtocol(self, addr: Any) -> Any:
        limit = file_limit()
        # Even a tiny limit must admit some connections.
        if limit is None or _is_free_below(max(limit - self.last_files, limit // 2)):
            return self.factory.buildProtocol(addr)
        self._warnings.warn(
            "open files",
            "closed a new connection, because the process has nearly as many files open"
            f" as it may ({limit}): raise the limit of open files (ulimit -Hn,"
            " LimitNOFILE)",
        )
        return None

    def logPrefix(self) -> str:
        """The name of this factory in the log of a runner other than twistd."""
        return "kvdb"

    def doStart(self) -> None:
        self.factory.doStart()

    def doStop(self) -> None:
        self.factory.doStop()


def _is_free_below(number: int) -> bool:
    """
    Whether a file descriptor below `number` is free.  The kernel always hands out the
    lowest free one, so the connection that was just accepted is below `number` too.
    """
    try:
        lowest = os.open(os.devnull, os.O_RDONLY)
    except OSError:
        return False
    os.close(lowest)
    return lowest < number
