"""
Reads of ranges, with the options of etcd v3's `KV.Range`.

::

    RangeQuery --run--> a view of the store --slices--> RangeResult: few records, or
                                                        LongRange: read a second time
                                                        while the client receives it

Rules:

* A query sees one revision.
* A turn of the reactor reads for about a millisecond (`kvdb.http.turns`), whatever the
  size of the range.
* At most `MAX_KEPT_BYTES` are kept for one query.  A longer result in key order is read
  again from the same view as it is sent; one in another order may have up to
  `MAX_SORTED_BYTES`, if there is memory for it (`SortMemory`).
* At most `MAX_LARGE_QUERIES` keep more than `SMALL_RANGE_BYTES`.  Others wait for one
  of them to finish, which never depends on a client.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from attrs import define, field, frozen
from twisted.internet.defer import DeferredLock, DeferredSemaphore, inlineCallbacks

from kvdb.http.turns import Steps, Turns
from kvdb.key_range import KeyRange
from kvdb.store.range_view import RangeView
from kvdb.store.record_codec import RECORD
from kvdb.store.transaction import Target
from kvdb.telemetry.limits import Limit

MAX_KEPT_BYTES: Final = 4 << 20
"""
The bytes of keys and records that one query in key order holds in memory.  A longer
result is read again while it is sent.
"""

MAX_SORTED_BYTES: Final = 32 << 20
"""
The most bytes of keys and records that one query may hold when it sorts its result or
runs in a transaction.
"""

MAX_ALL_SORTED_BYTES: Final = 128 << 20
"""
The bytes that all range queries of a member may hold together, beyond the
`MAX_KEPT_BYTES` that each may hold anyway.
"""

SMALL_RANGE_BYTES: Final = 32 << 10
"""
The bytes of keys and records that a range query may hold without waiting for a `Slot`,
one of a limited number of permits to hold more.
"""

MAX_LARGE_QUERIES: Final = 64
"""
The most queries that may each hold more than `SMALL_RANGE_BYTES` at the same time.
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

CHECKED_BYTES: Final = 256 << 10
"""
The bytes of records after which a scan checks whether it must pause to let other
requests run, even if it has read fewer than `CHECKED_AFTER` records.
"""

MEASURED_TOGETHER: Final = 128
"""
The number of records whose serialized size is computed in one step, when a range result
is too long to hold in memory but its total size is needed before it is sent.
"""

RANGE_PIECE_BYTES: Final = 16 << 10
"""
The bytes of records after which one piece of a streamed range result ends.  A piece of
short records takes about half a millisecond.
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
    @ivar slots: a semaphore with a token for each query that may hold more than
        `SMALL_RANGE_BYTES`.
    @ivar overdraft: a lock that lets one query at a time run outside the budget, for
        queries that must not fail because their transaction may have committed.
    """

    left: int = MAX_ALL_SORTED_BYTES
    slots: DeferredSemaphore = field(
        factory=lambda: DeferredSemaphore(MAX_LARGE_QUERIES)
    )
    overdraft: DeferredLock = field(factory=DeferredLock)


@define(slots=True, eq=False)
class Slot:
    """
    A permit for one request to hold more than `SMALL_RANGE_BYTES` of records in memory.
    A member has `MAX_LARGE_QUERIES` of these permits.
    """

    _memory: SortMemory
    is_taken: bool = False

    @inlineCallbacks
    def take(self, turns: Turns) -> Steps[None]:
        """
        Wait until the request has one of the limited permits to hold a large range
        result in memory.
        """
        if not self.is_taken:
            yield self._memory.slots.acquire()
            self.is_taken = True
            yield turns.turn()

    def release(self) -> None:
        """
        Release the request's permit to hold a large range result, if it has one, so
        that a waiting query can continue.
        """
        if self.is_taken:
            self.is_taken = False
            self._memory.slots.release()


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
    def is_plain(self) -> bool:
        """
        Whether the query returns simply the first records of its range in key order: it
        does not sort, filter or only count.
        """
        is_sorted = self.order is not None or self.descending
        return not (is_sorted or self.has_filter or self.count_only)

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

    @ivar size: the size of the records in the response, as computed by the `measure`
        given to `run_query`.
    """

    size: int
    _query: RangeQuery
    _view: RangeView

    def pieces(self) -> Iterator[Sequence[Found]]:
        """
        Yield the result's records in pieces of about `RANGE_PIECE_BYTES`, and then
        close the view of the store from which they are read.
        """
        query = self._query
        found: Iterator[Found] = self._view.scan(query.keys)
        if query.has_filter:
            found = (one for one in found if query.selects(one[1]))
        if query.limit:
            found = islice(found, query.limit)
        piece: list[Found] = []
        size = 0
        for one in found:
            piece.append(one)
            size += len(one[0]) + len(one[1])
            if size >= RANGE_PIECE_BYTES:
                yield piece
                piece, size = [], 0
        if piece:
            yield piece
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
    @ivar records: the records found; None if they are too many to hold in memory.  They
        are then read from the `LongRange` in `long`, which the caller must close.
    @ivar last_key: the key of the result's last record; empty if the result has none.
    """

    revision: int
    count: int
    more: bool
    records: Sequence[Found] | None
    long: LongRange | None = None
    last_key: bytes = b""


