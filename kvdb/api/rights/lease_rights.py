"""
Who may use a lease: attach a key to it, renew it, or end it.

That is whoever may write all of its keys, in every API.  Anybody else could keep the
lock of a dead client, or take a lease from its owner by attaching a key that the owner
may not write.

Rules: one key is read for each of the client's grants, however many are attached.  A
key that is attached after the check shares the lease's fate: its client chose that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from kvdb.common.key_range import range_at
from kvdb.common.lanes import Lane
from kvdb.core.access.rules import Principal
from kvdb.core.database import Database
from kvdb.core.store.commands import Command, EndLease, Put, RenewLease
from kvdb.core.store.transaction import Operation, PutKey, Transaction


def leases_of(command: Command) -> Collection[int]:
    """
    Return the ids of the existing leases that a client's `command` may end, renew or
    attach keys to, in any of its branches.
    """
    if type(command) is Put:
        # With a TTL the put creates its lease, and is refused if the id is in use.
        return (command.lease,) if command.lease and not command.ttl else ()
    if type(command) is Transaction:
        return {*_leases_in(command)}
    return (command.lease_id,) if isinstance(command, EndLease | RenewLease) else ()


def _leases_in(transaction: Transaction) -> Iterator[int]:
    if transaction.ended_lease:
        yield transaction.ended_lease
    # If the id of the new lease is in use, `success` is refused, but not `failure`.
    new = transaction.created_lease
    yield from (one for one in _attached_to(transaction.success) if one != new)
    yield from _attached_to(transaction.failure)


def _attached_to(operations: Sequence[Operation]) -> Iterator[int]:
    for operation in operations:
        if isinstance(operation, Transaction):
            yield from _leases_in(operation)
        elif isinstance(operation, PutKey) and operation.lease:
            yield operation.lease


def may_use_all(principal: Principal) -> bool:
    """Whether `principal` may write every key, and may therefore use any lease."""
    return b"" in principal.write


async def may_use(
    database: Database, lane: Lane, principal: Principal, *leases: int
) -> bool:
    """
    Whether `principal` may write every key attached to `leases`, and may therefore use
    them.  Call this after a read barrier, so that the attached keys are current.

    @param lane: the lane in which the keys are read.
    """
    if may_use_all(principal):
        return True
    for lease in set(leases):
        start: bytes | None = b""
        while start is not None:
            if lane.is_over():
                await lane.turn()
            found = database.store.keys_of_lease(lease, start, 1)
            if not found:
                break
            grant = range_at(principal.writable, found[0])
            if grant is None or found[0] not in grant:
                return False
            start = grant.high
    return True
