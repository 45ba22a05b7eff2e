"""
Prepares the deletion of many keys in slices, so that it takes effect in one short step.

Rules: preparing changes nothing that a reader can see; `Keyspace.remove_prepared` then
leaves the state that `Keyspace.remove` would leave for each of the keys.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import accumulate
from typing import Final

from attrs import define, field

from kvdb.common.key_range import KeyRange
from kvdb.core.store.applying.pace import Pace, Work
from kvdb.core.store.codecs.command_codec import CommandType
from kvdb.core.store.codecs.record_codec import EVENT, EXPIRED, JOINS, RECORD
from kvdb.core.store.engine.base import LongWrite, Pair
from kvdb.core.store.history import deletion_records
from kvdb.core.store.layout import RECORD_PREFIX
from kvdb.core.store.leases import Lease, abandonment_record, attachment, lease_of
from kvdb.core.store.ranges.key_index import RECENT_CHANGES, bounds_of

PREPARED_FROM_KEYS: Final = 512
"""
The number of keys from which a command's deletions are prepared in slices.  Fewer are
deleted in one turn of the reactor, which takes a few milliseconds.
"""

KEYS_AT_ONCE: Final = 64
"""The keys whose deletion is prepared between two checks of the time."""

_LEASE_BUCKETS: Final = 256
"""Leases are sorted in one bucket for each first byte of an id, to allow pauses."""

_JOINING_DELETE: Final = int(CommandType.DELETE) | JOINS


@define(slots=True, eq=False, repr=False)
class Removal:
    """
    The prepared deletion of some keys at one revision.

    @ivar write: has the changes to the engine, apart from the events.
    @ivar keys: the keys, in order.
    @ivar sizes: for each position in `keys`, and for its end, the bytes of the keys and
        values before it.
    @ivar events: the encoded event of each key, all with the flag `JOINS`.
    @ivar key_bytes: the bytes of the keys alone.
    @ivar last: the last keys with their records, as many as `KeyIndex` remembers.
    @ivar abandoned: the leases that the keys leave abandoned.
    """

    write: LongWrite
    keys: list[bytes] = field(factory=list)
    sizes: list[int] = field(factory=lambda: [0])
    events: list[bytes] = field(factory=list)
    key_bytes: int = 0
    last: list[Pair] = field(factory=list)
    abandoned: list[Lease] = field(factory=list)

    def __len__(self) -> int:
        return len(self.keys)


def prepare_removal(
    found: list[Pair],
    whole: KeyRange | None,
    leases: Mapping[int, Lease],
    revision: int,
    time_ms: int,
    write: LongWrite,
    pace: Pace,
    expired: bool = False,
) -> Work[Removal]:
    """
    Prepare the deletion of keys at `revision`.

    @param found: the keys with their current records, in order.  The list is emptied,
        so that the records are not held twice.
    @param whole: a range in which no key remains after the command; None if not known.
    @param leases: all leases, by id.
    @param expired: whether the keys are those of an expired lease.
    """
    removal = Removal(write, last=found[-RECENT_CHANGES:])
    # One marker for the range halves the time of the final write.  But each marker
    # slows reads a little until it is compacted, so short ranges get none.
    is_marked = whole is not None and len(found) >= PREPARED_FROM_KEYS
    if whole is not None and is_marked:
        write.remove_range(*bounds_of(whole))
    attached: list[list[bytes]] = [[] for _ in range(_LEASE_BUCKETS)]
    operation = _JOINING_DELETE | EXPIRED if expired else _JOINING_DELETE
    found.reverse()
    while found:
        some = found[: -KEYS_AT_ONCE - 1 : -1]
        del found[-KEYS_AT_ONCE:]
        _add(removal, some, attached, revision, time_ms, operation)
        if not is_marked:
            write.add([(RECORD_PREFIX + key, None) for key, _ in some])
        if pace.is_over():
            yield
    yield from _detach(removal, attached, leases, revision, pace)
    return removal


def _detach(
    removal: Removal,
    attached: list[list[bytes]],
    leases: Mapping[int, Lease],
    revision: int,
    pace: Pace,
) -> Work[None]:
    """
    Add to `removal` what changes for the leases of its keys, in the order of their
    ids.  Those are random, and the final write takes a third less time in order.

    @param attached: the names of the records that attach the keys, in buckets.
    """
    for bucket in attached:
        bucket.sort()
        for first in range(0, len(bucket), KEYS_AT_ONCE):
            names = bucket[first : first + KEYS_AT_ONCE]
            removal.write.add([(name, None) for name in names])
            for name in names:
                left = leases.get(lease_of(name))
                if left is not None and left.is_unclaimed:
                    removal.abandoned.append(left)
            if pace.is_over():
                yield
    for first in range(0, len(removal.abandoned), KEYS_AT_ONCE):
        some = removal.abandoned[first : first + KEYS_AT_ONCE]
        removal.write.add([abandonment_record(one, revision) for one in some])
        if pace.is_over():
            yield


def _add(
    removal: Removal,
    some: list[Pair],
    attached: list[list[bytes]],
    revision: int,
    time_ms: int,
    operation: int,
) -> None:
    """
    Add to `removal` the history and the events of deleting `some` keys, and to
    `attached` the names of the records that attach them to leases.

    @param operation: the operation byte of the events, with its flags.
    """
    changes: list[tuple[bytes, bytes | None]] = []
    add_event, pack_event = removal.events.append, EVENT.pack
    for key, record in some:
        _, previous, _, lease = RECORD.unpack_from(record)
        changes += deletion_records(key, revision, previous, record)
        add_event(pack_event(len(key), operation, previous, time_ms) + key)
        if lease:
            attached[lease >> 56].append(attachment(lease, key))
    removal.write.add(changes)
    keys = [key for key, _ in some]
    removal.keys += keys
    removal.key_bytes += sum(map(len, keys))
    header = RECORD.size
    sizes = [len(key) + len(record) - header for key, record in some]
    removal.sizes += accumulate(sizes, initial=removal.sizes.pop())
