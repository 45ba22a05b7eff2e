"""
Revisions that are too large to be delivered to a watch at once.

::

    LargeRevision --> SelectedChanges ------> slices ---------> encoded slices
    (one view of      (the changes of some    (read when a      (one cache for all
     the engine)       keys, for all their     watch first       watches)
                       watches)                needs them)

Rules:

* Memory does not grow with the size of a revision or with the number of its watches: a
  watch keeps only its place, and what has left the cache is read and encoded again.
* A slice is the same every time, so a response can announce its length beforehand.
* A compaction does not affect a revision that is being read, because it is read from a
  point-in-time view.  A view that nobody reads is closed, since it keeps the engine
  from deleting old files.  It is opened again if the history still has the revision.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from typing import Final, NamedTuple

from attrs import define, field
from twisted.internet.interfaces import IReactorTime

from kvdb.common.key_range import KeyRange
from kvdb.common.lanes import time_limit
from kvdb.core.database import Change, CompactedRevision, SliceEncoder
from kvdb.core.store.codecs.command_codec import CommandType
from kvdb.core.store.codecs.record_codec import Event
from kvdb.core.store.revision_view import RevisionView
from kvdb.core.store.store import Store

CHANGE_BYTES: Final = 100
"""The approximate bytes that a change takes in a watch's response besides its key and
values."""

SLICE_BYTES: Final = 64 << 10
"""Bytes of changes after which a slice of a large revision ends."""

MAX_CACHED_BYTES: Final = 64 << 20
"""Bytes of encoded slices of large revisions that a member keeps, so that watches whose
clients read at different speeds need not each encode them."""

MAX_VIEWS: Final = 64
"""The most large revisions that have an open view of the storage engine.  Beyond that,
the view that was not read for longest is closed."""

IDLE_VIEW_SECONDS: Final = 60.0
"""Seconds after which the view of a large revision is closed if no watch reads it."""


def size_of(change: Change) -> int:
    """The approximate bytes that `change` takes in a watch's response."""
    size = CHANGE_BYTES + len(change.key)
    if change.record is not None:
        size += len(change.record.value)
    if change.replaced is not None:
        size += len(change.replaced.value)
    return size


class _Slice(NamedTuple):
    """
    Where a slice is in its revision.

    @ivar place: the index of its part in the list of parts that have selected events.
    @ivar start, end: its range among the selected events of that part.
    @ivar ends_part: whether it has the last selected event of that part.
    """

    place: int
    start: int
    end: int
    ends_part: bool


@define(slots=True, eq=False)
class SelectedChanges:
    """
    The changes of some keys in a large revision, shared by all watches of these keys.
    Implements `kvdb.core.database.SlicedChanges`.

    @ivar _parts: the numbers of the revision's parts that have events of `_keys`.
    @ivar _slices: the slices that were read so far.
    @ivar count: the number of changes in those slices.
    """

    _owner: LargeRevisions
    large: LargeRevision
    _keys: KeyRange
    _with_replaced: bool
    _parts: Sequence[int]
    _slices: list[_Slice] = field(factory=list)
    count: int = 0
    _sizes: dict[tuple[int, SliceEncoder], int] = field(factory=dict)

    @property
    def revision(self) -> int:
        return self.large.revision

    def is_last(self, number: int) -> bool:
        if number == len(self._slices):
            self.read(number)
        found = self._slices[number]
        return found.ends_part and found.place == len(self._parts) - 1

    def size(self, number: int, encoder: SliceEncoder) -> int:
        if (number, encoder) not in self._sizes:
            self._sizes[number, encoder] = len(self.encoded(number, encoder))
        return self._sizes[number, encoder]

    def encoded(self, number: int, encoder: SliceEncoder) -> bytes:
        return self._owner.encoded(self, number, encoder)

    def read(self, number: int) -> Sequence[Change]:
        last = self.large.last_slice
        if last is None or last[:2] != (self, number):
            last = self.large.last_slice = self, number, self._read(number)
        return last[2]

    def _read(self, number: int) -> list[Change]:
        if number < len(self._slices):
            place, start, end, _ = self._slices[number]
            return [self._change(event) for event in self._events(place)[start:end]]
        place = start = 0
        if self._slices:
            before = self._slices[-1]
            place = before.place + before.ends_part
            start = 0 if before.ends_part else before.end
        events = self._events(place)
        changes, size = [], 0
        is_over = time_limit(self._owner.clock)  # the records may be on the disk
        for event in events[start:]:
            changes.append(self._change(event))
            size += size_of(changes[-1])
            if size >= SLICE_BYTES or is_over():
                break
        self.add_slice(place, start, changes, start + len(changes) == len(events))
        return changes

    def add_slice(
        self, place: int, start: int, changes: Sequence[Change], ends_part: bool
    ) -> None:
        """Make `changes`, which begin at `start` in their part, the next slice."""
        end = start + len(changes)
        self.count += len(changes)
        self.large.last_slice = self, len(self._slices), changes
        self._slices.append(_Slice(place, start, end, ends_part))

    def _events(self, place: int) -> list[Event]:
        keys = self._keys
        return [one for one in self.large.part(self._parts[place]) if one.key in keys]

    def _change(self, event: Event) -> Change:
        record = replaced = None
        if event.operation is CommandType.PUT:
            record = self.large.view().written(event.key)
        if self._with_replaced:
            replaced = self.large.view().replaced(event)
        return Change(
            self.revision,
            event.key,
            record,
            event.previous,
            event.time_ms,
            replaced,
            event.expired,
        )


