"""
Reads of ranges, with the options of etcd v3's `KV.Range`.

::

    RangeQuery --run--> a view of the store --parts--> RangeResult: few records, or
                                                       LongRange: read a second time
                                                       while the client receives it

Rules:

* A query sees one revision.
* It reads no further than its result needs.  The index of keys counts the rest of the
  range (`kvdb.core.store.ranges.key_index`).
* A turn of the reactor reads for about a millisecond (`kvdb.common.lanes`), whatever
  the size of the range.
* At most `MAX_KEPT_BYTES` are kept for one query.  A longer result in ascending or
  descending order of keys is read again from the same view as it is sent; one in
  another order may have up to `MAX_SORTED_BYTES`, if there is memory for it
  (`SortMemory`).
* The size of the result decides whether a query is refused, and not that of the range,
  unless the query sorts by value.
* A query that keeps more than a little needs a permit (`kvdb.common.large_reads`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, Final, TypeAlias

from attrs import define, evolve, field, frozen
from twisted.internet.defer import DeferredLock

from kvdb.api.queries.changed_view import ChangedView
from kvdb.common.key_range import KeyRange
from kvdb.common.lanes import Turns
from kvdb.common.large_reads import PERMIT_BYTES, SMALL_READ_BYTES, Slot
from kvdb.common.tasks import Wait, start, wait_for
from kvdb.core.database import Unavailable
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.ranges import range_part
from kvdb.core.store.ranges.block_cache import Encoder
from kvdb.core.store.ranges.range_part import RangePart, parts_of
from kvdb.core.store.ranges.range_view import RangeView
from kvdb.core.store.transaction import Target
from kvdb.core.telemetry.limits import Limit

MAX_KEPT_BYTES: Final = PERMIT_BYTES
"""
The bytes of keys and records that one query in key order holds in memory.  A longer
result is read again while it is sent.
"""

MAX_SORTED_BYTES: Final = 32 << 20
"""
The most bytes of keys and records that one query may hold when it sorts its result or
runs in a transaction.
"""

SORT_SLACK: Final = 1 / 8
"""
The fraction by which the candidates for a sorted result with a limit may exceed
`MAX_SORTED_BYTES` before they are sorted, and the excess is dropped.  Without it, a
result near that size would be sorted again for each part of the range.
"""

MAX_ALL_SORTED_BYTES: Final = 128 << 20
"""
The bytes that all range queries of a member may hold together, beyond the
`MAX_KEPT_BYTES` that each may hold anyway.
"""

OVERHEAD_BYTES: Final = 150
"""
The approximate memory that Python needs for one record in addition to its key and
value, in bytes.
"""

CHECKED_AFTER: Final = 32
"""
The number of records that a scan reads before it checks whether it must pause to let
other requests run.
"""

RANGE_PIECE_BYTES: Final = 16 << 10
"""
The bytes of records after which one piece of a streamed range result ends.  A piece of
short records takes about half a millisecond.
"""

GROWING_RUNS: Final = 1024
"""
A long result in descending order is sent in runs of keys, which have
`RANGE_PIECE_BYTES`, or this fraction of the bytes before them if that is more.  So a
result of 4 GiB has fewer than 7,000 runs.
"""

Found = tuple[bytes, bytes]
"""A key and its encoded record, which is the `RECORD` header followed by the value."""


class TooLarge(Exception):
    """The result of a range query exceeds the memory allowed for one query."""

    limit = Limit.SORTED_RANGE_SIZE


class NoMemory(TooLarge):
    """
    A range query cannot get memory now, because other queries have used up the budget
    that all of them share (`SortMemory`).
    """

    limit = Limit.SORT_MEMORY


@define(slots=True, eq=False)
class SortMemory:
    """
    The memory budget that the range queries of a member share.

    @ivar left: the bytes still available for large results that must be held whole.
    @ivar overdraft: a lock that lets one query at a time run outside the budget, for
        queries that must not fail because their transaction may have committed.
    @ivar size: the bytes that `left` has while no query holds any.
    """

    left: int = MAX_ALL_SORTED_BYTES
    overdraft: DeferredLock = field(factory=DeferredLock)
    size: int = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.size = self.left


@frozen(slots=True)
class RangeQuery:
    """
    A request to read a range of keys, with the options of etcd's `KV.Range`.

    @ivar limit: the most records in the result; 0 for no limit.
    @ivar order: what the records are sorted by.
    @ivar descending: the direction of the sort, or None if the request gives none.
        With None, as in etcd, only the first `limit` + 1 records in key order are
        sorted.
    @ivar least_mod, most_mod, least_create, most_create: bounds for the revisions of
        the records; 0 for none.
    @ivar count_only: return no records.
    @ivar keys_only: the values are not needed, and may be missing from the result.
    """

    keys: KeyRange
    limit: int = 0
    order: Target | None = None
    descending: bool | None = None
    least_mod: int = 0
    most_mod: int = 0
    least_create: int = 0
    most_create: int = 0
    count_only: bool = False
    keys_only: bool = False

    @property
    def has_filter(self) -> bool:
        """
        Whether the query filters records by their creation or modification revisions.
        """
        return bool(
            self.least_mod or self.most_mod or self.least_create or self.most_create
        )

    @property
    def is_sorted(self) -> bool:
        """Whether the records must be sorted, because the store has another order."""
        return self.order is not None or bool(self.descending)

    def selects(self, record: bytes) -> bool:
        """
        Whether the creation and modification revisions of `record` pass the query's
        filters.
        """
        create, mod, _, _ = RECORD.unpack_from(record)
        return not (
            (self.least_mod and mod < self.least_mod)
            or (self.most_mod and mod > self.most_mod)
            or (self.least_create and create < self.least_create)
            or (self.most_create and create > self.most_create)
        )

    def rank(self, found: Found) -> Any:
        """The sort key of a record in the order that the query asks for."""
        key, record = found
        if self.order is None:
            return key
        if self.order is Target.VALUE:
            return record[RECORD.size :]
        create, mod, version, _ = RECORD.unpack_from(record)
        if self.order is Target.VERSION:
            return version
        return create if self.order is Target.CREATE else mod


@frozen(slots=True, eq=False)
class LongRange:
    """
    A range result that is too long to hold in memory, and is read from the store again
    while it is sent.

    @ivar size: the bytes of the serialized records.
    """

    size: int
    _query: RangeQuery
    _view: RangeView
    _encode: Encoder
    _runs: Sequence[KeyRange] = ()  # of a result in descending order, highest first

    def pieces(self) -> Iterator[bytes]:
        """
        Yield the result's serialized records in pieces of about `RANGE_PIECE_BYTES`,
        and then close the view of the store from which they are read.  A piece is empty
        if a slice of reading has found nothing to send yet, so that the caller can
        pause.
        """
        query, left = self._query, self.size
        if query.descending:
            read = partial(_descending, query, self._view, self._encode)
            pieces = map(b"".join, chain.from_iterable(map(read, self._runs)))
        else:
            limit = 0 if query.has_filter else query.limit
            parts = parts_of(self._view.read, query.keys, limit, RANGE_PIECE_BYTES)
            serialize = partial(_serialize, query, encode=self._encode)
            # Unlike a loop, `map` keeps no part while the client reads.
            pieces = map(b"".join, map(serialize, parts))
        for whole in pieces:
            # With a filter, only the size shows where the limit ends the result.
            piece = whole[:left]
            left -= len(piece)
            yield piece
            if not left:
                break
        self.close()

    def close(self) -> None:
        """Close the view of the store from which the result is read."""
        self._view.close()


@frozen(slots=True)
class RangeResult:
    """
    The result of a `RangeQuery`.

    @ivar count: the number of keys in the range, regardless of the query's limit and
        filters.
    @ivar more: whether the limit left out records.
    @ivar records: the records found, unless the query has serialized them.
    @ivar serialized: the records found, if the query has serialized them.
    @ivar long: the result, if it is too long to hold in memory.  The caller must close
        it.
    """

    revision: int
    count: int
    more: bool
    records: Sequence[Found] = ()
    serialized: Sequence[bytes] = ()
    long: LongRange | None = None


def _selected(query: RangeQuery, found: list[Found]) -> list[Found]:
    """The records among `found` that pass the query's filters."""
    if not query.has_filter:
        return found
    return [one for one in found if query.selects(one[1])]


