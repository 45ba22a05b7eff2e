"""
Leases: keys attached to a lease are deleted when it ends.

=====  =======================================  ==================================
``l``  lease id                                 the lease
``a``  lease id, then key                       nothing: the key is attached
``mt``                                          `LeaseTable.clock_ms`
=====  =======================================  ==================================

The store does not know the time: each member measures how long ago it applied the last
renewal of a lease, and a leader proposes the end of those that are due
(`kvdb.node.leases.lease_expiry`).  For members that restart, leaders record how time
passes.

Rules: a lease expires only if it has not been renewed since the leader decided to end
it (the index of the last renewal shows that, also when the id has been reused for a new
lease); a lease that is ending cannot be renewed, and no key can be attached to it; the
number of leases is limited.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, insort
from collections.abc import Iterator
from typing import Final

from attrs import Factory, define, evolve, field

from kvdb.common.key_range import with_prefix
from kvdb.store.commands import (
    GrantLease,
    Outcome,
    OutcomeStatus,
    Reason,
)
from kvdb.store.engine.base import Engine
from kvdb.store.engine.batch import WriteBatch

MAX_LEASES: Final = 500_000
"""
The maximum number of leases at one time.  All leases are kept in memory, at about 200
bytes each.  The limit must be equal on all members, so changing it requires a new store
format.
"""

MAX_CLOCK_STEP_MS: Final = 3000
"""
The most milliseconds by which one command advances the lease clock, the replicated
count of elapsed time from which a restarted member learns the age of leases.  The limit
must be equal on all members, so changing it requires a new store format.
"""

CLOCK_KEY: Final = b"mt"
_LEASE: Final = struct.Struct(">QQQB")
_U64: Final = struct.Struct(">Q")


@define(slots=True, unsafe_hash=True)
class Lease:
    """
    A granted lease: its time to live, and when it was last renewed.

    @ivar ttl: the seconds for which the lease lasts after each renewal.
    @ivar renewed_ms: the replicated count of elapsed milliseconds
        (`LeaseTable.clock_ms`) at the grant or the last renewal.
    @ivar renewed_index: the index of the entry with the grant or the last renewal.
    @ivar is_ending: whether some of the lease's keys are deleted, and the rest will be.
    """

    id: int
    ttl: int
    renewed_ms: int
    renewed_index: int
    is_ending: bool = False


def encode_lease(lease: Lease) -> bytes:
    """Encode a lease as the value of an engine record, whose key holds the lease id."""
    return _LEASE.pack(
        lease.ttl, lease.renewed_ms, lease.renewed_index, lease.is_ending
    )


def decode_lease(lease_id: int, data: bytes) -> Lease:
    """Decode the lease `lease_id` from the value of its engine record."""
    ttl, renewed_ms, index, is_ending = _LEASE.unpack(data)
    return Lease(lease_id, ttl, renewed_ms, index, bool(is_ending))


@define(slots=True, eq=False)
class LeaseTable:
    """
    All leases, kept in memory and written through to the engine.

    @ivar by_id: the leases, by id.
    @ivar changed: the ids of leases that were granted, renewed or ended and whose
        expiry the member has yet to reschedule; `kvdb.node.leases.lease_expiry` removes
        them.
    @ivar clock_ms: the lease clock: the milliseconds that leaders have recorded in the
        log as elapsed, from which a restarted member learns the age of leases.
    @ivar removed: the number of leases that have ended since the table was loaded.
    """

    by_id: dict[int, Lease] = field(factory=dict)
    changed: dict[int, None] = field(factory=dict)
    clock_ms: int = 0
    removed: int = field(default=0, init=False)
    # The keys of `by_id` in order, for `page`.
    _ids: list[int] = field(
        default=Factory(lambda self: sorted(self.by_id), takes_self=True),
        init=False,
        repr=False,
    )

    @classmethod
    def load(cls, engine: Engine) -> LeaseTable:
        """Load the leases from an engine."""
        found = {}
        for key, data in engine.scan(b"l", b"m"):
            lease_id = _U64.unpack(key[1:])[0]
            found[lease_id] = decode_lease(lease_id, data)
        clock = engine.get(CLOCK_KEY)
        clock_ms = 0 if clock is None else _U64.unpack(clock)[0]
        return cls(found, dict.fromkeys(found), clock_ms)

    def page(self, start: int, limit: int) -> list[Lease]:
        """The first `limit` leases whose id is at least `start`, in order of ids."""
        first = bisect_left(self._ids, start)
        return [self.by_id[one] for one in self._ids[first : first + limit]]

    def is_usable(self, lease_id: int) -> bool:
        """Whether keys can be attached to a lease."""
        lease = self.by_id.get(lease_id)
        return lease is not None and not lease.is_ending

    def grant(self, batch: WriteBatch, command: GrantLease, index: int) -> Outcome:
        """
        Create a lease, unless its id is in use or there are too many leases.

        @param index: the index of the entry that is being applied.
        """
        if command.lease_id in self.by_id:
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.LEASE_EXISTS)
        if len(self.by_id) >= MAX_LEASES:
            return Outcome(OutcomeStatus.REFUSED, reason=Reason.TOO_MANY_LEASES)
        self._put(batch, Lease(command.lease_id, command.ttl, self.clock_ms, index))
        insort(self._ids, command.lease_id)
        return Outcome(OutcomeStatus.DONE)

    def renew(self, batch: WriteBatch, lease_id: int, index: int) -> bool:
        """
        Restart a lease's time to live; return False if the lease has ended or is
        ending.

        @param index: the index of the entry that is being applied.
        """
        lease = self.by_id.get(lease_id)
        if lease is None or lease.is_ending:
            return False
        self._put(batch, Lease(lease_id, lease.ttl, self.clock_ms, index))
        return True

    def advance(self, batch: WriteBatch, milliseconds: int) -> Outcome:
        """
        Add `milliseconds`, but at most `MAX_CLOCK_STEP_MS`, to the replicated count of
        elapsed time by which the age of leases is measured.
        """
        self.clock_ms += min(milliseconds, MAX_CLOCK_STEP_MS)
        batch.changes[CLOCK_KEY] = _U64.pack(self.clock_ms)
        return Outcome(OutcomeStatus.DONE)

    def ms_since_renewal(self, lease: Lease) -> int:
        """
        A lower bound on the milliseconds since a lease was last renewed.

        The time comes from a replicated clock that leaders advance in steps of at most
        `MAX_CLOCK_STEP_MS`.  One such step is subtracted, because the first step after
        the renewal may include time from before the renewal.
        """
        return max(0, self.clock_ms - lease.renewed_ms - MAX_CLOCK_STEP_MS)

    def begin_to_end(self, batch: WriteBatch, lease: Lease) -> None:
        """
        Record that a lease is being revoked in several commands: some of its keys are
        deleted, and more remain.  The lease can no longer be renewed or get new keys.
        """
        self._put(batch, evolve(lease, is_ending=True))

    def remove(self, batch: WriteBatch, lease_id: int) -> None:
        """Remove a lease whose keys have all been deleted."""
        del self.by_id[lease_id]
        self.removed += 1
        del self._ids[bisect_left(self._ids, lease_id)]
        self.changed[lease_id] = None
        batch.changes[b"l" + _U64.pack(lease_id)] = None

    def _put(self, batch: WriteBatch, lease: Lease) -> None:
        self.by_id[lease.id] = lease
        self.changed[lease.id] = None
        batch.changes[b"l" + _U64.pack(lease.id)] = encode_lease(lease)

    # Keys.

    def move(self, batch: WriteBatch, key: bytes, before: int, after: int) -> None:
        """
        Detach `key` from the lease `before` and attach it to the lease `after`; the id
        0 means no lease.
        """
        if before == after:
            return
        if before:
            batch.changes[attachment(before, key)] = None
        if after:
            batch.changes[attachment(after, key)] = b""

    def keys_of(
        self, batch: WriteBatch, lease_id: int, after: bytes = b""
    ) -> Iterator[bytes]:
        """The keys attached to a lease, from `after` on, in order."""
        low = attachment(lease_id)
        high = with_prefix(low).high
        assert high is not None, "the prefix begins with a letter"
        for name, _ in batch.scan(low + after, high):
            yield name[len(low) :]

    def stray(self, engine: Engine, after: bytes) -> Iterator[bytes]:
        """
        Yield the storage keys of the records that attach a key to a lease that does not
        exist, in order.

        @param after: the storage key at which the search starts; `b"a"` for the
            beginning.
        """
        for name, _ in engine.scan(after, b"b"):
            if _U64.unpack_from(name, 1)[0] not in self.by_id:
                yield name


def attachment(lease_id: int, key: bytes = b"") -> bytes:
    """
    The key of the empty record in the storage engine that says that `key` is attached
    to the lease `lease_id`.
    """
    return b"a" + _U64.pack(lease_id) + key
