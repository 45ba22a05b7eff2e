"""
The reading half of the store: current records, past ones, and the changes.

Rules: nothing here changes the store; what is compacted is never returned, except for
what was read before in the same turn of the reactor (`before`, `just_applied`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final

from attrs import define, field

from kvdb.key_range import KeyRange
from kvdb.store.accounts import AccountTable
from kvdb.store.alarms import AlarmTable
from kvdb.store.commands import Outcome, Record
from kvdb.store.engine.base import Engine, EngineDamaged, Pair
from kvdb.store.engine.batch import WriteBatch
from kvdb.store.errors import CompactedRevision, Unavailable
from kvdb.store.history import History, KeyChange
from kvdb.store.keyspace import Keyspace, bounds_of
from kvdb.store.leases import LeaseTable
from kvdb.store.members import MemberTable
from kvdb.store.range_view import RangeView
from kvdb.store.record_codec import RECORD, Event, decode_record
from kvdb.store.releases import STORE_FORMATS
from kvdb.store.shared_views import SharedViews
from kvdb.store.transaction import Transaction
from kvdb.store.transactor import transact
from kvdb.telemetry.limits import Limit

MAX_OPEN_RANGES: Final = 65_536
"""Reads of ranges in flight, from which on further ones are refused.  They share the
engine's views (`kvdb.store.shared_views`), so each needs little memory."""


