"""
Counts what a command would touch if it were applied now, before it is proposed.

A dry run plans a transaction as applying it would (`kvdb.core.store.transactor`), and
drops the plan.  So it takes the same branches, and obeys the same limits.  It fetches
no records ahead, and so may pause after each one.  For an `EndLease` it counts the
keys, and reads only a sample of their records.

Rule: a dry run changes no stored data.  The store may change at each pause and before
the command is applied, so the counts are estimates.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import ClassVar, Final

from attrs import define, evolve

from kvdb.core.store.applying.pace import Pace, Work
from kvdb.core.store.commands import Command, EndLease
from kvdb.core.store.engine.base import Pair
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.engine.record_cache import RecordCache
from kvdb.core.store.keyspace import Keyspace
from kvdb.core.store.layout import RECORD_PREFIX
from kvdb.core.store.ranges.range_part import TIMED_BYTES
from kvdb.core.store.transaction import Transaction
from kvdb.core.store.transactor import Plan, plan_transaction

MAX_SKIPPED_RECORDS: Final = 16_384
"""The most deleted records that a dry run passes over in a row before it gives up.  The
engine cannot pause among them, and needs a few milliseconds for so many."""

SAMPLED_KEYS: Final = 16
"""A dry run reads the records of a lease's first so many keys, and then of one key in
so many.  Reading all would add almost half to the time of ending the lease."""


class ImpatientBatch(WriteBatch):
    """An empty batch, whose scans give up after `MAX_SKIPPED_RECORDS`."""

    __slots__ = ()

    def scan(self, low: bytes, high: bytes) -> Iterator[Pair]:
        return self.engine.try_scan(low, high, MAX_SKIPPED_RECORDS)


@define(slots=True, eq=False)
class Tally(Pace):
    """
    A `Pace` that counts what a dry run reads.

    @ivar keys: the number of keys that the command deletes, or compares in a range.
    @ivar size: the bytes of their records.
    """

    pauses_at_single_keys: ClassVar[bool] = True

    keys: int = 0
    size: int = 0

    def scan(
        self,
        scan_from: Callable[[bytes], Iterator[Pair]],
        low: bytes,
        timed_bytes: int = TIMED_BYTES,
    ) -> Iterator[Pair | None]:
        for pair in Pace.scan(self, scan_from, low, timed_bytes):
            if pair is not None:
                self.keys += 1
                self.size += len(pair[1])
            yield pair


def dry_run(keys: Keyspace, command: Command, version: int, tally: Tally) -> Work[None]:
    """
    Count in `tally` the keys that `command` would delete or compare, if it is a
    transaction or the end of a lease.

    @param version: the protocol version that all members support.
    @raise EngineError: a record cannot be read.
    @raise TooManyTombstones: a range has many keys that were deleted earlier.
    """
    # A command that names all its keys reads them through the store's cache, where
    # applying finds them.  Scans need a batch that gives up.  That batch lacks the
    # pending changes, so what it reads must stay out of the store's cache.
    if type(command) is not Transaction or command.ended_lease or command.has_ranges:
        batch = ImpatientBatch(keys.batch.engine)
        keys = evolve(keys, batch=batch, recent=RecordCache())
    match command:
        case EndLease(lease_id=lease_id):
            # The keys may be far apart, so each may need a read from the disk.
            for pair in tally.scan(
                lambda low: _sample(keys, lease_id, low), b"", timed_bytes=0
            ):
                if pair is None:
                    yield
        case Transaction():
            plan = yield from plan_transaction(keys, command, version, tally)
            if isinstance(plan, Plan):
                _count_unscanned(plan, tally)


def _sample(keys: Keyspace, lease_id: int, low: bytes) -> Iterator[Pair]:
    """
    Yield the keys of a lease from `low` on, each with its own record or with that of a
    key shortly before it.
    """
    record = b""
    for number, key in enumerate(keys.leases.keys_of(keys.batch, lease_id, low)):
        if number < SAMPLED_KEYS or number % SAMPLED_KEYS == 0:
            record = keys.batch.read(RECORD_PREFIX + key) or b""
        yield key, record


def _count_unscanned(plan: Plan, tally: Tally) -> None:
    """
    Make `tally` cover all deletions of `plan`.  A transaction finds single keys without
    a scan that `tally` could count.
    """
    sizes = [
        len(record)
        for found in plan.deleted
        if isinstance(found, list)
        for _, record in found
    ]
    tally.keys, tally.size = max(tally.keys, len(sizes)), max(tally.size, sum(sizes))
