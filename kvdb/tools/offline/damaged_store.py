"""
A store with bad blocks: which records are lost, and which entries can still be applied.

The result of an entry may depend on any record that it reads: a comparison on a key,
or a retry on the outcome under its idempotency key.  Applied without that record, it
could write what the member never had.  So the log is used only up to the first entry
that needs a lost record.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from attrs import define, field

from kvdb.common.key_range import KeyRange, range_at, with_prefix
from kvdb.core.raft.messages import Entry, EntryType
from kvdb.core.store.codecs.record_codec import decode_record
from kvdb.core.store.commands import (
    Compact,
    Delete,
    Put,
    RecordVersion,
    RegisterInstance,
)
from kvdb.core.store.engine.base import EngineError, Pair
from kvdb.core.store.engine.rescue_reader import RescueReader
from kvdb.core.store.layout import (
    CHECKSUM_KEY,
    FORMER_MEMBER_PREFIX,
    LEASE_PREFIX,
    MEMBER_PREFIX,
    ROLE_PREFIX,
    SINGLE_PREFIX,
    STATE_KEY,
    USER_PREFIX,
)
from kvdb.core.store.pair_kinds import HISTORY_RANGES, KINDS, RECORDS, PairKind
from kvdb.core.store.store_state import BOOTSTRAP_INDEX, STORE_FORMAT, encode_state
from kvdb.core.wal.log import WriteAheadLog
from kvdb.tools.offline.committed import READ_BYTES, Overlay, apply_entry, commands_of
from kvdb.tools.offline.directory import open_store

_SINGLE_KEYS: Final = sorted(
    one.prefix for one in KINDS if one.prefix[:1] == SINGLE_PREFIX
)
"""The engine keys of the kinds of which a store has only one record."""

_HISTORY: Final = frozenset(low for low, _ in HISTORY_RANGES)

_TABLES: Final = frozenset(
    {LEASE_PREFIX, MEMBER_PREFIX, ROLE_PREFIX, FORMER_MEMBER_PREFIX, USER_PREFIX}
)
"""The prefixes of the records that a store reads only once, when it is opened."""


@define(slots=True, eq=False)
class DamagedOverlay(Overlay):
    """
    An `Overlay` on a store that may have bad blocks.  Lost records read as missing.

    @ivar lost: the ranges of engine keys in bad blocks.
    @ivar unknown: the engine keys that `get` could not read.  RocksDB often finds a key
        of a lost range in a newer file, or knows from a filter that it does not exist.
    @ivar needed: the prefixes of the lost records that reads have asked for.
    """

    lost: Sequence[KeyRange] = ()
    unknown: set[bytes] = field(factory=set)
    needed: set[bytes] = field(factory=set)

    @classmethod
    def over(cls, reader: RescueReader) -> DamagedOverlay:
        """Create an overlay on `reader` in which a `Store` can be opened."""
        made = cls(reader, lost=reader.lost)
        made.write({key: made.get(key) for key in _SINGLE_KEYS if made._is_lost(key)})
        if STATE_KEY in made.unknown:
            records = (decode_record(value) for _, value in RECORDS.scan(made))
            revision = max((one.mod_revision for one in records), default=1)
            position = (BOOTSTRAP_INDEX, 1, 0, revision, revision, revision)
            made.write({STATE_KEY: encode_state(STORE_FORMAT, *position, 0, 0, 0)})
        return made

    def _is_lost(self, key: bytes) -> bool:
        found = range_at(self.lost, key)
        return found is not None and key in found

    def get(self, key: bytes) -> bytes | None:
        if key in self.unknown:
            self.needed.add(key[:1])
            return self._changes.get(key)
        try:
            return Overlay.get(self, key)
        except EngineError:
            if not self._is_lost(key):  # a file's filter is bad, which no scan needs
                return next((value for _, value in self.scan(key, key + b"\0")), None)
        self.unknown.add(key)
        return self.get(key)

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        pairs = Overlay.scan(self, low, high)
        if not self._lost_within(KeyRange(low, high)):
            return pairs
        self.needed.add(low[:1])
        return (
            pair
            for pair in pairs
            if pair[0] in _SINGLE_KEYS or not self._is_lost(pair[0])
        )

    def _lost_within(self, keys: KeyRange) -> list[KeyRange]:
        assert keys.high is not None, "a range of engine keys without an end"
        parts = (
            (max(one.low, keys.low), min(one.high or keys.high, keys.high))
            for one in self.lost
        )
        return [KeyRange(low, high) for low, high in parts if low < high]

    def lost_kinds(self) -> list[PairKind[Any]]:
        """Return the kinds of which records may be lost."""
        return [
            kind
            for kind in KINDS
            if kind.prefix in self.unknown
            or (
                kind.prefix not in _SINGLE_KEYS
                and self._lost_within(with_prefix(kind.prefix))
            )
        ]

    def lost_keys(self) -> list[KeyRange]:
        """Return the ranges of clients' keys that are lost."""
        return [
            KeyRange(one.low[1:], (one.high or b"")[1:] or None)
            for one in self._lost_within(with_prefix(RECORDS.prefix))
        ]


def last_applicable(reader: RescueReader, log: WriteAheadLog, last: int) -> int:
    """
    Return the index, at most `last`, up to which the entries of `log` have the same
    results in the store of `reader` as they had before blocks of it were lost.
    """
    trial = DamagedOverlay.over(reader)
    store = open_store(trial, reader.path)
    prefixes = {kind.prefix for kind in trial.lost_kinds()}
    # No outcome depends on the checksum of entries.
    if not (prefixes - {CHECKSUM_KEY}).isdisjoint(_SINGLE_KEYS):
        return store.applied_index
    while store.applied_index < last:
        for entry in log.entries(store.applied_index + 1, last + 1, READ_BYTES):
            if prefixes & _TABLES and not _needs_no_table(entry):
                return entry.index - 1
            trial.needed.clear()
            try:
                apply_entry(store, entry)
            except AssertionError:
                if not trial.needed:
                    raise
                return entry.index - 1  # the store has missed a lost record
            needed = trial.needed - _HISTORY
            if needed == {RECORDS.prefix} and _only_overwrites(entry):
                # Only the lost key's version is wrong now.  A new store has no cache,
                # so the next read of that key is noticed too.
                store = open_store(trial, reader.path)
            elif needed:
                return entry.index - 1
    return last


def _only_overwrites(entry: Entry) -> bool:
    """Whether all commands of `entry` are puts without a condition."""
    return all(
        isinstance(one, Put) and not one.condition.kind for one in commands_of(entry)
    )


def _needs_no_table(entry: Entry) -> bool:
    """Whether the keys that `entry` writes depend on no lease, member, user or role."""
    return entry.type is EntryType.NORMAL and all(
        isinstance(one, Compact | Delete | RecordVersion | RegisterInstance)
        or (isinstance(one, Put) and not one.lease and not one.ttl)
        for one in commands_of(entry)
    )
