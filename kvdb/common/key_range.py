"""
Ranges of keys, as the API of etcd v3 defines them: all keys from a first one up to, but
not including, a last one.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final

from attrs import frozen

_LOW: Final = attrgetter("low")


@frozen(slots=True)
class KeyRange:
    """
    The keys with `low <= key < high`, in the order of their bytes.

    @ivar high: None if there is no upper limit.
    """

    low: bytes
    high: bytes | None

    def __contains__(self, key: bytes) -> bool:
        return self.low <= key and (self.high is None or key < self.high)

    @property
    def is_one_key(self) -> bool:
        """Whether the range contains only the key `low`."""
        return self.high == self.low + b"\0"

    def contains(self, other: KeyRange) -> bool:
        """Whether every key of the range `other` is in this range."""
        return self.low <= other.low and (
            self.high is None or (other.high is not None and other.high <= self.high)
        )


def merged(ranges: Iterable[KeyRange]) -> Sequence[KeyRange]:
    """
    Return sorted ranges that cover the same keys as `ranges`, and that neither overlap
    nor touch each other.
    """
    found: list[KeyRange] = []
    for one in sorted(ranges, key=lambda one: one.low):
        if not found or (found[-1].high is not None and found[-1].high < one.low):
            found.append(one)
        elif not found[-1].contains(one):
            found[-1] = KeyRange(found[-1].low, one.high)
    return found


def range_at(ranges: Sequence[KeyRange], key: bytes) -> KeyRange | None:
    """
    Return the last range that begins at or before `key`; None if there is none.
    `ranges` must be a result of `merged`.
    """
    place = bisect_right(ranges, key, key=_LOW)
    return ranges[place - 1] if place else None


def covers(ranges: Sequence[KeyRange], wanted: KeyRange) -> bool:
    """Whether every key of `wanted` is in one of `ranges`, a result of `merged`."""
    # Every request with accounts comes here, so this calls no other function.
    if not (place := bisect_right(ranges, wanted.low, key=_LOW)):
        return False
    end, high = ranges[place - 1].high, wanted.high
    return end is None or (high is not None and (high <= end or high <= wanted.low))


ALL_KEYS: Final = KeyRange(b"", None)


def one_key(key: bytes) -> KeyRange:
    """The range that contains only `key`."""
    return KeyRange(key, key + b"\0")


def with_prefix(prefix: bytes) -> KeyRange:
    """Return the range of all keys that begin with `prefix`."""
    bare = prefix.rstrip(b"\xff")
    if not bare:
        return KeyRange(prefix, None)
    return KeyRange(prefix, bare[:-1] + bytes([bare[-1] + 1]))
