"""
The history of keys: replaced records, and the events that replaced them.

=====  =======================================  ==================================
``v``  key, then mod_revision counted down      a replaced record, or nothing for a
                                                deletion
``h``  revision of the last of them             the events of an entry: what changed
                                                which key
``h``  revision, number of the part, count of   a part of the events of a large
       the parts                                revision
``b``  revision                                 bytes of history written up to it;
                                                one such mark for each `MARK_BYTES`,
                                                and one before a larger entry
=====  =======================================  ==================================

Compaction only advances `compacted`; the space is reclaimed ("swept") later, in slices.
The events of the compacted revision stay, as in etcd, but the records that they have
replaced belong to the revision before, and go.

Rules: the state and the changes of revision `compacted` can be read, but nothing older,
even if it has not been swept yet; the size of the history is known without reading it;
`History.written` exceeds a mark by at least the bytes of the later events, and of the
records and keys that they replaced, because a snapshot for etcd reserves space by it.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from attrs import define, field, frozen

from kvdb.core.store.codecs.command_codec import CommandType
from kvdb.core.store.codecs.record_codec import (
    EVENT,
    JOINS,
    Event,
    decode_events,
    decode_record,
    encode_event,
)
from kvdb.core.store.commands import Record
from kvdb.core.store.engine.base import Pair, never_over
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.errors import CompactedRevision
from kvdb.core.store.layout import (
    EVENTS_END,
    EVENTS_PREFIX,
    MARK_PREFIX,
    REPLACED_PREFIX,
)

_U64: Final = struct.Struct(">Q")
_PART: Final = struct.Struct(">QII")
_OPERATION_AT: Final = 4  # the position of the operation in an encoded event
_MAX_REVISION: Final = 2**64 - 1
_PUT: Final = int(CommandType.PUT)
_JOINING_PUT: Final = _PUT | JOINS

MARK_BYTES: Final = 1 << 20
"""
The interval, in bytes of history, at which the store records the current revision
together with the total size of the history written so far.  Compaction by size chooses
among those revisions.  The value must be equal on all members, so changing it requires
a new store format.
"""

MAX_WHOLE_EVENTS: Final = 2000
"""
The most events of one revision that are stored in one record.  No revision has more
before store format 5, so earlier releases never meet a revision in parts.
"""

PART_EVENTS: Final = 500
"""
The number of events in each record of a revision that has more than `MAX_WHOLE_EVENTS`.
Both values must be equal on all members, so changing one requires a new store format.
"""

EventPart: TypeAlias = tuple[int, Sequence[Event], int, int]
"""
A revision, some of its events, the number of that part from 0, and the count of the
revision's parts.  All but large revisions have one part.
"""


@frozen(slots=True)
class KeyChange:
    """
    A put or delete of one key, with its revision and time.

    @ivar record: the new record; None if the key was deleted.
    @ivar time_ms: when the change was proposed, by the proposer's clock, in
        milliseconds since 1970; None if compaction has discarded that time.
    @ivar expired: whether the key was deleted because its lease had expired.
    """

    revision: int
    record: Record | None
    time_ms: int | None
    expired: bool = False


def _prefix(key: bytes) -> bytes:
    # Escaped and terminated, so that keys keep their order and none is a prefix of
    # another.
    return REPLACED_PREFIX + key.replace(b"\0", b"\0\xff") + b"\0\x01"


def history_key(key: bytes, revision: int) -> bytes:
    """
    The key under which the storage engine keeps a past record of `key`: the one that
    was written at `revision`.
    """
    return _prefix(key) + _U64.pack(_MAX_REVISION - revision)


def deletion_records(
    key: bytes, revision: int, previous: int, old: bytes
) -> tuple[Pair, Pair]:
    """
    The engine records that the history gets when `key` is deleted at `revision`: the
    mark of the deletion, and the record `old` that was written at `previous`.
    """
    prefix = _prefix(key)
    return (
        (prefix + _U64.pack(_MAX_REVISION - revision), b""),
        (prefix + _U64.pack(_MAX_REVISION - previous), old),
    )


def unescape_key(prefix: bytes) -> bytes:
    """
    Extract the client's key from the storage key of one of its past records
    (`history_key`), given without the revision at its end.
    """
    return prefix[1:-2].replace(b"\0\xff", b"\0")


def decode_history_key(name: bytes) -> tuple[bytes, int]:
    """
    Decode the client's key and the revision from the storage key of a past record
    (`history_key`), given without its leading byte `v`.

    @raise ValueError: `name` does not have that form.
    """
    prefix, revision = name[:-8], name[-8:]
    if not prefix.endswith(b"\0\x01"):
        raise ValueError("the name of a replaced record has no end")
    return unescape_key(REPLACED_PREFIX + prefix), _MAX_REVISION - _U64.unpack(
        revision
    )[0]


def part_key(revision: int, number: int, count: int) -> bytes:
    """The storage key of the events in one of the `count` parts of a large revision."""
    return EVENTS_PREFIX + _PART.pack(revision, number, count)


def decode_events_name(name: bytes) -> tuple[int, int, int]:
    """
    Decode the storage key of a record of events, given without its leading byte `h`,
    into its last revision, the number of the part, and the count of the parts.
    """
    if len(name) == _PART.size:
        return _PART.unpack(name)
    return _U64.unpack(name)[0], 0, 1


def decode_entry(name: bytes, data: bytes) -> list[tuple[int, list[Event]]]:
    """
    Decode the engine record `name`, which holds the events of one log entry, into the
    entry's revisions with their events.  A part of a large revision gives that revision
    with the part's events.

    @raise ValueError: the record is damaged.
    """
    last, _, count = decode_events_name(name[1:])
    if count > 1:
        return [(last, decode_events(data))]
    groups: list[list[Event]] = []
    for event in decode_events(data):
        if not event.joins:
            groups.append([event])
        elif groups:
            groups[-1].append(event)
        else:
            raise ValueError("the first event of an entry continues a revision")
    first = last - len(groups) + 1
    return [(first + i, events) for i, events in enumerate(groups)]


@define(slots=True, eq=False)
class History:
    """
    The past of a store's keys: the records that were overwritten or deleted, and an
    event for each put and delete.  Compaction first only makes old history unreadable;
    its space is reclaimed later.

    @ivar compacted: the compacted revision; history before that revision is discarded.
    @ivar swept: the revision up to which the space of discarded history was reclaimed.
    @ivar written: bytes of history ever written.
    @ivar joined: the number of changes that shared a revision with an earlier change,
        as in a transaction, since `Store.take_joined` last reset the counter.
    @ivar deleted: bytes of the records that were deleted since the store was opened.
    @ivar deleted_keys: the number of those records.
    @ivar deleted_key_bytes: the bytes of their keys.
    @ivar swept_records: the past records of keys that were swept since the store was
        opened.
    @ivar has_unswept_parts: whether some parts of the revision `swept` are yet to be
        removed.  That revision counts as swept from its first removed part on, so that
        nobody reads the rest.
    @ivar _next_part: the revision whose replaced records are being swept although its
        events stay, and its first part that is not done.  It is not stored: repeating
        that work after a restart does no harm.
    @ivar fully_swept: the last compacted revision for which that work was finished.
    """

    compacted: int = 0
    swept: int = 0
    written: int = 0
    joined: int = 0
    deleted: int = 0
    deleted_keys: int = field(default=0, kw_only=True)
    deleted_key_bytes: int = field(default=0, init=False)
    swept_records: int = field(default=0, init=False)
    _events: list[bytes] = field(factory=list)
    _records_bytes: int = 0
    has_unswept_parts: bool = field(default=False, kw_only=True)
    _next_part: tuple[int, int] = field(default=(0, 0), kw_only=True)
    fully_swept: int = field(default=0, init=False)

    @classmethod
    def load(
        cls, batch: WriteBatch, compacted: int, swept: int, written: int
    ) -> History:
        """Create the history of a store that has recorded these counters."""
        name = EVENTS_PREFIX + _U64.pack(swept)
        has_parts = any(batch.engine.scan(name + b"\0", name + b"\xff"))
        next_part = min(swept + 1, compacted), 0  # an earlier run may have begun it
        return cls(
            compacted, swept, written, has_unswept_parts=has_parts, next_part=next_part
        )

    # Recording changes while an entry is applied.

    def note_put(
        self,
        batch: WriteBatch,
        key: bytes,
        previous: int,
        old: bytes | None,
        time_ms: int,
        joins: bool = False,
    ) -> None:
        """
        Record in the history that `key` was set.

        @param previous: the key's previous mod_revision; 0 if the key was missing.
        @param old: the encoded record that was replaced; None if the key was missing.
        @param joins: whether this change has the same revision as the change before it.
        """
        length = len(key)
        if old is not None:
            batch.changes[_prefix(key) + _U64.pack(_MAX_REVISION - previous)] = old
            self._records_bytes += length + len(old)
        operation = _PUT
        if joins:
            operation = _JOINING_PUT
            self.joined += 1
        self._events.append(EVENT.pack(length, operation, previous, time_ms) + key)

    def note_delete(
        self,
        batch: WriteBatch,
        key: bytes,
        revision: int,
        previous: int,
        old: bytes,
        time_ms: int,
        joins: bool = False,
        expired: bool = False,
    ) -> None:
        """
        Record in the history that `key` was deleted at `revision`.

        @param previous: the mod_revision of the deleted record.
        @param old: the encoded record that was deleted.
        @param joins: whether this change has the same revision as the change before it.
        @param expired: whether the key's lease has expired.
        """
        batch.changes.update(deletion_records(key, revision, previous, old))
        self._records_bytes += 2 * len(key) + len(old)
        self.joined += joins
        self.deleted += len(key) + len(old)
        self.deleted_keys += 1
        self.deleted_key_bytes += len(key)
        event = Event(CommandType.DELETE, previous, time_ms, key, joins, expired)
        self._events.append(encode_event(event))

    def note_deletes(
        self, events: list[bytes], key_bytes: int, record_bytes: int, joins: bool
    ) -> None:
        """
        Like `note_delete` for many keys, whose `deletion_records` the caller writes.

        @param events: the encoded events, all with the flag `JOINS`.
        @param key_bytes: the bytes of all the keys.
        @param record_bytes: the bytes of all their encoded records.
        @param joins: whether the first change has the revision of the change before it.
        """
        first = len(self._events)
        self._events += events
        if not joins:
            event = bytearray(events[0])
            event[_OPERATION_AT] &= ~JOINS
            self._events[first] = bytes(event)
        self._records_bytes += 2 * key_bytes + record_bytes
        self.joined += len(events) - 1 + joins
        self.deleted += key_bytes + record_bytes
        self.deleted_keys += len(events)
        self.deleted_key_bytes += key_bytes

    def keep_record(
        self, batch: WriteBatch, key: bytes, revision: int, record: bytes
    ) -> None:
        """
        Add the past `record` that `key` got at `revision` to a history that is copied
        from etcd.  The record is empty for a deletion.
        """
        batch.changes[history_key(key, revision)] = record
        self._records_bytes += len(key) + len(record)

    def add_events(self, events: bytes) -> int:
        """
        Add the encoded `events` of one revision to a history that is copied from etcd,
        and return the bytes of all events that wait for `end_entry`.
        """
        self._events[:] = [b"".join((*self._events, events))]
        return len(self._events[0])

    def end_entry(
        self, batch: WriteBatch, revision: int, start: int | None = None
    ) -> None:
        """
        Add the put and delete events of the log entry being applied to the write batch,
        as one record.  The record is stored under `revision`, the revision of the
        entry's last change.  A large revision gets records of its own.

        @param start: the revision before the entry, if a large entry gets a mark there.
        """
        if self._events:
            before = self.written
            self.written += self._records_bytes
            if len(self._events) <= MAX_WHOLE_EVENTS:
                # For speed, all events of an entry share one engine record.
                self._store_events(
                    batch, EVENTS_PREFIX + _U64.pack(revision), self._events
                )
            else:
                self._store_in_parts(batch, revision)
            if before // MARK_BYTES != self.written // MARK_BYTES:
                mark = _U64.pack(self.written)
                batch.changes[MARK_PREFIX + _U64.pack(revision)] = mark
                if start is not None and self.written - before > MARK_BYTES:
                    # Sizes are counted from a mark, and would leave this entry out.
                    batch.changes[MARK_PREFIX + _U64.pack(start)] = _U64.pack(before)
            self._events.clear()
            self._records_bytes = 0

    def _store_events(
        self, batch: WriteBatch, name: bytes, events: list[bytes]
    ) -> None:
        data = batch.changes[name] = b"".join(events)
        self.written += len(data)

    def _store_in_parts(self, batch: WriteBatch, last: int) -> None:
        """
        Store the events of an entry whose last revision is `last`: each large revision
        in parts, and the revisions between them together.
        """
        events = self._events
        starts = [at for at, one in enumerate(events) if one[_OPERATION_AT] < JOINS]
        ends = [*starts[1:], len(events)]
        stored = 0
        for revision, (start, end) in enumerate(
            zip(starts, ends, strict=True), last - len(starts) + 1
        ):
            if end - start <= MAX_WHOLE_EVENTS:
                continue
            if stored < start:
                self._store_events(
                    batch, EVENTS_PREFIX + _U64.pack(revision - 1), events[stored:start]
                )
            firsts = range(start, end, PART_EVENTS)
            for number, first in enumerate(firsts):
                part = events[first : min(first + PART_EVENTS, end)]
                self._store_events(batch, part_key(revision, number, len(firsts)), part)
            stored = end
        if stored < len(events):
            self._store_events(batch, EVENTS_PREFIX + _U64.pack(last), events[stored:])

    # Reading.

    def record_at(self, batch: WriteBatch, key: bytes, revision: int) -> Record | None:
        """
        The record that `key` had at `revision`, if that record has since been replaced;
        None if the history has none, or the key was deleted at the time.
        """
        found = self.replaced_at(batch, key, revision)
        return decode_record(found[1]) if found is not None and found[1] else None

    def replaced_at(
        self, batch: WriteBatch, key: bytes, revision: int
    ) -> tuple[int, bytes] | None:
        """
        Find the newest past (overwritten or deleted) record of `key` at or before
        `revision`, and return its revision and its encoding; None if there is none.
        The encoding is empty if the key was deleted at that revision.
        """
        prefix = _prefix(key)
        start = prefix + _U64.pack(_MAX_REVISION - revision)
        end = prefix + _U64.pack(_MAX_REVISION) + b"\0"
        for name, past in batch.engine.scan(start, end):
            return _MAX_REVISION - _U64.unpack(name[-8:])[0], past
        return None

    def time_of(self, batch: WriteBatch, revision: int) -> int | None:
        """
        When the changes at `revision` were proposed, in milliseconds since 1970; None
        if compaction has discarded them.  The time is 0 for changes that were restored
        from etcd, which does not record it.
        """
        if revision <= self.start:
            return None
        for _, events, _, _ in self.event_parts(batch, revision - 1):
            return events[0].time_ms
        return 0  # a transaction of etcd created a key and deleted it again

    def is_expiry(self, batch: WriteBatch, revision: int) -> bool:
        """
        Whether the changes at `revision` are known to be those of an expired lease.
        """
        if revision > self.start:
            for found, events, _, _ in self.event_parts(batch, revision - 1):
                return found == revision and events[0].expired
        return False

    def events(
        self, batch: WriteBatch, after: int, *, just_applied: bool = False
    ) -> Iterator[tuple[int, Sequence[Event]]]:
        """
        Yield each revision above `after` with all of its puts and deletes, in order.
        A large revision takes long to decode, so a member uses `event_parts`.

        @raise CompactedRevision: some of the requested revisions have been compacted.
        """
        whole: list[Event] = []
        parts = self.event_parts(batch, after, just_applied=just_applied)
        for revision, events, number, count in parts:
            whole += events
            if number == count - 1:
                yield revision, whole
                whole = []

    def event_parts(
        self,
        batch: WriteBatch,
        after: int,
        *,
        first_part: int = 0,
        just_applied: bool = False,
    ) -> Iterator[EventPart]:
        """
        Yield the puts and deletes of each revision above `after`, in order, and those
        of a large revision in several parts.

        @param first_part: the part at which the revision `after + 1` begins.
        @param just_applied: also yield revisions that are compacted but not yet removed
            from the storage engine.
        @raise CompactedRevision: some of the requested revisions have been compacted.
        """
        if after < (self.swept if just_applied else self.start):
            raise CompactedRevision(
                f"events after revision {after} have been compacted: history begins at"
                f" {self.compacted}"
            )
        low = EVENTS_PREFIX + _U64.pack(after + 1)
        if first_part:
            low = part_key(after + 1, first_part, 0)
        for name, data in batch.engine.scan(low, EVENTS_END):
            _, number, count = decode_events_name(name[1:])
            for revision, events in decode_entry(name, data):
                if revision > after:
                    yield revision, events, number, count

    def replaced(self, batch: WriteBatch, event: Event) -> Record | None:
        """
        The record that a key had before the put or delete `event`; None if the key did
        not exist.

        @raise CompactedRevision: the record was swept; see `oldest_state`.
        """
        if not event.previous:
            return None
        data = batch.engine.get(history_key(event.key, event.previous))
        if not data:
            raise CompactedRevision(f"revision {event.previous} has been compacted")
        return decode_record(data)

    # Compaction.

    def size(self, batch: WriteBatch) -> int:
        """
        The approximate size of the retained history in bytes.  History from releases
        that did not record sizes is not counted.
        """
        for _, written in self._marks(batch, self.compacted):
            return self.written - written
        return 0

    def swept_bytes(self, batch: WriteBatch) -> int:
        """The approximate size of all history that was ever swept, in bytes."""
        for _, written in self._marks(batch, max(self.swept, self.fully_swept)):
            return written
        return self.written

    def within(self, batch: WriteBatch, max_bytes: int) -> int:
        """
        The revision to compact to so that at most `max_bytes` of history remain.

        The candidates are the revisions at which the history's size was recorded, about
        once per MiB.  Return the lowest that suffices, or else the newest; if there is
        none, return the revision already compacted to.
        """
        last = self.compacted
        for revision, written in self._marks(batch, self.compacted):
            last = revision
            if self.written - written <= max_bytes:
                break
        return last

    def _marks(self, batch: WriteBatch, first: int) -> Iterator[tuple[int, int]]:
        """
        Yield the revisions from `first` on at which the history's size was recorded
        (about once per MiB), each with the total bytes of history written up to it.
        """
        low, high = (
            MARK_PREFIX + _U64.pack(first),
            MARK_PREFIX + _U64.pack(_MAX_REVISION),
        )
        for key, data in batch.engine.scan(low, high):
            yield _U64.unpack(key[1:])[0], _U64.unpack(data)[0]

    def compact(self, revision: int) -> None:
        """
        Make the history before `revision` unreadable; `sweep` reclaims its space later.
        `revision` must not be older than the revision already compacted to.
        """
        self.compacted = revision

    @property
    def start(self) -> int:
        """
        The revision after which every put and delete is still in the history, and can
        be read or watched.
        """
        # A restored store has no events at all up to its first revision, so there
        # `swept` equals `compacted`.
        return max(self.compacted - 1, self.swept)

    @property
    def oldest_state(self) -> int:
        """
        The oldest revision whose state is still whole in the storage engine.  Each
        later event still has the record that it replaced.
        """
        return max(self.swept, self._next_part[0])

    @property
    def is_swept(self) -> bool:
        """Whether `sweep` has deleted all that precedes the compacted revision."""
        return self.swept >= self.compacted - 1 and not self.has_unswept_parts

    def sweep(
        self,
        batch: WriteBatch,
        max_events: int,
        goal: int | None = None,
        is_over: Callable[[], bool] = never_over,
    ) -> None:
        """
        Reclaim the space of compacted history: add to the write batch the deletion of
        about `max_events` of the oldest put and delete events, and of the records that
        they replaced.  The events of one engine record are deleted together.

        @param goal: the last revision to remove; by default the one before the
            compacted revision.
        @param is_over: asked after each record whether to stop early.
        """
        # Read everything first, so that a failed read changes nothing.
        entries, count, has_parts = {}, 0, False
        goal = self.compacted - 1 if goal is None else goal
        low, high = (
            EVENTS_PREFIX + _U64.pack(self.swept) + b"\0",
            EVENTS_PREFIX + _U64.pack(goal + 1),
        )
        for name, data in batch.engine.scan(low, high):
            entry = entries[name] = decode_entry(name, data)
            count += sum(len(events) for _, events in entry)
            if count >= max_events or is_over():
                goal, number, parts = decode_events_name(name[1:])
                has_parts = number < parts - 1
                break
        low, high = MARK_PREFIX + _U64.pack(self.swept), MARK_PREFIX + _U64.pack(goal)
        marks = [key for key, _ in batch.engine.scan(low, high)]
        for entry in entries.values():
            self._sweep_entry(batch, entry)
        batch.changes.update(dict.fromkeys([*entries, *marks]))
        self.swept, self.has_unswept_parts = goal, has_parts

    def sweep_replaced(
        self, batch: WriteBatch, max_events: int, is_over: Callable[[], bool]
    ) -> None:
        """
        Once `sweep` is done, add to the write batch the deletion of about `max_events`
        records that were replaced by the events which it has left: those of the
        compacted revision, and earlier ones in the same engine record.

        @param is_over: asked after each record of events whether to stop early.
        """
        goal = self.compacted
        first = self._next_part[1] if self._next_part[0] == goal else 0
        low = part_key(goal, first, 0) if first else EVENTS_PREFIX + _U64.pack(goal)
        # Read everything first, so that a failed read changes nothing.
        found: list[tuple[int, list[Event]]] = []
        number, parts = 0, 1
        for name, data in batch.engine.scan(low, EVENTS_END):
            entry = [one for one in decode_entry(name, data) if one[0] <= goal]
            if not entry:
                break  # the revision was advanced or restored, and has no events
            found += entry
            _, number, parts = decode_events_name(name[1:])
            if (
                number == parts - 1
                or len(found) * PART_EVENTS >= max_events
                or is_over()
            ):
                break
        # A key's history shows its deletion at the compacted revision.  A large one
        # does without, since its keys would take twice the space that they took before.
        self._sweep_entry(batch, found, keeps_deletions=parts == 1)
        self._next_part = goal, number + 1
        if number == parts - 1:
            self.fully_swept = goal

    def _sweep_entry(
        self,
        batch: WriteBatch,
        entry: Sequence[tuple[int, Sequence[Event]]],
        *,
        keeps_deletions: bool = False,
    ) -> None:
        """
        Add to the write batch the deletion of the past records of keys that only the
        put and delete events in `entry` need.

        @param keeps_deletions: keep the empty records that stand for deletions.
        """
        changes = batch.changes
        before = len(changes)
        for revision, events in entry:
            for event in events:
                if event.previous:
                    changes[history_key(event.key, event.previous)] = None
                if event.operation is CommandType.DELETE and not keeps_deletions:
                    changes[history_key(event.key, revision)] = None
        self.swept_records += len(changes) - before
