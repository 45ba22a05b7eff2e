"""The order in which a leader ends the leases that have expired."""

from __future__ import annotations

from collections import OrderedDict

from attrs import define, field

from kvdb.core.store.leases import Lease


@define(slots=True, eq=False)
class ExpiredLeases:
    """
    The ids of expired leases that wait for their ends.

    Leases whose TTLs are between the same powers of two share a queue, and the queues
    take turns.  The leases that puts with a TTL have created have queues of their own.
    So a dead holder's lock does not wait for a mass of such keys, and no lease starves.
    """

    _queues: OrderedDict[tuple[int, bool], OrderedDict[int, None]] = field(
        factory=OrderedDict
    )

    def __bool__(self) -> bool:
        return bool(self._queues)

    def add(self, lease: Lease) -> None:
        """Put `lease` at the end of its queue, unless it is there."""
        kind = lease.ttl.bit_length(), lease.is_unclaimed
        self._queues.setdefault(kind, OrderedDict())[lease.id] = None

    def pop(self) -> int:
        """Remove the lease whose turn it is, and return its id."""
        kind, queue = self._queues.popitem(last=False)
        lease_id, _ = queue.popitem(last=False)
        if queue:
            self._queues[kind] = queue
        return lease_id