@define(slots=True, eq=False)
class _Collector:
    """
    Accumulates the records of one range query, within the limits on memory.

    @param measure: returns the size of records in the response.
    """

    query: RangeQuery
    measure: Callable[[Sequence[Found]], int] | None
    memory: SortMemory
    taken: int = 0  # of `memory`
    kept: list[Found] = field(factory=list)
    selected: int = 0
    kept_bytes: int = 0
    measured: int = 0
    last_measured: bytes = b""  # its key
    is_long: bool = False

    @property
    def sorts_all(self) -> bool:
        """Whether the query sorts all matching records before it applies its limit."""
        query = self.query
        return query.descending is not None or (
            query.order is not None and query.has_filter
        )

    def add(self, found: list[Found]) -> None:
        """Add the next records that passed the query's filters to the result."""
        query = self.query
        before = self.selected
        self.selected += len(found)
        if query.limit and not self.sorts_all:
            most = query.limit + (query.order is not None)
            found = found[: max(0, most - before)]
        if query.keys_only and query.order is not Target.VALUE:
            found = [(key, record[: RECORD.size]) for key, record in found]
        self.kept += found
        self.kept_bytes += sum([len(key) + len(record) for key, record in found])
        self.kept_bytes += len(found) * OVERHEAD_BYTES
        if self.sorts_all and query.limit and len(self.kept) > 2 * query.limit:
            self._sort()
            del self.kept[query.limit :]
            self.kept_bytes = sum(
                len(key) + len(record) + OVERHEAD_BYTES for key, record in self.kept
            )
        if not self.is_long and self.kept_bytes > MAX_KEPT_BYTES:
            self._overflow()

    def _overflow(self) -> None:
        query = self.query
        if self.sorts_all or query.order is not None or self.measure is None:
            if self.kept_bytes > MAX_SORTED_BYTES:
                raise TooLarge(
                    f"a range that is sorted, or read in a transaction, has"
                    f" more than {MAX_SORTED_BYTES >> 20} MiB"
                )
            self._reserve(self.kept_bytes - MAX_KEPT_BYTES - self.taken)
            return
        self.is_long = True

    def _reserve(self, more: int) -> None:
        if more > self.memory.left:
            raise NoMemory(
                f"other ranges use the {MAX_ALL_SORTED_BYTES >> 20} MiB for sorting"
            )
        self.memory.left -= more
        self.taken += more

    def close(self) -> None:
        """Return the bytes that this query reserved to the shared `SortMemory`."""
        self._reserve(-self.taken)

    @property
    def has_backlog(self) -> bool:
        """
        Whether the result is too long to hold in memory, and enough records have
        accumulated that `measure_some` should add up their serialized size and drop
        them.
        """
        return self.is_long and (
            len(self.kept) >= MEASURED_TOGETHER or self.kept_bytes > MAX_KEPT_BYTES
        )

    def measure_some(self) -> None:
        """
        Add the serialized size of the oldest collected records to `measured`, and drop
        those records.  A result that is too long to hold in memory is only measured
        now, and is read again when it is sent.
        """
        assert self.measure is not None, "a long result without a measure"
        some = self.kept[:MEASURED_TOGETHER]
        del self.kept[:MEASURED_TOGETHER]
        self.measured += self.measure(some)
        if some:
            self.last_measured = some[-1][0]
        self.kept_bytes -= sum([len(key) + len(record) for key, record in some])
        self.kept_bytes -= len(some) * OVERHEAD_BYTES

    def _sort(self) -> None:
        self.kept.sort(key=self.query.rank, reverse=bool(self.query.descending))

    def finish(self, view: RangeView, count: int) -> RangeResult:
        query = self.query
        if query.count_only:
            return RangeResult(view.revision, count, False, [])
        more = bool(query.limit) and self.selected > query.limit
        if self.is_long:
            self.measure_some()
            view.hold()
            long = LongRange(self.measured, query, view)
            return RangeResult(
                view.revision, count, more, None, long, self.last_measured
            )
        if self.sorts_all or query.order is not None:
            self._sort()
            if query.limit:
                del self.kept[query.limit :]
        last_key = self.kept[-1][0] if self.kept else b""
        return RangeResult(view.revision, count, more, self.kept, None, last_key)


