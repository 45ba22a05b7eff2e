"""
A view of all keys as of one revision, which is read in slices while the store continues
to change.

Records and counts come from the index of keys (`kvdb.core.store.ranges.key_index`) for
as long as that reaches back to the revision, and from a view of the engine afterwards.

In the engine, a key's record at a revision is its current one, unless that record is
newer than the revision.  Otherwise it is the newest replaced record at or before the
revision.  Current and replaced records are both sorted by key, so a scan merges them.

Rules:

* What is written after the view was opened is not in it.
* A view holds files of the engine, and must be closed.
* A scan reads only a few records for each item that it yields.  Any number of keys in a
  row may be absent at the revision, so those are yielded too, with an empty record.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Generator, Iterator
from typing import Final, TypeAlias

from attrs import define, field

from kvdb.common.key_range import KeyRange
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.engine.base import View
from kvdb.core.store.history import history_key, unescape_key
from kvdb.core.store.layout import REPLACED_END
from kvdb.core.store.ranges.key_index import KeyIndex, bounds_of
from kvdb.core.store.ranges.range_part import RangePart, parts_of
from kvdb.core.store.ranges.shared_views import Scan, SharedView, SharedViews

_REVISION: Final = struct.Struct(">Q")
_MAX_REVISION: Final = 2**64 - 1

SKIPPED_ONE_BY_ONE: Final = 8
"""
When a range is read at a past revision, the number of unneeded past records of keys
that the scan steps over one at a time before it seeks past them instead.
"""

Counting: TypeAlias = Generator[None, None, int]
"""A generator that yields wherever its caller may pause, and returns a key count."""


@define(slots=True, eq=False, repr=False)
class RangeView:
    """
    One reader's view of all keys as of one revision.  The reader must close the view.

    @ivar revision: the revision as of which keys are read.
    @ivar closed: a callback that receives the view once it is closed.
    @ivar _only_replaced: a range in which a scan has found no current record.  The
        engine steps over the tombstones of such a range in one call, and would do so
        again for each part of a read.
    """

    revision: int
    _index: KeyIndex
    _shared: SharedView
    _views: SharedViews
    closed: Callable[[RangeView], None] = lambda _: None
    is_open: bool = True
    _only_replaced: KeyRange = field(init=False, default=KeyRange(b"", b""))

    def read(self, keys: KeyRange, most: int, max_bytes: int) -> RangePart:
        """
        Read the first records of a range: up to `most`, and none after `max_bytes` have
        been read.
        """
        index = self._index
        if index.reaches(self.revision):
            return index.read(keys, most, max_bytes, self.revision)
        return RangePart.of(self.scan(keys), keys, most, max_bytes, index.time_limit())

    def count(self, keys: KeyRange) -> Counting:
        """Count the keys in a range, in steps that each take a short time."""
        index = self._index
        # The current keys are counted also for a past revision, whose count is derived
        # from theirs.  All counts share that work, and it outlasts their callers.
        while not index.count_slice(keys):
            yield
        if index.reaches(self.revision):
            count, edges = index.count(keys, self.revision)
        else:
            past = index.past(keys, self.revision)
            while not past.undo_slice(index.events):
                yield
            while not past.blocks.count_slice(keys, self.scan, index.time_limit()):
                yield
            whole, edges = past.blocks.divide(keys)
            count = past.blocks.count(whole)
        if edges:
            yield
        for edge in edges:
            for part in parts_of(self.read, edge):
                count += part.count
                del part  # thousands of readers may be waiting for a turn
                yield
        return count

    def start_of_last(self, keys: KeyRange, count: int) -> bytes:
        """
        Estimate a key of the range `keys` after which at least `count` of its keys
        follow; the range's start if there seems to be none.
        """
        return self._index.blocks.start_of_last(keys, count)

    def scan(self, keys: KeyRange) -> Iterator[tuple[bytes, bytes]]:
        """
        Yield the keys in a range with their encoded records (`RECORD`, then the value),
        in order, from the view of the engine.  Unlike `read`, a scan reads no further
        than its caller asks.

        Keys that the scan passes over, because they were deleted before the revision or
        created after it, come with an empty record, so that the caller can pause there.
        """
        shared = self._shared
        while True:
            shared.interrupt_scan()
            shared.scan = scan = self._scan_from_start(keys)
            for found in scan:
                yield found
                if shared.scan is not scan:
                    # Another reader has moved the engine views, or reopened them.
                    keys = KeyRange(found[0] + b"\0", keys.high)
                    break
            else:
                return

    def _scan_from_start(self, keys: KeyRange) -> Scan:
        shared = self._shared
        if self.revision >= shared.revision:
            current = shared.current.scan(*bounds_of(keys))
            return ((name[1:], record) for name, record in current)
        return self._merge(keys)

    def hold(self) -> None:
        """
        Declare that this view of the store stays open for as long as a client takes to
        read the response.  An open view keeps the storage engine from deleting old
        files, so at most `MAX_HELD_VIEWS` may be held in this way.

        @raise Unavailable: slow readers already hold too many views.
        """
        self._views.hold(self._shared)

    def close(self) -> None:
        """
        Close this view of the store, so that the storage engine can delete the files
        that it kept for the view.  A second call does nothing.
        """
        if not self.is_open:
            return
        self.is_open = False
        self._views.release(self._shared)
        self.closed(self)

    def _merge(self, keys: KeyRange) -> Scan:
        """Scan a range at a revision that is older than the view of the engine."""
        replaced = self._scan_replaced(self._shared.replaced, keys)
        past = next(replaced, None)
        for name, record in self._scan_current(keys):
            key = name[1:]
            while past is not None and past[0] < key:
                self._note_only_replaced(past[0], key)
                yield past
                past = next(replaced, None)
            before = b""
            if past is not None and past[0] == key:
                before = past[1]
                past = next(replaced, None)
            if RECORD.unpack_from(record)[1] <= self.revision:
                yield key, record
            else:
                yield key, before
        while past is not None:
            self._note_only_replaced(past[0], keys.high)
            yield past
            past = next(replaced, None)

    def _note_only_replaced(self, low: bytes, high: bytes | None) -> None:
        # This stays useful if the view of the engine is reopened: a current record that
        # appears in the range is newer than the revision, and is not needed.
        if low not in self._only_replaced:
            self._only_replaced = KeyRange(low, high)

    def _scan_current(self, keys: KeyRange) -> Iterator[tuple[bytes, bytes]]:
        """Yield the engine's current records in a range, with their names there."""
        if keys.low in self._only_replaced:
            low = self._only_replaced.high
            if low is None or low not in keys:
                return iter(())
            keys = KeyRange(low, keys.high)
        return self._shared.current.scan(*bounds_of(keys))

    def _scan_replaced(
        self, view: View, keys: KeyRange
    ) -> Iterator[tuple[bytes, bytes]]:
        """
        Yield each key in the range with its newest past (overwritten or deleted) record
        at or before the view's revision.  The record is empty if the key was deleted,
        and for a key that is passed over because all of its past records are newer.
        """
        low = history_key(keys.low, _MAX_REVISION)
        end = (
            REPLACED_END if keys.high is None else history_key(keys.high, _MAX_REVISION)
        )
        newest = _REVISION.pack(_MAX_REVISION - self.revision)
        done = newer = b""  # the last key that was yielded, and one that is not yet
        while True:
            skipped = 0
            for name, record in view.scan(low, end):
                prefix, counted_down = name[:-8], name[-8:]
                if newer and newer != prefix:
                    yield unescape_key(newer), b""
                newer = b""
                if prefix == done:
                    after = prefix[:-1] + b"\x02"
                elif counted_down >= newest:
                    done = prefix
                    yield unescape_key(prefix), record
                    continue
                else:
                    newer, after = prefix, prefix + newest
                skipped += 1
                if skipped > SKIPPED_ONE_BY_ONE:
                    low = after
                    break
            else:
                return
