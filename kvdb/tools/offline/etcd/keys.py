"""
Copies the keys of an etcd database, with their history, into a storage engine.

etcd stores every change under its revision.  The changes are replayed in that order, so
the engine itself remembers each key's latest record, and memory does not grow with the
number of keys::

    revision <  compacted    sets or deletes the key
    revision == compacted    also becomes an event, which replaces no record
    revision >  compacted    also moves the replaced record to the history

The result is therefore the same whether or not etcd had finished its last compaction.
etcd does not record when a change was made, so the events have the time 0.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from attrs import define, field
from google.protobuf.message import DecodeError

from kvdb.api.etcd.messages import KeyValue
from kvdb.core.bolt.records import REVISION
from kvdb.core.store.codecs.command_codec import CommandType
from kvdb.core.store.codecs.record_codec import (
    EVENT,
    JOINS,
    RECORD,
    Event,
    decode_events,
    encode_event,
)
from kvdb.core.store.engine.base import Engine, Pair
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.history import History, history_key
from kvdb.core.store.layout import RECORD_PREFIX
from kvdb.tools.offline.directory import keep_pace

REPLAYED_CHANGES: Final = 2000
"""The most changes from an etcd database that are read ahead and replayed together."""

REPLAYED_BYTES: Final = 2 << 20
"""
The bytes of changes from an etcd database after which they are replayed, and the bytes
of replaced records after which they are written to the engine.
"""

READ_AHEAD_BYTES: Final = 16 << 20
"""The most bytes of replaced records that a restore fetches in one engine call."""

EVENT_RECORD_BYTES: Final = 2 << 10
"""
The size up to which the events of consecutive revisions from etcd share one engine
record, as the events of one log entry do.
"""

_PUT: Final = int(CommandType.PUT)
_DELETE: Final = int(CommandType.DELETE)
_U64_MASK: Final = 2**64 - 1

_Change = tuple[int, bytes, bytes | None]
"""A revision, the engine key of a changed key, and its record; None for a deletion."""


def write_bounded(batch: WriteBatch) -> None:
    """Write `batch`, and wait for the disk if the engine holds much in memory."""
    batch.write()
    keep_pace(batch.engine)


@define(slots=True, eq=False)
class KeyReplay:
    """
    Replays the changes in etcd's bucket `key`.  It does not attach keys to leases.

    @ivar history: the history that is built; its compacted revision must be set.
    @ivar is_strict: whether each change must follow from the one before, which reveals
        damage in a file that has no checksum.
    @ivar revision: the revision of the latest change so far.
    @ivar largest: the most events that one revision has had, and that revision.
    """

    _batch: WriteBatch
    history: History
    is_strict: bool
    revision: int = 1
    largest: tuple[int, int] = (0, 0)
    _event_count: int = 0  # of `revision`
    _events: bytearray = field(factory=bytearray)  # of `revision`
    _has_deletions: bool = False  # in `revision`
    _unwritten_bytes: int = 0
    _longest_record: int = 1

    @classmethod
    def into(cls, engine: Engine, compacted: int, is_strict: bool) -> KeyReplay:
        """Prepare a replay into `engine` that keeps the history from `compacted` on."""
        history = History(compacted, max(compacted - 1, 0))
        return cls(WriteBatch(engine), history, is_strict)

    def run(self, pairs: Iterable[Pair]) -> None:
        """
        Replay all records of the bucket, which are in order, and write the result.

        @raise ValueError: a record is damaged.
        """
        for changes in self._decoded(pairs):
            self._replay(changes)
            self._write()
        self._end_revision(None)
        self._write()

    def _decoded(self, pairs: Iterable[Pair]) -> Iterator[list[_Change]]:
        """Decode the records of the bucket, and yield them in bounded groups."""
        changes: list[_Change] = []
        size = 0
        for name, data in pairs:
            changes.append(_decode_change(name, data))
            length = len(data)
            size += length
            self._longest_record = max(self._longest_record, length)
            if size >= REPLAYED_BYTES or len(changes) >= REPLAYED_CHANGES:
                yield changes
                changes, size = [], 0
        yield changes

    def _replay(self, changes: Sequence[_Change]) -> None:
        batch, compacted = self._batch, self.history.compacted
        # Short changes, such as deletions, may replace long records.
        step = max(1, READ_AHEAD_BYTES // self._longest_record)
        for start in range(0, len(changes), step):
            some = changes[start : start + step]
            batch.read_ahead(list({one[1] for one in some if one[0] > compacted}))
            for revision, name, record in some:
                if revision != self.revision:
                    self._end_revision(revision)
                if name == RECORD_PREFIX:
                    continue  # `etcdutl snapshot restore --bump-revision` wrote it
                if revision > compacted:
                    self._note_change(name[1:], batch.read(name), record)
                elif revision == compacted:
                    self._note_oldest(name[1:], batch.read(name), record is None)
                batch.changes[name] = record
            if self._unwritten_bytes >= REPLAYED_BYTES:
                self._write()

    def _write(self) -> None:
        write_bounded(self._batch)
        self._unwritten_bytes = 0

    def _note_change(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Add a change of `key` from the record `old` to `new` to the history."""
        batch, revision = self._batch, self.revision
        if self.is_strict and not _follows(old, new, revision):
            raise ValueError(
                f"revision {revision} contradicts the key's earlier changes"
            )
        previous = 0 if old is None else RECORD.unpack_from(old)[1]
        if self._has_changed(key, old):
            previous = self._retract(key)
        elif old is not None:
            self.history.keep_record(batch, key, previous, old)
            self._unwritten_bytes += len(old)
        if new is None:
            if not previous:
                return  # the key exists neither before nor after this revision
            self.history.keep_record(batch, key, revision, b"")
            self._has_deletions = True
        self._note_event(key, new is None, previous)

    def _note_oldest(self, key: bytes, old: bytes | None, is_deletion: bool) -> None:
        """Add a change at the compacted revision, which replaces no record."""
        if self._has_changed(key, old):
            self._retract(key)
        if is_deletion:
            self.history.keep_record(self._batch, key, self.revision, b"")
            self._has_deletions = True
        self._note_event(key, is_deletion, 0)

    def _has_changed(self, key: bytes, record: bytes | None) -> bool:
        """Whether `key`, which now has `record`, has changed in this revision."""
        if record is not None:
            return bool(RECORD.unpack_from(record)[1] == self.revision)
        return (
            self._has_deletions
            and self._batch.read(history_key(key, self.revision)) is not None
        )

    def _note_event(self, key: bytes, is_deletion: bool, previous: int) -> None:
        operation = _DELETE if is_deletion else _PUT
        if self._events:
            operation |= JOINS
        self._events += EVENT.pack(len(key), operation, previous, 0) + key
        self._event_count += 1

    def _retract(self, key: bytes) -> int:
        """
        Remove the event of `key` from the current revision, and return the key's
        mod_revision before that event.

        A transaction of etcd can change a key twice, for example by deleting an open
        range and then setting a key in it.  The store has one record for a key and a
        revision, so only the last change is kept.
        """
        self._batch.changes[history_key(key, self.revision)] = None
        events = decode_events(bytes(self._events))
        self._events.clear()
        self._event_count -= 1
        previous = 0
        for one in events:
            if one.key == key:
                previous = one.previous
            else:
                joins = bool(self._events)
                kept = Event(one.operation, one.previous, 0, one.key, joins)
                self._events += encode_event(kept)
        return previous

    def _end_revision(self, following: int | None) -> None:
        """
        Hand the events of the current revision to the history.

        @param following: the revision of the next change; None if there is none.
        """
        history, revision = self.history, self.revision
        if following is not None and self.is_strict:
            expected = max(revision, history.compacted) + 1
            if following > expected:
                raise ValueError(f"revision {expected} is missing")
        # The revisions in one engine record must be consecutive.
        if not self._events:
            history.end_entry(self._batch, revision - 1)
        else:
            size = history.add_events(bytes(self._events))
            self._events.clear()
            if following != revision + 1 or size >= EVENT_RECORD_BYTES:
                history.end_entry(self._batch, revision)
        self.largest = max(self.largest, (self._event_count, revision))
        self._has_deletions, self._event_count = False, 0
        if following is not None:
            self.revision = following


