"""
A cache of how many keys remain after the recently read pages of a range.

In etcd's API each page gives the number of keys up to the end of its range.  Counting
them for every page would make the time of a list grow with the square of its length.

Rule: a count belongs to one range at one revision, so it never changes.
"""

from __future__ import annotations

from typing import Final

from attrs import define, field

from kvdb.key_range import KeyRange
from kvdb.queries.range_query import RangeQuery, RangeResult

MAX_PAGE_COUNTS: Final = 256
"""The most key counts that `PageCounts` caches; the oldest is evicted first."""

MAX_BOUNDS_BYTES: Final = 16 << 10
"""
The largest combined size of a range's start and end keys for which `PageCounts` caches
a count.
"""


@define(slots=True, eq=False)
class PageCounts:
    """
    Caches how many keys remain after a page of a range, so that a paginated list does
    not count the range again for each page.
    """

    _counts: dict[tuple[KeyRange, int], int] = field(factory=dict)

    def get(self, query: RangeQuery, revision: int) -> int | None:
        """The cached number of keys in the query's range at `revision`, or None."""
        return self._counts.get((query.keys, revision))

    def add(self, query: RangeQuery, result: RangeResult) -> None:
        """
        Cache the number of keys that follow the page `result`, for the request of the
        next page.
        """
        if not (query.is_plain and result.more):
            return
        rest = KeyRange(result.last_key + b"\0", query.keys.high)
        if len(rest.low) + len(rest.high or b"") > MAX_BOUNDS_BYTES:
            return
        self._counts[rest, result.revision] = result.count - query.limit
        if len(self._counts) > MAX_PAGE_COUNTS:
            del self._counts[next(iter(self._counts))]
