"""
The record of a member that the cluster has replaced by itself (`--rejoin`).

A replacement takes two entries: the removal of the member that has lost its data, and
the addition of its successor at the same peer URL.  The removal leaves this record, so
that any leader can make the addition, and so that the old data directory is recognized
whenever it returns.  A removal by an operator leaves none.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Final

from attrs import frozen

from kvdb.core.store.commands import Member

SERIES_SECONDS: Final = 24 * 3600
"""
The seconds after a replacement within which that of its successor counts as the
next in a row.  The value must be equal on all members, so changing it requires a new
store format.
"""

_FIXED: Final = struct.Struct(">QQQI?")


@frozen(slots=True, kw_only=True)
class Replacement:
    """
    What the cluster remembers of a member that it has removed in order to replace it.

    @ivar url: the member's peer URL, which its successor gets.
    @ivar replica: whether the member was a replica, which its successor is too.
    @ivar instance_id: the id of the member's data directory; 0 if none was recorded.
    @ivar time_ms: the time of the removal, in milliseconds since 1970.
    @ivar count: the number of replacements in a row that ends with this one.
    @ivar successor: the id of the member that took its place; 0 until one is added.
    """

    url: str
    replica: bool
    instance_id: int
    time_ms: int
    count: int
    successor: int = 0

    def is_recent(self, time_ms: int) -> bool:
        """Whether this replacement is within `SERIES_SECONDS` of `time_ms`."""
        return abs(time_ms - self.time_ms) < 1000 * SERIES_SECONDS


def replacement_of(
    member: Member, time_ms: int, earlier: Mapping[int, Replacement]
) -> Replacement:
    """Return the record that replacing `member` at the time `time_ms` leaves."""
    counts = [
        one.count
        for one in earlier.values()
        if one.successor == member.id and one.is_recent(time_ms)
    ]
    return Replacement(
        url=member.url,
        replica=member.replica,
        instance_id=member.instance_id,
        time_ms=time_ms,
        count=max(counts, default=0) + 1,
    )


def unfinished(
    replacements: Mapping[int, Replacement], members: Mapping[int, Member]
) -> dict[int, Replacement]:
    """
    Return those of `replacements` whose successor is not added yet, or has yet to vote.
    A replica has only to be met, and a successor that was removed is not awaited.
    """

    def is_awaited(successor: int) -> bool:
        member = members.get(successor)
        if member is None:
            return not successor
        return not member.instance_id if member.replica else member.learner

    return {n: one for n, one in replacements.items() if is_awaited(one.successor)}


def encode_replacement(one: Replacement) -> bytes:
    """Encode a replacement as the value of the removed member's engine record."""
    numbers = one.instance_id, one.successor, one.time_ms, one.count, one.replica
    return _FIXED.pack(*numbers) + one.url.encode()


def decode_replacement(data: bytes) -> Replacement:
    """
    Decode the value of a replaced member's engine record.

    @raise ValueError, struct.error: the value is damaged.
    """
    instance_id, successor, time_ms, count, replica = _FIXED.unpack_from(data)
    return Replacement(
        url=data[_FIXED.size :].decode(),
        replica=replica,
        instance_id=instance_id,
        time_ms=time_ms,
        count=count,
        successor=successor,
    )
