"""
The interface of the embedded database under the store.

An engine maps bytes to bytes, in order of keys.  Writes need not be durable, as the
Raft log is.  But a crash may lose only the newest ones: what is left is the state after
some whole batch.

No write waits for the disk: a caller that writes much must throttle itself by
`backlog`.

Engines are kept in a directory, and one of them is current.  A snapshot is received
into a new one, which then replaces the current one in one step.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, Protocol

from attrs import define

from kvdb.core.store.errors import Unavailable

Pair = tuple[bytes, bytes]

MAX_RESERVE_BYTES: Final = 2 << 30
"""
The most disk space that is kept free for the engine's compactions.  A smaller store
reserves only its own size.
"""

SLOW_BACKLOG: Final = 50
"""
The percentage of `Engine.backlog`, the measure of how far the disk is behind the
writes, from which callers must slow their writes down.
"""

FULL_BACKLOG: Final = 100
"""
The percentage of `Engine.backlog`, the measure of how far the disk is behind the
writes, from which callers must stop writing.
"""


class EngineError(Exception):
    """The engine has failed; the message names its directory."""


class EngineUnreadable(EngineError, Unavailable):
    """
    The operating system has failed a read of the engine's files.  The data may be
    intact, and the next read may succeed.
    """


class EngineCorrupt(EngineError):
    """Files of the engine are corrupt or missing."""


class EngineDamaged(EngineCorrupt, Unavailable):
    """
    A read has found stored data that is corrupt or missing.

    To a client this means that the member is unavailable: another one has the data.
    """


class TooManyTombstones(Exception):
    """`Engine.try_scan` has given up among the markers that deleted records leave."""


@define(slots=True, eq=False)
class Damage:
    """
    Remembers that a read of an engine, or of a point-in-time view of it, has failed.

    Read errors are caught in many places.  Recording the failure here, as it is raised,
    lets the member learn that its data is damaged, whichever request did the read.

    @ivar reason: the message of the first read that found wrong contents, with the
        remedy; empty if none.
    @ivar read_failure: the message of the last `EngineUnreadable`, which is no damage;
        empty once the member has logged it.
    """

    reason: str = ""
    read_failure: str = ""

    def found(self, reason: str) -> EngineDamaged:
        """Record that a read found wrong contents, and return the error to raise."""
        self.reason = self.reason or reason
        return EngineDamaged(reason, "Ask another member.")


class View(Protocol):
    """
    A read-only view of a storage engine's content at one moment, which later writes do
    not affect.  Only one scan of a view may be in progress at a time.
    """

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        """Yield the key and value of each record with `low <= key < high`, in order."""

    def close(self) -> None:
        """
        Close the view, so that the engine can free the files that only this view uses.
        """


class Lookup(Protocol):
    """
    Reads single records of a storage engine as they were at one moment.  That is
    several times faster than a scan of a `View`, above all for a missing record.
    """

    def get(self, key: bytes) -> bytes | None:
        """The value at `key`, or None."""

    def close(self) -> None:
        """Let the engine discard the records that were replaced since that moment."""


class LongWrite(Protocol):
    """
    One atomic write to a storage engine that is collected in several steps.  Its
    changes take effect in the order in which they were added, and not before `commit`.
    """

    def add(self, changes: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Add the setting of keys, and the removal of those whose value is None."""

    def remove_range(self, low: bytes, high: bytes) -> None:
        """Add the removal of all records with `low <= key < high`."""

    def commit(self) -> None:
        """Write all changes atomically."""