@define(slots=True, eq=False)
class LargeRevision:
    """
    A large revision that is being delivered to watches.

    @ivar has_replaced: whether its view has the records that the revision replaced.
    @ivar users: the number of `LargeRevisions.acquire` calls that were not released.
    @ivar used_at: when a watch last took something of the revision, in seconds.
    @ivar last_slice: the changes that were read last, with their selection and number.
    """

    _owner: LargeRevisions
    revision: int
    has_replaced: bool = False
    users: int = 0
    used_at: float = 0.0
    last_slice: tuple[SelectedChanges, int, Sequence[Change]] | None = None
    _last_part: tuple[int, Sequence[Event]] | None = None
    _selected: dict[tuple[KeyRange, bool], SelectedChanges] = field(factory=dict)

    def view(self) -> RevisionView:
        """
        The point-in-time view from which the revision is read.

        @raise CompactedRevision: the view was closed, and the revision is swept.
        """
        return self._owner.view_of(self)

    def part(self, number: int) -> Sequence[Event]:
        """The events of the revision's part `number`, counted from 0."""
        if self._last_part is None or self._last_part[0] != number:
            self._last_part = number, self.view().part(number)
            self.used_at = self._owner.clock.seconds()
        return self._last_part[1]

    def select(
        self, keys: KeyRange, with_replaced: bool, parts: Sequence[int]
    ) -> SelectedChanges:
        """The changes of `keys`, which are in the parts `parts`."""
        wanted = keys, with_replaced and self.has_replaced
        if wanted not in self._selected:
            self._selected[wanted] = SelectedChanges(self._owner, self, *wanted, parts)
        return self._selected[wanted]

    def forget_reads(self) -> None:
        """Free the memory of the last part and slice that were read."""
        self.last_slice = self._last_part = None


@define(slots=True, eq=False)
class LargeRevisions:
    """The large revisions that one member is delivering, with their views and cache."""

    _store: Store
    clock: IReactorTime
    cached_bytes: int = 0
    max_cached_bytes: int = field(default=MAX_CACHED_BYTES, kw_only=True)
    _in_use: dict[int, LargeRevision] = field(factory=dict)
    _views: dict[LargeRevision, RevisionView] = field(factory=dict)
    _cache: OrderedDict[tuple[SelectedChanges, int, SliceEncoder], bytes] = field(
        factory=OrderedDict
    )

    @property
    def open_views(self) -> int:
        """The number of revisions that keep the engine from deleting old files."""
        return len(self._views)

    def acquire(self, revision: int) -> LargeRevision:
        """
        Keep `revision`, whose events the caller has just found in the store, readable
        until `release` is called.
        """
        large = self._in_use.get(revision)
        if large is None:
            large = self._in_use[revision] = LargeRevision(self, revision)
        if large not in self._views:
            self._open_view(large)
        large.users += 1
        return large

    def release(self, large: LargeRevision) -> None:
        """End one use of `large`.  The last one frees its view and its memory."""
        large.users -= 1
        if not large.users:
            del self._in_use[large.revision]
            self._close_view(large)

    def view_of(self, large: LargeRevision) -> RevisionView:
        """
        The view of `large`, which is opened again if it was closed.

        @raise CompactedRevision: the view was closed, and the revision is swept.
        """
        if large not in self._views:
            if large.revision <= self._store.swept_revision:
                raise CompactedRevision(f"revision {large.revision} has been compacted")
            self._open_view(large)
        return self._views[large]

    def _open_view(self, large: LargeRevision) -> None:
        if len(self._views) >= MAX_VIEWS:
            self._close_view(min(self._views, key=lambda one: one.used_at))
        self._views[large] = RevisionView(self._store.engine, large.revision)
        large.has_replaced = large.revision > self._store.oldest_state
        large.used_at = self.clock.seconds()

    def _close_view(self, large: LargeRevision) -> None:
        if large in self._views:
            self._views.pop(large).close()
        large.forget_reads()
        for key in [key for key in self._cache if key[0].large is large]:
            self.cached_bytes -= len(self._cache.pop(key))

    def close_idle_views(self) -> None:
        """Close the views that no watch has read for `IDLE_VIEW_SECONDS`."""
        for large in list(self._views):
            if self.clock.seconds() - large.used_at >= IDLE_VIEW_SECONDS:
                self._close_view(large)

    def encoded(
        self, changes: SelectedChanges, number: int, encoder: SliceEncoder
    ) -> bytes:
        """
        The slice `number` of `changes` as `encoder` encodes it, cached if possible.
        """
        changes.large.used_at = self.clock.seconds()
        key = changes, number, encoder
        data = self._cache.get(key)
        if data is not None:
            self._cache.move_to_end(key)
            return data
        data = self._cache[key] = encoder(changes.read(number), changes.is_last(number))
        self.cached_bytes += len(data)
        # The newest slice stays, because it is sent in several pieces.
        while self.cached_bytes > self.max_cached_bytes and len(self._cache) > 1:
            self.cached_bytes -= len(self._cache.popitem(last=False)[1])
        return data
