"""
Keys below a prefix, folded at a delimiter, as directories of files are shown.

With the prefix `/` and the delimiter `/`, the keys `/a/1`, `/a/2/x` and `/b` are `/a/`,
with 2 keys, and `/b`.

Rules:

* A folded prefix takes one search, however many keys it has.
* Its keys are counted up to `MAX_COUNT`, and as far as its share of `COUNTED_BYTES`
  allows: so a page costs about the same in a store of any size.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from attrs import frozen
from twisted.internet.defer import inlineCallbacks

from kvdb.http.turns import Steps, Turns
from kvdb.key_range import KeyRange, with_prefix
from kvdb.queries.range_query import CHECKED_AFTER, OVERHEAD_BYTES
from kvdb.store.range_view import RangeView

MAX_COUNT: Final = 1000
"""
The most keys that a listing counts under one prefix that it shows in place of those
keys, like a directory.
"""

COUNTED_BYTES: Final = 8 << 20
"""
The budget, in bytes of keys and records, for counting the keys under all the prefixes
that one page of a listing shows like directories.  Each record counts `OVERHEAD_BYTES`
extra, and the last record of a prefix may exceed the budget.
"""


@frozen(slots=True)
class FoldedPrefix:
    """
    A prefix that a listing shows in place of the keys under it, like a directory.

    @ivar count: the number of keys counted under the prefix.
    @ivar has_more: whether counting stopped before the prefix's last key.
    """

    prefix: bytes
    count: int
    has_more: bool


def scan_folded(
    view: RangeView, keys: KeyRange, length: int, delimiter: bytes
) -> Iterator[tuple[bytes, bytes, bytes]]:
    """
    Yield `(prefix, key, record)` for a range in key order, grouping keys as a directory
    listing does.  Keys that are equal up to and including the next `delimiter` form a
    group, of which only the first is yielded, with the shared prefix.  A key without a
    further delimiter is yielded with an empty prefix.

    @param length: the length of the prefix being listed; delimiters within it are
        ignored.
    """
    low: bytes | None = keys.low
    while low is not None and (keys.high is None or low < keys.high):
        rest, low = KeyRange(low, keys.high), None
        for key, record in view.scan(rest):
            end = key.find(delimiter, length)
            if end < 0:
                yield b"", key, record
                continue
            prefix = key[: end + len(delimiter)]
            yield prefix, key, record
            low = with_prefix(prefix).high
            break


@inlineCallbacks
def count_folded(
    view: RangeView, prefixes: Sequence[bytes], turns: Turns
) -> Steps[Sequence[FoldedPrefix]]:
    """
    Count the keys under each of `prefixes`, up to `MAX_COUNT` each, pausing regularly
    so that other requests can run.
    """
    counted = []
    left = COUNTED_BYTES
    for index, prefix in enumerate(prefixes):
        share = left // (len(prefixes) - index)
        count = size = 0
        has_more = False
        for key, record in view.scan(with_prefix(prefix)):
            if count == MAX_COUNT or size > share:
                has_more = True
                break
            count += 1
            size += len(key) + len(record) + OVERHEAD_BYTES
            if not count % CHECKED_AFTER and turns.is_over():
                yield turns.turn()
        left = max(0, left - size)
        counted.append(FoldedPrefix(prefix, count, has_more))
        if turns.is_over():
            yield turns.turn()
    return counted