def select(query: RangeQuery, found: list[Found], revision: int) -> RangeResult:
    """Run a query on `found`, which holds all records of its range at `revision`."""
    if query.count_only:
        return RangeResult(revision, len(found), False, [])
    collector = _Collector(query, None, SortMemory())
    collector.add([one for one in found if query.selects(one[1])])
    more = 0 < query.limit < collector.selected
    if collector.sorts_all or query.order is not None:
        collector.kept.sort(key=query.rank, reverse=bool(query.descending))
    return RangeResult(
        revision, len(found), more, collector.kept[: query.limit or None]
    )


def next_slice(scan: Iterator[Found], most: int, max_bytes: int) -> list[Found]:
    """
    Take up to `most` records from `scan`, stopping early once they exceed `max_bytes`.
    """
    found: list[Found] = []
    size = 0
    for one in scan:
        found.append(one)
        size += len(one[1])
        if len(found) >= most or size > max_bytes:
            break
    return found


@inlineCallbacks
def run_query(
    query: RangeQuery,
    view: RangeView,
    turns: Turns,
    measure: Callable[[Sequence[Found]], int] | None = None,
    memory: SortMemory | None = None,
    known_count: int | None = None,
    slot: Slot | None = None,
) -> Steps[RangeResult]:
    """
    Run a range query on `view`, pausing regularly so that other requests can run.

    @param view: the state to read.  It is closed at the end, unless the result is a
        `LongRange`.
    @param measure: returns the size of records in the response.  None means that the
        caller cannot stream a long result, so `TooLarge` is raised for one.
    @param memory: the budget that this query shares with other queries.
    @param known_count: the number of keys in the range, which saves reading them all.
    @param slot: the permit to hold a large result, if several queries of one request
        share it; the caller then releases it.
    @raise Unavailable: the result is long, and there are too many slow readers.
    """

    def begin_scan() -> Iterator[Found]:
        scan = view.scan(query.keys)
        if known_count and query.limit and query.is_plain:
            return islice(scan, min(query.limit + 1, known_count))
        return scan

    memory = memory or SortMemory()
    own_slot = Slot(memory)
    slot = slot or own_slot
    collector = _Collector(query, measure, memory)
    result = None
    try:
        count, scan = 0, begin_scan()
        while found := next_slice(scan, CHECKED_AFTER, CHECKED_BYTES):
            count += len(found)
            if not query.count_only:
                if query.has_filter:
                    found = [one for one in found if query.selects(one[1])]
                collector.add(found)
            del found  # thousands of queries may be waiting for a turn
            if collector.kept_bytes > SMALL_RANGE_BYTES and not slot.is_taken:
                if not memory.slots.tokens:
                    # Start again afterwards, so that waiting takes no memory.
                    collector.close()
                    collector = _Collector(query, measure, memory)
                    count, scan = 0, begin_scan()
                yield slot.take(turns)
            while collector.has_backlog:
                collector.measure_some()
                if turns.is_over():
                    yield turns.turn()
            if turns.is_over():
                yield turns.turn()
        result = collector.finish(view, known_count or count)
        return result
    finally:
        collector.close()
        if result is None or result.long is None:
            view.close()
        own_slot.release()


@inlineCallbacks
def run_query_patiently(
    query: RangeQuery, view: RangeView, turns: Turns, memory: SortMemory, slot: Slot
) -> Steps[RangeResult]:
    """
    Run a range query that must not fail for lack of shared memory, because its
    transaction may already have committed.  If other queries have used up the budget
    `memory`, the query runs again outside that budget; only one query at a time may do
    so.

    @param view: a view that can still be read after `close`, such as a `ChangedView`.
    @raise TooLarge: the result has more than `MAX_SORTED_BYTES`.
    """
    result: RangeResult
    try:
        result = yield run_query(query, view, turns, memory=memory, slot=slot)
        return result
    except NoMemory:
        pass  # wait outside this block, whose traceback refers to the records
    result = yield memory.overdraft.run(run_query, query, view, turns)
    return result
