"""
Refuses writes when disks are full, and slows them down when the engine is behind.

Both happen before a write is proposed.  Then its client can be sure that nothing was
done; and no entry that has to wait for space stands in the log before the deletions
that would free some.

Rules:

* commands that add data are refused if this member's disk is full, or if those with
  space are no majority.  So are large deletions, which first add to the history;
* a deletion is also refused if its history would not fit on this member's disk, since
  only a flush could then free the space that the flush needs;
* on a full disk, deletions wait for the engine to drop the tombstones of earlier ones,
  before these take the space that it needs to do so;
* as the engine's backlog grows, fewer bytes are proposed in a tick, so that short
  writes are hardly delayed; when it is full, nothing is proposed, appended or applied;
* writes are also slowed down while they wait for the space of discarded history.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from attrs import define, evolve, field

from kvdb.common.key_range import ALL_KEYS, KeyRange
from kvdb.core.database import NoSpace, NoSpaceForHistory
from kvdb.core.health import Condition, Health
from kvdb.core.node.storage.disk_health import DiskHealth
from kvdb.core.node.storage.log_bound import LogBound
from kvdb.core.raft.messages import Entry
from kvdb.core.store.commands import Command, Delete, EndLease, adds_data
from kvdb.core.store.engine.base import FULL_BACKLOG, SLOW_BACKLOG, EngineError
from kvdb.core.store.limits import MAX_KEY_BYTES
from kvdb.core.store.ranges.key_index import Usage
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import (
    MAX_CHANGED_KEYS,
    MAX_DELETED_BYTES,
    MAX_DELETED_KEYS,
    MAX_REPLACED_BYTES,
    DeleteKeys,
    Transaction,
)
from kvdb.core.telemetry.rate_limited_log import RateLimitedLog

SLOW_BYTES_PER_SECOND: Final = 32 << 20
"""The rate to which proposals are limited once the storage engine's backlog of data to
write to disk reaches the threshold `SLOW_BACKLOG`.  The rate falls to 0 as the backlog
approaches its maximum, `FULL_BACKLOG`."""

_KEY_COPIES: Final = 7
"""How often a deletion writes a key besides its copy in the history: in the event, the
record of the deletion, and the tombstones of those, of the key and of its lease."""

_DELETED_KEY_BYTES: Final = 200
"""The approximate bytes that those writes take for each key, besides the key itself."""

_TOMBSTONE_SHARE: Final = 8
"""On a full disk, the copies of deleted keys may take the fraction
1 / `_TOMBSTONE_SHARE` of the free space before deletions wait for a reclaim."""

_LARGEST_DELETION: Final = Usage(MAX_DELETED_KEYS, MAX_DELETED_BYTES)


@define(slots=True, eq=False)
class WriteGate:
    """
    Refuses writes while disks are full, and limits their rate while the storage engine
    is behind with writing data to disk.

    @ivar others_full: an error message that names the other voters whose full disks
        keep a majority from committing; empty if there are none.
    @ivar allowance: the bytes that may be proposed until the next tick.  The last
        proposals may exceed it, and the excess is deducted from the following
        allowances.
    @ivar space_rate: the bytes per second that the disk has space for until discarded
        history is reclaimed; `kvdb.core.node.storage.history_space` sets it.
    @ivar is_tight: whether some deletions would not fit on this member's disk.
    @ivar is_stalled: whether the storage engine accepts no writes.
    @ivar stalled_seconds: how long the engine has accepted no writes, or one flush has
        kept the log at its size limit.
    """

    _store: Store
    _disk: DiskHealth
    _log_bound: LogBound
    _health: Health
    _warnings: RateLimitedLog
    others_full: str = ""
    allowance: float = math.inf
    is_stalled: bool = False
    stalled_seconds: float = 0.0
    space_rate: float = field(default=math.inf, init=False)
    is_tight: bool = field(default=False, init=False)
    _reclaimed_cost: int = field(default=0, init=False)  # of `_deletion_cost`
    _is_behind: bool = field(default=False, init=False)
    _waits_for_space: bool = field(default=False, init=False)
    _waits_for_flush: bool = False
    _durable_index: int = 0  # as of the last tick

    def check(self, command: Command) -> None:
        """
        Check whether `command` may be proposed although a disk is full, or nearly so.
        Commands that add no data, such as deletions, are allowed as long as the free
        space still suffices to flush the store.

        @raise NoSpace: there is too little free space for the command.
        """
        full = self._disk.full or self.others_full
        if not full:
            if isinstance(command, Transaction) and not self._fits(
                _deleted_ranges(command)
            ):
                raise NoSpaceForHistory(
                    f"no space on the disk for {self._store.engines.directory} to copy"
                    " so many deleted keys to the history",
                    "Delete fewer keys at a time, or free some space.",
                )
            # Several parts of a lease may be in flight when the disk becomes full, and
            # the reserve is too small for them.
            if self._is_later_part(command) and self._has_many_tombstones():
                raise NoSpace(
                    f"no space on the disk for {self._store.engines.directory} until"
                    " that of deleted keys is reclaimed",
                    "Retry.",
                )
            return
        if not self._disk.has_reserve():
            raise NoSpace(str(full), "Free some space, or ask another member.")
        if adds_data(command):
            hint = "Delete keys or free some space, or ask another member."
            raise NoSpace(str(full), hint)
        if isinstance(command, Delete | Transaction | EndLease) and (
            self._disk.needs_flush() or self._has_many_tombstones()
        ):
            # Deleted values are copied to the history, so more deletions could use up
            # the space that the next flush or reclaim needs.
            raise NoSpace(str(full), "Retry; with --history 0, compact first.")
        if isinstance(command, Transaction) and self._deletes_much(command):
            raise NoSpaceForHistory(
                str(full),
                f"Delete at most {MAX_CHANGED_KEYS} keys and"
                f" {MAX_REPLACED_BYTES >> 20} MiB at a time, or free some space.",
            )

    def spend(self, entries: Sequence[Entry]) -> None:
        """Deduct proposed `entries` from the allowance."""
        if self.allowance < math.inf:
            self.allowance -= sum(len(entry.data) for entry in entries)

    def fit_to_space(self, command: EndLease) -> EndLease:
        """
        Return `command` in a form that deletes few keys at a time if space is short.
        Unlike a deletion it cannot be refused, since the lease would never end.
        """
        is_full = self._disk.full or self.others_full
        # The size of a lease's keys is unknown, so all keys stand in for them.
        is_short = is_full or (
            self.is_tight
            and (self._is_later_part(command) or not self._fits([ALL_KEYS]))
        )
        if is_short:
            return evolve(command, is_short_of_space=True)
        return command

    def _is_later_part(self, command: Command) -> bool:
        """Whether `command` ends a lease that has already lost some of its keys."""
        if not isinstance(command, EndLease):
            return False
        lease = self._store.leases.by_id.get(command.lease_id)
        return lease is not None and lease.is_ending

    def note_reclaimed(self) -> None:
        """Record that no more space is about to come back from earlier deletions."""
        self._reclaimed_cost = self._deletion_cost()

    def _has_many_tombstones(self) -> bool:
        """Whether deletions are too far ahead of the engine's reclaim."""
        cost = self._deletion_cost() - self._reclaimed_cost
        return cost > max(0, self._disk.flush_room()) // _TOMBSTONE_SHARE

    def _deletion_cost(self) -> int:
        """
        The bytes that all deletions have written for their keys, less those of the
        deleted records, which a reclaim no longer needs space to rewrite.
        """
        return _KEY_COPIES * self._store.deleted_key_bytes - self._store.deleted_bytes

    def _fits(self, deleted: Iterable[KeyRange]) -> bool:
        """
        Estimate whether the store can still be flushed after these ranges were deleted.
        The reserve of a disk that is not full does not ensure that: it follows the size
        of the compressed files, in which each key stands once.
        """
        store, room = self._store, self._disk.flush_room()
        is_over = store.time_limit()
        with suppress(EngineError):  # the engine has recorded it
            for keys in deleted:
                if keys.is_one_key:
                    continue
                begun = store.begin_usage(keys)
                usage = _LARGEST_DELETION if begun is None else begun[0]
                first = store.read(keys, 1, 1).found()
                room -= _written_by_deletion(usage, len(first[0][0]) if first else 0)
                if room < 0 or is_over():
                    break
        return room >= 0

    def _deletes_much(self, transaction: Transaction) -> bool:
        """
        Whether the history of what `transaction` may delete could exceed the space that
        a full disk keeps in reserve.  A flush that does not fit ends the process.
        """
        keys = size = 0
        for deleted in _deleted_ranges(transaction):
            usage = self._usage(deleted)
            if usage is None:
                return True  # too many keys to count at once
            keys, size = keys + usage.keys, size + usage.size
            if keys > MAX_CHANGED_KEYS or (keys > 1 and size > MAX_REPLACED_BYTES):
                return True
        return False

    def _usage(self, keys: KeyRange) -> Usage | None:
        """Like `Store.usage`, which would divide its index at each single key."""
        if not keys.is_one_key:
            return self._store.usage(keys)
        record = self._store.get(keys.low)
        return Usage(1, len(keys.low) + len(record.value)) if record else Usage(0, 0)

    @property
    def why_slow(self) -> str:
        """
        A sentence that explains why writes are being slowed down, or empty if they are
        not.
        """
        if self._waits_for_space:
            return (
                f"writes are slowed down: the store in {self._store.engines.directory}"
                " needs the space of discarded history, which is being reclaimed.  If"
                " that lasts, enlarge the disk"
            )
        if not (self._is_behind or self._waits_for_flush):
            return ""
        return (
            f"writes are slowed down: the store in {self._store.engines.directory} gets"
            " them faster than its disk takes them.  Check the disk, or write less"
        )

    def ticked(self, seconds: float, full_voters: Sequence[int]) -> None:
        """
        Check whether full disks on other members prevent commits, and set how many
        bytes may be proposed until the next tick of the timer, depending on how far the
        storage engine is behind with writing to disk.

        @param seconds: the length of a tick.
        @param full_voters: the other voters whose disks are full, if no majority can
            commit without them.
        """
        voters = ", ".join(map(str, full_voters))
        self.others_full = voters and f"no space on the disks of members {voters}"
        most = _written_by_deletion(_LARGEST_DELETION, MAX_KEY_BYTES)
        self.is_tight = self._disk.flush_room() < most
        backlog = self._store.engine.backlog
        self.is_stalled = backlog >= FULL_BACKLOG
        # A member whose files are gone compacts nothing, so no write waits for that.
        compacts = Condition.DATA_GONE not in self._health.conditions
        # A hung flush stops writes at the log's bound, before the backlog is full.
        self._waits_for_flush = (
            compacts
            and self._store.flushing
            and self._store.durable_index == self._durable_index
            and self._log_bound.is_reached()
        )
        self._durable_index = self._store.durable_index
        is_waiting = self.is_stalled or self._waits_for_flush
        self.stalled_seconds = self.stalled_seconds + seconds if is_waiting else 0
        rate = self.space_rate if compacts else math.inf
        self._is_behind = backlog >= SLOW_BACKLOG
        is_used_up = rate < math.inf and self.allowance <= 0
        self._waits_for_space = is_used_up and not (self._is_behind or is_waiting)
        if self._is_behind:
            part = max(0.0, FULL_BACKLOG - backlog) / (FULL_BACKLOG - SLOW_BACKLOG)
            rate = min(rate, SLOW_BYTES_PER_SECOND * part**2)
        self.allowance = min(self.allowance, 0) + rate * seconds
        if self._is_behind:
            self._warnings.warn("backlog", self.why_slow)


def _written_by_deletion(usage: Usage, key_bytes: int) -> int:
    """
    The approximate bytes that one command writes to the store when it deletes a range
    with this `usage`, whose keys are about `key_bytes` long.
    """
    keys, size = min(usage.keys, MAX_DELETED_KEYS), min(usage.size, MAX_DELETED_BYTES)
    # Twice, because the engine may rewrite the copies before they are all swept.
    copies = 2 * _KEY_COPIES * min(keys * key_bytes, size)
    return size + copies + keys * _DELETED_KEY_BYTES


def _deleted_ranges(transaction: Transaction) -> Iterator[KeyRange]:
    """Yield the ranges of keys that any branch of `transaction` deletes."""
    for step in (*transaction.success, *transaction.failure):
        if isinstance(step, Transaction):
            yield from _deleted_ranges(step)
        elif isinstance(step, DeleteKeys):
            yield step.keys