def _decode_change(name: bytes, data: bytes) -> _Change:
    """
    Decode one record of etcd's bucket `key`.

    @raise ValueError: the record is damaged.
    """
    mark = name[REVISION.size :]
    if len(name) < REVISION.size or name[8:9] != b"_" or mark not in (b"", b"t"):
        raise ValueError(f"{name[:20].hex()} is not a revision")
    revision = REVISION.unpack_from(name)[0]
    try:
        entry = KeyValue.FromString(data)
    except DecodeError:
        raise ValueError(f"the record of revision {revision} is damaged") from None
    key = entry.key
    if not data or (mark and key):
        return revision, RECORD_PREFIX + key, None
    create, version = entry.create_revision, entry.version
    if not (key and version > 0 and 0 < create <= entry.mod_revision == revision):
        raise ValueError(f"the record of revision {revision} is damaged")
    head = RECORD.pack(create, revision, version, entry.lease & _U64_MASK)
    return revision, RECORD_PREFIX + key, head + entry.value


def _follows(old: bytes | None, new: bytes | None, revision: int) -> bool:
    """Whether a change at `revision` can turn the record `old` into `new`."""
    if new is None:
        return old is not None
    create, _, version, _ = RECORD.unpack_from(new)
    if old is None:
        return bool(create == revision and version == 1)
    old_create, _, old_version, _ = RECORD.unpack_from(old)
    return bool(create == old_create and version == old_version + 1)
