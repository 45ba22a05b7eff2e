"""
Applies the committed entries of a log to a read-only store, in memory.

The engine flushes applied entries with a delay, because the log has them.  So after a
crash, and often after a clean stop, the store on the disk is older than the state that
the member had applied: its members, revision and keys are outdated.

Rules: neither log nor store is changed; entries that are not known to be committed are
not applied.  Memory use is bounded by the write buffers of the engine, since only
entries that it had not flushed are applied.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from attrs import define, field
from sortedcontainers import SortedDict

from kvdb.core.node.storage.log_and_store import LogAndStore, continues
from kvdb.core.raft.confchange import Changer, decode_conf_change, restore
from kvdb.core.raft.messages import ConfChangeV2, ConfState, Entry, EntryType
from kvdb.core.raft.tracker import Tracker
from kvdb.core.store.codecs.command_codec import decode_command, split_commands
from kvdb.core.store.commands import Command
from kvdb.core.store.engine.base import Damage, Engine, LongWrite, Lookup, Pair, View
from kvdb.core.store.engine.memory import MemoryWrite
from kvdb.core.store.store import Store
from kvdb.core.wal.log import WriteAheadLog

READ_BYTES: Final = 1 << 20
"""The bytes of log entries that are read and applied at a time."""


@define(slots=True, eq=False)
class Overlay:
    """
    A storage engine that keeps its writes in memory, on top of a read-only engine.
    """

    _below: Engine
    _changes: SortedDict[bytes, bytes | None] = field(factory=SortedDict)

    def get(self, key: bytes) -> bytes | None:
        if key in self._changes:
            return self._changes[key]
        return self._below.get(key)

    def get_many(self, keys: Sequence[bytes]) -> Sequence[bytes | None]:
        return [self.get(key) for key in keys]

    def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        self._changes.update(batch)

    def begin_write(self) -> LongWrite:
        return MemoryWrite(self)

    def commit(self) -> None:
        """Move the changes into the engine below, which must be writable for this."""
        self._below.write(dict(self._changes))
        self._changes.clear()

    def try_scan(self, low: bytes, high: bytes, max_skipped: int) -> Iterator[Pair]:
        """Scan without a bound, because no member waits for an overlay."""
        return self.scan(low, high)

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        changed = list(self._changes.irange(low, high, (True, False)))
        place = 0
        for key, value in self._below.scan(low, high):
            while place < len(changed) and changed[place] <= key:
                yield from self._pair(changed[place])
                place += 1
            if key not in self._changes:
                yield key, value
        for key in changed[place:]:
            yield from self._pair(key)

    def _pair(self, key: bytes) -> Iterator[Pair]:
        value = self._changes[key]
        if value is not None:
            yield key, value

    def begin_flush(self) -> None:
        """Do nothing, because an overlay never writes to the disk."""

    def flushed(self) -> bool:
        """Return False, because an overlay's changes never reach the disk."""
        return False

    def flush(self) -> None:
        """Do nothing, because an overlay never writes to the disk."""

    def open_view(self) -> View:
        """
        Return the overlay itself as the view: only its caller's own writes change it.
        """
        return self

    def open_lookup(self) -> Lookup:
        """Return the overlay itself, like `open_view`."""
        return self

    @property
    def size_bytes(self) -> int:
        """The size on disk of the read-only engine under the overlay."""
        return self._below.size_bytes

    @property
    def unflushed_bytes(self) -> int:
        """Always 0, because an overlay's changes are never flushed."""
        return 0

    @property
    def damage(self) -> Damage:
        return self._below.damage

    compaction_bytes = held_bytes = 0
    is_reclaiming = is_reclaim_deferred = False
    backlog = 0

    def reclaim(self) -> None:
        """Do nothing, because an overlay has no disk space to reclaim."""

    def close(self) -> None:
        """Do nothing: the caller closes the read-only engine under the overlay."""


def committed_index(log: WriteAheadLog, store: Store) -> int:
    """
    Return the index of the last entry that is known to be committed, and that the log
    or the store holds.
    """
    if not continues(log, store):
        return store.applied_index
    hard_state, _ = LogAndStore(log, store).initial_state()
    return min(hard_state.commit, log.last_index())


def commands_of(entry: Entry) -> list[Command]:
    """
    Decode the commands of `entry`, including those whose permits are void.  A
    membership change has none.
    """
    if entry.type is not EntryType.NORMAL:
        return []
    return [decode_command(data)[1] for data in split_commands(entry.data)]


def apply_until(log: WriteAheadLog, store: Store, until: int) -> None:
    """Apply the entries of `log` to `store`, up to and including the index `until`."""
    while store.applied_index < until:
        first = store.applied_index + 1
        for entry in log.entries(first, until + 1, READ_BYTES):
            apply_entry(store, entry)


def apply_entry(store: Store, entry: Entry) -> None:
    """Apply one committed entry, which may change the membership, to `store`."""
    if entry.type is EntryType.NORMAL:
        store.apply([entry])
        return

    def switch(change: ConfChangeV2) -> ConfState:
        tracker = Tracker(0, 0)
        tracker.install(*restore(tracker, entry.index, store.conf_state))
        configuration, _ = Changer(tracker, entry.index).change(change)
        return configuration.conf_state()

    change = decode_conf_change(entry)
    store.apply_conf_change(entry.index, entry.term, change, switch)