def _without_values(found: list[Found]) -> list[Found]:
    """The keys of `found`, each with only the header of its record."""
    return [(key, record[: RECORD.size]) for key, record in found]


def _serialize(query: RangeQuery, part: RangePart, encode: Encoder) -> list[bytes]:
    """Serialize the records of `part` that pass the query's filters."""
    if query.has_filter:
        return encode(_selected(query, part.found()))
    return part.serialize(encode)


def _descending(
    query: RangeQuery, view: RangeView, encode: Encoder, run: KeyRange
) -> Iterator[list[bytes]]:
    """
    Serialize the selected records of the range `run`, and yield them together, last
    first.  Before that, yield an empty list wherever the caller may pause: a run has
    few records, but any number of keys between them may be absent at the revision.
    """
    # Kept in a list, so that a waiting generator does not refer to what it has yielded.
    serialized: list[list[bytes]] = [[]]
    rest: KeyRange | None = run
    while rest is not None:
        part = view.read(rest, range_part.PART_KEYS, range_part.PART_BYTES)
        serialized[0] += _serialize(query, part, encode)
        rest = part.rest
        del part
        yield serialized.pop()[::-1] if rest is None else []


@define(slots=True, eq=False)
class _Serializer:
    """
    Accumulates the serialized records of one range query in key order.  Beyond
    `MAX_KEPT_BYTES`, it only adds up their size.

    @ivar selected: the number of records that have passed the query's filters.
    """

    query: RangeQuery
    encode: Encoder
    has_committed: bool = False
    kept: list[bytes] = field(factory=list)
    selected: int = 0
    kept_bytes: int = 0
    size: int = 0
    is_long: bool = False
    sorts_all = False

    def add(self, part: RangePart) -> None:
        """Add the next part of the range to the result."""
        serialized, limit = _serialize(self.query, part, self.encode), self.query.limit
        before = self.selected
        self.selected += len(serialized)
        if limit:
            del serialized[limit - before :]
        self.size += sum(map(len, serialized))
        if not self.is_long:
            self.kept += serialized
            self.kept_bytes = self.size + len(self.kept) * OVERHEAD_BYTES
        if self.kept_bytes > MAX_KEPT_BYTES:
            self.is_long, self.kept, self.kept_bytes = True, [], 0

    def close(self) -> None:
        """Do nothing, because a result in key order needs no `SortMemory`."""

    def finish(self, view: RangeView | ChangedView, count: int) -> RangeResult:
        more = 0 < self.query.limit < self.selected
        if not self.is_long:
            return RangeResult(view.revision, count, more, serialized=self.kept)
        assert isinstance(view, RangeView), "a transaction's result is never streamed"
        try:
            view.hold()
        except Unavailable:
            # Each view beyond the limit follows a deletion of over `MAX_KEPT_BYTES`,
            # and is closed when its client has read nothing for a while.
            if not self.has_committed:
                raise
        long = LongRange(self.size, self.query, view, self.encode)
        return RangeResult(view.revision, count, more, long=long)