@define(slots=True, eq=False, kw_only=True)
class StoreReads:
    """
    The part of `Store` that reads.

    @ivar format_version: of the content.
    @ivar leases: the granted leases.
    @ivar alarms: those activated by clients.
    @ivar accounts: users and roles.
    @ivar accounts_changed: called after each change of these, once it can be read.
    """

    format_version: int = 1
    leases: LeaseTable = field(factory=LeaseTable)
    alarms: AlarmTable = field(factory=AlarmTable)
    accounts: AccountTable = field(factory=AccountTable)
    accounts_changed: Callable[[], None] = lambda: None
    _batch: WriteBatch = field(init=False)
    _keys: Keyspace = field(init=False)
    _history: History = field(factory=History)
    _members: MemberTable = field(factory=MemberTable)
    open_ranges: set[RangeView] = field(factory=set)
    shared_views: SharedViews = field(factory=SharedViews)

    @property
    def id_rotation(self) -> int:
        """See `MemberTable`."""
        return self._members.id_rotation

    @property
    def known_version(self) -> int:
        """
        The version of the peer protocol that all members are recorded to speak; see
        `kvdb.store.releases`.
        """
        return STORE_FORMATS[self.format_version]

    @property
    def engine(self) -> Engine:
        """The current engine."""
        return self._batch.engine

    @property
    def revision(self) -> int:
        """The revision of the newest change."""
        return self._keys.revision

    @property
    def compacted_revision(self) -> int:
        """History before it is discarded."""
        return self._history.compacted

    @property
    def history_start(self) -> int:
        """The revision after which all changes can be read with `events`."""
        return self._history.start

    def get(self, key: bytes, revision: int | None = None) -> Record | None:
        """
        A key's record, now or as of a revision.

        @raise CompactedRevision: that revision has been compacted.
        @raise ValueError: `revision` is in the future.
        """
        if revision is None:
            data = self._keys.current(b"k" + key)
            return None if data is None else decode_record(data)
        self._check_revision(revision)
        return self.written(key, revision)

    def encoded(self, key: bytes) -> bytes | None:
        """A key's current record: `RECORD`, then the value."""
        return self._keys.current(b"k" + key)

    def written(self, key: bytes, revision: int) -> Record | None:
        """The record that `key` had after a change that `events` gave."""
        data = self._keys.current(b"k" + key)
        if data is not None and RECORD.unpack_from(data)[1] <= revision:
            return decode_record(data)
        return self._history.record_at(self._batch, key, revision)

    def last_change(self, key: bytes, before: int | None = None) -> KeyChange | None:
        """
        The newest change of a key, or the newest one before a revision; None if there
        is none, or if it was compacted.
        """
        before = self.revision + 1 if before is None else before
        if before <= self.compacted_revision:
            return None
        data = self._keys.current(b"k" + key)
        revision = before if data is None else RECORD.unpack_from(data)[1]
        if revision >= before:
            found = self._history.replaced_at(self._batch, key, before - 1)
            if found is None:
                return None
            revision, data = found
        if not data and revision < self.compacted_revision:
            return None  # what it deleted cannot be read either
        record = decode_record(data) if data else None
        time_ms = self._history.time_of(self._batch, revision)
        return KeyChange(revision, record, time_ms)

    def time_of(self, revision: int) -> int | None:
        """
        When the changes of a revision were proposed, in milliseconds since 1970; None
        if that was compacted.
        """
        return self._history.time_of(self._batch, revision)

    def count_keys(self) -> int | None:
        """
        The number of keys; None if they are still being counted.  The first call begins
        to count, and `continue_count` continues.
        """
        count = self._keys.count
        try:
            count.count_slice(self.engine)
        except EngineDamaged:
            return None  # the member's health reports it
        return count.keys if count.is_complete else None

    def continue_count(self) -> None:
        """Count another slice of keys, if `count_keys` was called."""
        # A new store is counted at once, while that costs nothing.
        is_wanted = self._keys.count.has_begun or self.revision <= 1
        if is_wanted and not self.engine.damage.reason:
            self.count_keys()

    def _check_revision(self, revision: int) -> None:
        if revision > self.revision:
            raise ValueError(
                f"revision {revision} is in the future: the newest is {self.revision}"
            )
        if revision < self.compacted_revision:
            raise CompactedRevision(
                f"revision {revision} has been compacted: history begins at"
                f" {self.compacted_revision}"
            )

    def before(self, key: bytes, revision: int) -> Record | None:
        """
        The record that `key` had before the change at `revision`, which was just
        applied: the history may be discarded after this turn of the reactor.
        """
        return self._history.record_at(self._batch, key, revision - 1)

    def evaluate(self, transaction: Transaction) -> Outcome:
        """The outcome that a transaction without changes has now."""
        return transact(self._keys, transaction, None, self.known_version)

    @property
    def is_swept(self) -> bool:
        """Whether the space of all discarded history was reclaimed."""
        return self._history.is_swept

    def keys_of_lease(self, lease_id: int, after: bytes, limit: int) -> Sequence[bytes]:
        """
        Up to `limit` keys that are attached to a lease, from `after` on, in order.
        """
        return list(islice(self.leases.keys_of(self._batch, lease_id, after), limit))

    def range(self, keys: KeyRange, limit: int) -> Iterator[tuple[bytes, Record]]:
        """Up to `limit` current records in a range, by key; to be read in this turn."""
        for count, (key, data) in enumerate(self._keys.scan(keys)):
            if count >= limit:
                return
            yield key, decode_record(data)

    def few(self, keys: KeyRange, most: int, max_bytes: int) -> list[Pair] | None:
        """The keys of a range with their encoded records, unless they are more."""
        found = []
        for name, record in islice(self.engine.scan(*bounds_of(keys)), most + 1):
            found.append((name[1:], record))
            max_bytes -= len(record)
            if max_bytes < 0:
                return None
        return found if len(found) <= most else None

    def open_range(self, revision: int | None = None) -> RangeView:
        """
        All keys as they are now or were at `revision`, to be read in slices.

        @raise CompactedRevision: that revision has been compacted.
        @raise ValueError: `revision` is in the future.
        @raise Unavailable: too many are open.
        """
        if revision is not None:
            self._check_revision(revision)
        self.admit_range()
        return self.open_range_before((revision or self.revision) + 1)

    def admit_range(self) -> None:
        """
        Check that another range may be read.  A request that reads one after its commit
        calls this before it is proposed.

        @raise Unavailable: too many are open.
        """
        if len(self.open_ranges) >= MAX_OPEN_RANGES:
            raise Unavailable(
                f"{MAX_OPEN_RANGES} ranges are being read, which is the maximum",
                "Retry, or ask another member.",
                limit=Limit.OPEN_RANGES,
            )

    def open_range_before(self, revision: int) -> RangeView:
        """
        All keys as they were before the change at `revision`; see `before`.  No limit
        applies, because the request may have committed: see `admit_range`.
        """
        views, read = self.shared_views, revision - 1
        shared = views.acquire(self.engine, self.revision, self._history.swept, read)
        view = RangeView(read, shared, views, self.open_ranges.discard)
        self.open_ranges.add(view)
        return view

    def events(
        self, after: int, *, just_applied: bool = False
    ) -> Iterator[tuple[int, Sequence[Event]]]:
        """
        The revisions above `after`, in order, each with its changes.

        @param just_applied: `after` was the newest revision before this turn of the
            reactor, in which entries were applied that may have compacted it.
        @raise CompactedRevision: some of them have been compacted.
        """
        return self._history.events(self._batch, after, just_applied=just_applied)

    def replaced(self, event: Event) -> Record | None:
        """The record that an event of `events` replaced, if there was one."""
        return self._history.replaced(self._batch, event)