class Engine(Protocol):
    """
    An ordered map from bytes to bytes, in which the store keeps its data.

    Writes are atomic, but durable only after a flush.  A crash loses the newest writes,
    and leaves the state after some whole batch.
    """

    @property
    def damage(self) -> Damage:
        """Whether a read has failed since the engine was opened, and why."""

    def get(self, key: bytes) -> bytes | None:
        """The value at `key`, or None."""

    def get_many(self, keys: Sequence[bytes]) -> Sequence[bytes | None]:
        """
        The value at each of `keys`, or None; faster than calling `get` for each key.
        """

    def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        """Atomically set the keys in `batch`, and remove those whose value is None."""

    def begin_write(self) -> LongWrite:
        """Start a write that is too large to be collected in one step."""

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        """
        Yield the key and value of each current record with `low <= key < high`, in
        order.  The iterator must not be used after a write.
        """

    def try_scan(self, low: bytes, high: bytes, max_skipped: int) -> Iterator[Pair]:
        """
        Like `scan`, for a caller that prefers no result to a long wait.

        @raise TooManyTombstones: over `max_skipped` deleted or replaced records lie
            before the next current one, and no compaction has removed them yet.
        """

    def begin_flush(self) -> None:
        """Start making all writes durable, and return immediately."""

    def flushed(self) -> bool:
        """Whether all writes before the last `begin_flush` are durable."""

    def flush(self) -> None:
        """Make all writes durable before returning."""

    def open_view(self) -> View:
        """
        Open a view of the engine's current content, which later writes do not affect.
        """

    def open_lookup(self) -> Lookup:
        """Like `open_view`, for reads of single records."""

    @property
    def size_bytes(self) -> int:
        """The approximate size of the engine's content, on disk and in memory."""

    @property
    def unflushed_bytes(self) -> int:
        """
        The approximate size of the writes that are only in memory, and will need disk
        space when the engine flushes.
        """

    @property
    def compaction_bytes(self) -> int:
        """
        The extra disk space that the engine needs temporarily to compact its files, and
        so to free the space of overwritten and deleted records.
        """

    @property
    def held_bytes(self) -> int:
        """The size of the replaced files that stay on disk for open views."""

    @property
    def backlog(self) -> int:
        """
        How far the disk is behind the writes, as a percentage of the most unflushed or
        uncompacted data that is tolerated.  Callers slow down at `SLOW_BACKLOG`, and
        stop writing at `FULL_BACKLOG`.
        """

    def reclaim(self) -> None:
        """
        Start freeing the disk space of overwritten and deleted records, and return
        immediately.
        """

    @property
    def is_reclaiming(self) -> bool:
        """Whether the work that `reclaim` has asked for is not finished yet."""

    @property
    def is_reclaim_deferred(self) -> bool:
        """
        Whether a reclaim waits for a view to be closed, because the disk has no space
        for new files beside the old ones that the view holds.
        """

    def close(self) -> None:
        """Close the engine, and release its files and threads."""


class ScratchFile(Protocol):
    """
    A temporary file that is never synced.  Its methods raise `DiskFull` for a lack of
    space, and `Unavailable` for any other failure of the disk.
    """

    def append(self, data: bytes) -> int:
        """Write `data` at the end of the file, and return the offset of its start."""

    def read(self, offset: int, length: int) -> bytes:
        """Read exactly `length` of the written bytes, at `offset`."""

    def close(self) -> None:
        """Remove the file, without waiting for the disk."""


class Engines(Protocol):
    """
    A directory of storage engines (embedded databases).  The store uses one of them,
    the current engine; others are created beside it, for example to receive a snapshot
    that then replaces the current engine.
    """

    @property
    def directory(self) -> str:
        """The path of the directory that holds the engines, for use in messages."""

    def open(self) -> Engine:
        """Open the current engine; create it if there is none."""

    def missing_file(self) -> str | None:
        """
        The path of a file of the current engine that has disappeared from the disk;
        None if no file is known to be missing.
        """

    def stage(self) -> Engine:
        """
        Create a new, empty storage engine beside the one in use, for example to receive
        a snapshot.  This stops the whole process for several syncs, so it must not be
        done for a client's request.
        """

    def open_scratch(self) -> ScratchFile:
        """
        Create an empty temporary file on the disk of the engines, without a sync.

        @raise DiskFull: the disk has no space for it.
        @raise Unavailable: the operating system has failed to create it.
        """

    def switch(self, staged: Engine) -> None:
        """
        Make `staged`, a flushed engine that `stage` created, the engine in use, in one
        durable step.  Close and remove the engine that was in use before.
        """

    def discard(self, staged: Engine) -> None:
        """Close and remove an engine that `stage` created."""

    @property
    def is_discarding(self) -> bool:
        """
        Whether an engine is still being closed and removed.  It keeps its write buffers
        until the disk has taken them.
        """


def never_over() -> bool:
    """The time limit of a scan that does not share a reactor: it never ends."""
    return False