@define(slots=True, eq=False)
class _Run:
    """
    A short range from the key `first` to the key `last`, with the number and the
    serialized size of the records that a query selects in it.
    """

    first: bytes
    last: bytes
    count: int = 0
    size: int = 0

    @property
    def keys(self) -> KeyRange:
        """The range of the run's keys, which includes `last`."""
        return KeyRange(self.first, self.last + b"\0")


@define(slots=True, eq=False)
class _Runs:
    """
    Divides a long result in descending order of keys into short runs.  The store reads
    only forwards, so each run is read again and reversed when it is sent.

    @ivar selected: the number of records that have passed the query's filters.
    @ivar in_runs: the number of those that are in `runs`.
    @ivar read: the bytes of all keys and records so far.
    @ivar run_ends_at: the value of `read` from which a record begins a new run.
    """

    query: RangeQuery
    encode: Encoder
    runs: deque[_Run] = field(factory=deque)
    selected: int = 0
    in_runs: int = 0
    read: int = 0
    run_ends_at: int = 0
    kept_bytes = 0
    sorts_all = True

    def add(self, part: RangePart) -> None:
        """Add the next part of the range to the result."""
        query, runs = self.query, self.runs
        encoded = part.serialize(self.encode)
        for (key, record), one in zip(part.found(), encoded, strict=True):
            if not query.has_filter or query.selects(record):
                if self.read >= self.run_ends_at:
                    runs.append(_Run(key, key))
                    length = max(RANGE_PIECE_BYTES, self.read // GROWING_RUNS)
                    self.run_ends_at = self.read + length
                run = runs[-1]
                run.last, run.count, run.size = key, run.count + 1, run.size + len(one)
                self.selected += 1
                self.in_runs += 1
            self.read += len(key) + len(record)
        while query.limit and runs and self.in_runs - runs[0].count >= query.limit:
            self.in_runs -= runs.popleft().count

    async def apply_limit(self, view: RangeView | ChangedView, turns: Turns) -> None:
        """Take the records beyond the query's limit out of the lowest run's size."""
        assert isinstance(view, RangeView), "a transaction's result is never streamed"
        query = self.query
        if 0 < query.limit < self.in_runs:
            lowest = self.runs[0]
            for found in _descending(query, view, self.encode, lowest.keys):
                lowest.size -= sum(map(len, found[query.limit - self.in_runs :]))
                if not found:
                    await turns.turn()

    def close(self) -> None:
        """Do nothing, because runs need no `SortMemory`."""

    def finish(self, view: RangeView | ChangedView, count: int) -> RangeResult:
        assert isinstance(view, RangeView), "a transaction's result is never streamed"
        query, size = self.query, sum(run.size for run in self.runs)
        runs = [run.keys for run in reversed(self.runs)]
        view.hold()
        long = LongRange(size, query, view, self.encode, runs)
        more = 0 < query.limit < self.selected
        return RangeResult(view.revision, count, more, long=long)


@define(slots=True, eq=False)
class _Collector:
    """
    Accumulates and sorts the records of one range query, within the limits on memory.

    @ivar only: the keys of the result, if they are already known.
    @ivar selected: the number of records that have passed the query's filters.
    """

    query: RangeQuery
    memory: SortMemory
    only: frozenset[bytes] | None = None
    taken: int = 0  # of `memory`
    kept: list[Found] = field(factory=list)
    selected: int = 0
    kept_bytes: int = 0

    @property
    def sorts_all(self) -> bool:
        """Whether the query sorts all matching records before it applies its limit."""
        query = self.query
        return query.descending is not None or (
            query.order is not None and query.has_filter
        )

    def add(self, part: RangePart) -> None:
        """Add the next part of the range to the result."""
        self.add_found(part.found())

    def add_found(self, found: list[Found]) -> None:
        """Add the next records of the range to the result."""
        query = self.query
        found = _selected(query, found)
        before = self.selected
        self.selected += len(found)
        if query.limit and not self.sorts_all:
            most = query.limit + (query.order is not None)
            found = found[: max(0, most - before)]
        if self.only is not None:
            found = [one for one in found if one[0] in self.only]
        if query.keys_only and query.order is not Target.VALUE:
            found = _without_values(found)
        self.kept += found
        self.kept_bytes += sum([len(key) + len(record) for key, record in found])
        self.kept_bytes += len(found) * OVERHEAD_BYTES
        can_drop = self.sorts_all and 0 < query.limit < len(self.kept)
        if can_drop and (
            len(self.kept) > 2 * query.limit
            or self.kept_bytes > MAX_SORTED_BYTES * (1 + SORT_SLACK)
        ):
            self._sort()
            self._drop_beyond_limit()
            can_drop = False
        if self.kept_bytes > MAX_KEPT_BYTES:
            if not can_drop:
                self._check_size()
            self._reserve(self.kept_bytes - MAX_KEPT_BYTES - self.taken)

    def _drop_beyond_limit(self) -> None:
        dropped = self.kept[self.query.limit :]
        del self.kept[self.query.limit :]
        self.kept_bytes -= sum(
            [len(key) + len(record) + OVERHEAD_BYTES for key, record in dropped]
        )

    def _check_size(self) -> None:
        if self.kept_bytes > MAX_SORTED_BYTES:
            raise TooLarge(
                f"a range that is sorted, or read in a transaction, has"
                f" more than {MAX_SORTED_BYTES >> 20} MiB"
            )

    def _reserve(self, more: int) -> None:
        if more > self.memory.left:
            raise NoMemory(
                f"other ranges use the {self.memory.size >> 20} MiB for sorting"
            )
        self.memory.left -= more
        self.taken += more

    def close(self) -> None:
        """Return the bytes that this query reserved to the shared `SortMemory`."""
        self._reserve(-self.taken)

    def _sort(self) -> None:
        self.kept.sort(key=self.query.rank, reverse=bool(self.query.descending))

    def finish(self, view: RangeView | ChangedView, count: int) -> RangeResult:
        return self.result(view.revision, count)

    def result(self, revision: int, count: int) -> RangeResult:
        query = self.query
        more = bool(query.limit) and self.selected > query.limit
        if self.sorts_all or query.order is not None:
            self._sort()
            if query.limit:
                self._drop_beyond_limit()
                self._check_size()
        if query.keys_only and query.order is Target.VALUE:
            # Only the sort needed the values.  They must not count as a response's.
            self.kept = _without_values(self.kept)
        return RangeResult(revision, count, more, self.kept)


_AnyCollector: TypeAlias = _Collector | _Serializer | _Runs


def select(query: RangeQuery, found: list[Found], revision: int) -> RangeResult:
    """Run a query on `found`, which holds all records of its range at `revision`."""
    collector = _Collector(query, SortMemory())
    if not query.count_only:
        collector.add_found(found)
    return collector.result(revision, len(found))


async def count_keys(
    view: RangeView | ChangedView, keys: KeyRange, turns: Turns
) -> int:
    """
    Count the keys in a range, pausing regularly so that other requests can run.
    """
    counting = view.count(keys)
    while True:
        try:
            next(counting)
        except StopIteration as end:
            count: int = end.value
            return count
        if turns.is_over():
            await turns.turn()


async def last_keys(
    view: RangeView | ChangedView, keys: KeyRange, count: int, turns: Turns
) -> KeyRange:
    """
    Find an end of the range `keys` that has not many more than `count` keys, but no
    fewer, unless it is the whole range.
    """
    # The estimates are useless for keys that the index has not counted.
    total = await count_keys(view, keys, turns)
    wanted = count
    while wanted < total:
        end = KeyRange(view.start_of_last(keys, wanted), keys.high)
        if (await count_keys(view, end, turns)) >= count:
            return end
        wanted *= 4
    return keys


async def run_query(
    query: RangeQuery,
    view: RangeView | ChangedView,
    turns: Turns,
    encode: Encoder | None = None,
    memory: SortMemory | None = None,
    slot: Slot | None = None,
    has_committed: bool = False,
) -> RangeResult:
    """
    Run a range query on `view`, pausing regularly so that other requests can run.

    @param view: the state to read.  It is closed at the end, unless the result is a
        `LongRange`.
    @param encode: serializes the records of a result in key order, or of a long one in
        descending key order.  None means that the caller wants records and cannot
        stream them, so `TooLarge` is raised for a long result.
    @param memory: the budget that this query shares with other queries.
    @param slot: the request's permit, which the caller releases.  None for a query
        whose result is known to be short.
    @param has_committed: whether the query's request has changed keys, so that the
        limit on slow readers must not refuse it.
    @raise Unavailable: the result is long, and there are too many slow readers.
    """
    shared = memory or SortMemory()
    read = partial(_read, view, turns, slot)
    result = None
    try:
        if encode is not None and not query.is_sorted:
            serializer = partial(_Serializer, query, encode, has_committed)
            result = await read(query, serializer)
        elif encode is not None and query.order is None:
            # Without shared memory, a result fails as soon as it is long.
            with suppress(TooLarge):
                none = SortMemory(left=0)
                result = await read(query, partial(_Collector, query, none))
            result = result or (await read(query, partial(_Runs, query, encode)))
        else:
            result = await _read_whole(query, read, shared)
        return result
    finally:
        if result is None or result.long is None:
            view.close()


async def _read_whole(
    query: RangeQuery,
    read: Callable[[RangeQuery, Callable[[], _AnyCollector]], Wait[RangeResult]],
    memory: SortMemory,
) -> RangeResult:
    """Read a result that must be held in memory, using the function `_read`."""
    try:
        return await read(query, partial(_Collector, query, memory))
    except NoMemory:
        raise
    except TooLarge:
        has_candidates = query.limit and query.is_sorted
        if not has_candidates or query.keys_only or query.order is Target.VALUE:
            raise
    # The large values may have belonged to records that later ones displace.  So find
    # the result's keys first, and then keep the values of only those.
    bare = evolve(query, keys_only=True)
    found = await read(bare, partial(_Collector, bare, memory))
    keys = frozenset(key for key, _ in found.records)
    del found
    return await read(query, partial(_Collector, query, memory, keys))


async def _read(
    view: RangeView | ChangedView,
    turns: Turns,
    slot: Slot | None,
    query: RangeQuery,
    new_collector: Callable[[], _AnyCollector],
) -> RangeResult:
    """Pass as much of the query's range to a collector as its result needs."""
    collector = new_collector()
    try:
        keys, skipped = query.keys, 0
        is_by_key = query.order is None and not query.has_filter
        if is_by_key and query.descending and query.limit and not query.count_only:
            keys = await last_keys(view, keys, query.limit + 1, turns)
            before = KeyRange(query.keys.low, keys.low)
            skipped = await count_keys(view, before, turns)
        count = skipped
        rest: KeyRange | None = keys
        while rest is not None and (most := _wanted(query, collector)):
            has_room = slot is None or slot.is_available
            max_bytes = range_part.PART_BYTES if has_room else SMALL_READ_BYTES
            part = view.read(rest, most, max_bytes)
            count, rest = count + part.count, part.rest
            collector.add(part)
            del part  # thousands of queries may be waiting for a turn
            if slot is not None and not slot.allows(collector.kept_bytes):
                # Start again afterwards, so that waiting takes no memory.
                expected = collector.kept_bytes // collector.selected * query.limit
                collector.close()
                collector, count, rest = new_collector(), skipped, keys
                await slot.take(min(expected, MAX_KEPT_BYTES))
            if turns.is_over():
                await turns.turn()
        if rest is not None:
            count += await count_keys(view, rest, turns)
        if isinstance(collector, _Runs):
            await collector.apply_limit(view, turns)
        return collector.finish(view, count)
    finally:
        collector.close()


def _wanted(query: RangeQuery, collector: _AnyCollector) -> int:
    """How many records a query should read next; 0 if its result is complete."""
    if query.count_only:
        return 0
    if not query.limit or collector.sorts_all:
        return range_part.PART_KEYS
    # One record beyond the limit shows whether there are more.
    missing = max(0, query.limit + 1 - collector.selected)
    if missing and query.has_filter:
        return range_part.PART_KEYS
    return min(missing, range_part.PART_KEYS)


async def run_query_patiently(
    query: RangeQuery, view: ChangedView, turns: Turns, memory: SortMemory, slot: Slot
) -> RangeResult:
    """
    Run a range query that must not fail for lack of shared memory, because its
    transaction may already have committed.  If other queries have used up the budget
    `memory`, the query runs again outside that budget; only one query at a time may do
    so.

    @param view: the state to read, which a query does not close.
    @raise TooLarge: the result has more than `MAX_SORTED_BYTES`.
    """
    try:
        return await run_query(query, view, turns, memory=memory, slot=slot)
    except NoMemory:
        pass  # wait outside this block, whose traceback refers to the records
    return await wait_for(
        memory.overdraft.run(lambda: start(run_query(query, view, turns)))
    )
