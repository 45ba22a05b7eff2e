"""
The interface of the embedded database under the store.

An engine maps bytes to bytes, in order of keys.  Writes need not be durable, as the
Raft log is.  But a crash may lose only the newest ones: what is left is the state after
some whole batch.

No write waits for the disk: whoever writes much has to look at `backlog`.

Engines are kept in a directory, and one of them is current.  A snapshot is received
into a new one, which then replaces the current one in one step.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Protocol

from attrs import define

from kvdb.store.errors import Unavailable

Pair = tuple[bytes, bytes]

MAX_RESERVE_BYTES: Final = 2 << 30
"""Space that is kept free for compactions: the size of the store, up to this."""

SLOW_BACKLOG: Final = 50
FULL_BACKLOG: Final = 100
"""From the first `Engine.backlog` on writes are to slow down; at the second, stop."""


class EngineError(Exception):
    """The engine has failed; the message names its directory."""


class EngineDamaged(EngineError, Unavailable):
    """
    A read has found stored data that is corrupt, or that the disk cannot return.

    To a client this means that the member is unavailable: another one has the data.
    """


@define(slots=True, eq=False)
class Damage:
    """
    Remembers that a read of an engine, or of one of its views, has failed.

    Readers handle errors in many places.  Recording the failure where it is raised lets
    the member learn of it, whichever request has met it.

    @ivar reason: the message of the first failure, with the remedy; empty if none.
    """

    reason: str = ""

    def found(self, reason: str) -> EngineDamaged:
        """Record a failed read, and return the error to raise for it."""
        self.reason = self.reason or reason
        return EngineDamaged(reason, "Ask another member.")


class View(Protocol):
    """The engine's content at one moment, for one scan at a time."""

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        """The records with `low <= key < high`, in order."""

    def close(self) -> None:
        """Release what only this view uses."""


class Engine(Protocol):
    """See the head of this module."""

    @property
    def damage(self) -> Damage:
        """Whether a read has failed since the engine was opened, and why."""

    def get(self, key: bytes) -> bytes | None:
        """The value at `key`, or None."""

    def get_many(self, keys: Sequence[bytes]) -> Sequence[bytes | None]:
        """The value at each of `keys`, in less time than one by one."""

    def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        """Set keys, or remove those whose value is None: all or none."""

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        """Like `View.scan`, of the current content; must not be used across a write."""

    def begin_flush(self) -> None:
        """Start making all writes durable, and return immediately."""

    def flushed(self) -> bool:
        """Whether all writes before the last `begin_flush` are durable."""

    def flush(self) -> None:
        """Make all writes durable before returning."""

    def open_view(self) -> View:
        """A view of the current content."""

    @property
    def size_bytes(self) -> int:
        """Approximate size of the content."""

    @property
    def unflushed_bytes(self) -> int:
        """Approximate size of what is only in memory, and still needs disk space."""

    @property
    def compaction_bytes(self) -> int:
        """Further disk space that it needs for a while, to free that of old records."""

    @property
    def backlog(self) -> int:
        """How far the disk is behind the writes, in percent; see `SLOW_BACKLOG`."""

    def reclaim(self) -> None:
        """Start to free the disk space of all old records, and return immediately."""

    def close(self) -> None:
        """Close the engine."""


class Engines(Protocol):
    """A directory of engines, of which one is current."""

    @property
    def directory(self) -> str:
        """The path, for messages."""

    def open(self) -> Engine:
        """Open the current engine; create it if there is none."""

    def missing_file(self) -> str | None:
        """The path of a file of the current engine that is gone from the disk."""

    def stage(self) -> Engine:
        """Create a new, empty engine beside the current one."""

    def switch(self, staged: Engine) -> None:
        """
        Make `staged`, which was flushed, the current engine, in one durable step; close
        and remove the previous one.
        """

    def discard(self, staged: Engine) -> None:
        """Close and remove a staged engine."""
