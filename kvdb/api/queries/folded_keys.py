"""
Keys below a prefix, folded at a delimiter, as directories of files are shown.

With the prefix `/` and the delimiter `/`, the keys `/a/1`, `/a/2/x` and `/b` are `/a/`,
with 2 keys, and `/b`.

Rules:

* A folded prefix takes one search, however many keys it has.
* Its keys are counted exactly, from the index of keys, which does not read them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from attrs import frozen

from kvdb.api.queries.range_query import count_keys
from kvdb.common.key_range import KeyRange, with_prefix
from kvdb.common.lanes import Turns
from kvdb.core.store.ranges.range_view import RangeView


@frozen(slots=True)
class FoldedPrefix:
    """
    A prefix that a listing shows in place of the keys under it, like a directory.

    @ivar count: the number of keys under the prefix.
    """

    prefix: bytes
    count: int


def scan_folded(
    view: RangeView, keys: KeyRange, length: int, delimiter: bytes
) -> Iterator[tuple[bytes, bytes, bytes]]:
    """
    Yield `(prefix, key, record)` for a range in key order, grouping keys as a directory
    listing does.  Keys that are equal up to and including the next `delimiter` form a
    group, of which only the first is yielded, with the shared prefix.  A key without a
    further delimiter is yielded with an empty prefix.  A key that does not exist at the
    view's revision has an empty prefix and an empty record, and only lets the caller
    pause.

    @param length: the length of the prefix being listed; delimiters within it are
        ignored.
    """
    low: bytes | None = keys.low
    while low is not None and (keys.high is None or low < keys.high):
        rest, low = KeyRange(low, keys.high), None
        for key, record in view.scan(rest):
            end = key.find(delimiter, length)
            if end < 0 or not record:
                yield b"", key, record
                continue
            prefix = key[: end + len(delimiter)]
            yield prefix, key, record
            low = with_prefix(prefix).high
            break


async def count_folded(
    view: RangeView, prefixes: Sequence[bytes], turns: Turns
) -> Sequence[FoldedPrefix]:
    """
    Count the keys under each of `prefixes`, pausing regularly so that other requests
    can run.
    """
    counted = []
    for prefix in prefixes:
        count = await count_keys(view, with_prefix(prefix), turns)
        counted.append(FoldedPrefix(prefix, count))
        if turns.is_over():
            await turns.turn()
    return counted
