"""
Decides when the storage engine is asked to get rid of deleted data.

The engine drops deleted records only when it compacts its files, and it compacts them
only as new data arrives.  So a store that falls quiet keeps the space, and every scan
of a range steps over the tombstones of the keys that it once had.

Rules: a busy member leaves the space to the engine's own compactions; a compaction of
all files is due only after a fixed share of the store has become garbage, which bounds
its cost for each byte written; nothing here is replicated.
"""

from __future__ import annotations

from typing import Final

from attrs import define

from kvdb.core.store.engine.base import Engine
from kvdb.core.store.store import Store

GARBAGE: Final = 4
"""The storage engine is asked to compact its files once the data deleted since the last
such request exceeds the fraction 1 / `GARBAGE` of the store's size, if the member is
quiet or short of free space."""

MIN_GARBAGE_BYTES: Final = 2 << 20
"""The least deleted data for which a quiet member compacts its storage engine."""

GARBAGE_CHECK_SECONDS: Final = 3.0
"""The interval at which a member checks how much deleted data its store holds."""

QUIET_BYTES: Final = 2 << 20
"""A member is quiet if it writes less to its store in `GARBAGE_CHECK_SECONDS`, and
produces less garbage."""

TOMBSTONE_BYTES: Final = 1 << 10
"""The bytes of garbage that a deleted key counts as.  Its tombstone is far smaller, but
slows down every scan of its range."""

FLUSHED_TOMBSTONES: Final = 8192
"""The number of deleted keys after which even a busy member flushes its store.  The
engine compacts a file with so many tombstones in a row, but not its write buffer."""

FLUSHED_SWEPT_RECORDS: Final = 1 << 16
"""The number of swept past records after which even a busy member flushes its store.  A
read at a past revision may step over all their tombstones in one call of the engine.
It is far above `FLUSHED_TOMBSTONES`, because each overwrite of a key leaves one."""

INHERITED_GARBAGE_BYTES: Final = 256 << 20
"""How much of the history that was discarded before a start is assumed to be still in
the engine's files.  The true amount is unknown, and a large store should not be
rewritten after every start."""


@define(slots=True, eq=False)
class Garbage:
    """
    Estimates the deleted data in the storage engine of a store.

    @ivar is_flush_due: whether the engine's write buffer has many tombstones.
    @ivar is_reclaim_due: whether the engine should compact all of its files.
    """

    _store: Store
    is_flush_due: bool = False
    is_reclaim_due: bool = False
    _engine: Engine | None = None
    _next_check: float = 0.0
    _unflushed_bytes: int = 0  # at the last check
    _checked_bytes: int = 0  # `_total_bytes` at the last check
    _flushed_keys: int = 0  # `Store.deleted_keys` at the last flush
    _flushed_records: int = 0  # `Store.swept_records` at the last flush
    _reclaimed_bytes: int = 0  # `_total_bytes` at the last reclaim

    def check(self, now: float) -> None:
        """Update `is_flush_due` and `is_reclaim_due`.  Called at every tick."""
        store = self._store
        if store.is_reclaim_requested and store.is_swept:
            self.is_reclaim_due = True
        if now < self._next_check:
            return
        self._next_check = now + GARBAGE_CHECK_SECONDS
        before, self._unflushed_bytes = self._unflushed_bytes, store.unflushed_bytes
        checked, self._checked_bytes = self._checked_bytes, self._total_bytes()
        if store.engine is not self._engine:
            # A snapshot brings no garbage, and restarts the store's count of deletions.
            inherited = INHERITED_GARBAGE_BYTES if self._engine is None else 0
            self._reclaimed_bytes = max(0, store.discarded_bytes() - inherited)
            self._engine, self._flushed_keys, self._flushed_records = store.engine, 0, 0
            return  # it takes two checks to know whether the member is quiet
        # A long deletion is flushed at every check, so only its garbage shows it.
        work = max(abs(self._unflushed_bytes - before), self._checked_bytes - checked)
        is_quiet = work < QUIET_BYTES
        if (
            store.deleted_keys - self._flushed_keys >= FLUSHED_TOMBSTONES
            or store.swept_records - self._flushed_records >= FLUSHED_SWEPT_RECORDS
        ):
            self.is_flush_due = True
        if is_quiet and store.is_swept:
            least = max(store.size_bytes // GARBAGE, MIN_GARBAGE_BYTES)
            if self._checked_bytes - self._reclaimed_bytes > least:
                self.is_reclaim_due = True

    def note_flush(self) -> None:
        """Record that a flush of the store begins."""
        self._flushed_keys, self.is_flush_due = self._store.deleted_keys, False
        self._flushed_records = self._store.swept_records

    def note_reclaim(self) -> None:
        """Record that the engine is asked to compact all of its files."""
        store = self._store
        if store.is_swept:  # or some of the garbage is yet to be deleted
            self._reclaimed_bytes = self._total_bytes()
            store.is_reclaim_requested = False
        self.is_reclaim_due = False

    def _total_bytes(self) -> int:
        """All garbage that the store has produced, reclaimed or not."""
        store = self._store
        return store.discarded_bytes() + store.deleted_keys * TOMBSTONE_BYTES
