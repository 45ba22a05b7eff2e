"""Classifies commands for admission control: their cost, and whether to shed them."""

from __future__ import annotations

from typing import Final

from kvdb.core.node.writes.write_window import COMMAND_WORK
from kvdb.core.store.commands import Command, Delete, EndLease, may_be_long
from kvdb.core.store.engine.base import EngineError
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import DeleteKeys, Transaction

OPERATION_WORK: Final = COMMAND_WORK // 4
"""The work of each operation of a transaction, and of each key that is deleted."""

LONG_WORK: Final = 4 * COMMAND_WORK
"""The work of a command that may touch more keys than it names, apart from those keys.
It has an entry to itself, and searches the engine."""

MAX_QUICK_UNLOCK_KEYS: Final = 32
"""The most keys of a lease whose end may overtake the ends of larger leases."""


def work_of(command: Command) -> int:
    """
    Estimate the work of `command` (see `COMMAND_WORK`), apart from its bytes and from
    the stored keys that it touches (`kvdb.core.node.writes.weighing`).
    """
    work = LONG_WORK if may_be_long(command) else COMMAND_WORK
    if isinstance(command, Transaction):
        work += OPERATION_WORK * _count_operations(command)
    return work


def _count_operations(transaction: Transaction) -> int:
    return sum(
        _count_operations(step) if isinstance(step, Transaction) else 1
        for step in (*transaction.success, *transaction.failure)
    )


def needs_weighing(command: Command) -> bool:
    """Whether the work of `command` depends on the keys that it finds in the store."""
    if isinstance(command, Transaction):
        return bool(command.ended_lease) or command.has_ranges or _deletes(command)
    return isinstance(command, Delete | EndLease)


def _deletes(transaction: Transaction) -> bool:
    return any(
        _deletes(step) if isinstance(step, Transaction) else type(step) is DeleteKeys
        for step in (*transaction.success, *transaction.failure)
    )


def ended_lease(command: Command) -> int:
    """Return the id of the lease that `command` ends, or 0."""
    if isinstance(command, EndLease):
        return command.lease_id
    return command.ended_lease if isinstance(command, Transaction) else 0


def is_unlock(store: Store, command: Command) -> bool | None:
    """
    Whether `command` is an *unlock*, which gives up something that a client holds: it
    ends a lease, or deletes one key that has a lease, such as a lock's.  Without it,
    other clients would wait for as long as that lease is renewed.

    @return: None if `store` lacks the lease or the key.  The client may have got it
        from a member that has applied more of the log.
    """
    if lease := ended_lease(command):
        return True if lease in store.leases.by_id else None
    match command:
        case Delete(key=key):
            return _has_lease(store, key)
        case Transaction(success=[DeleteKeys(keys=keys)]) if keys.is_one_key:
            return _has_lease(store, keys.low)
    return False


def ends_large_lease(store: Store, command: Command) -> bool:
    """Whether `command` deletes more than `MAX_QUICK_UNLOCK_KEYS` keys of a lease."""
    if not isinstance(command, EndLease):
        return False
    try:
        keys = store.keys_of_lease(command.lease_id, b"", MAX_QUICK_UNLOCK_KEYS + 1)
    except EngineError:
        return False  # applying the command reads the same keys, and reports the error
    return len(keys) > MAX_QUICK_UNLOCK_KEYS


def _has_lease(store: Store, key: bytes) -> bool | None:
    try:
        record = store.get(key)
    except EngineError:
        return True  # applying the deletion reads the same key, and reports the error
    return None if record is None else record.lease != 0
