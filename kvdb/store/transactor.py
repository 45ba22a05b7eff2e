"""
Applies transactions, and ends leases: the changes of many keys at one revision.

Rules: everything that can fail is checked before the first change; a transaction that
fails changes nothing; the work is bounded in keys and in bytes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from typing import Final

from attrs import define

from kvdb.common.key_range import KeyRange
from kvdb.store.codecs.record_codec import RECORD
from kvdb.store.commands import (
    EndLease,
    Outcome,
    OutcomeStatus,
    Reason,
)
from kvdb.store.keyspace import Keyspace
from kvdb.store.releases import LONG_COMPARES
from kvdb.store.transaction import (
    FORMER_COMPARED_KEYS,
    MAX_CHANGED_KEYS,
    MAX_COMPARED_BYTES,
    MAX_COMPARED_KEYS,
    MAX_REPLACED_BYTES,
    Compare,
    DeleteKeys,
    PutKey,
    ReadAt,
    Target,
    Transaction,
)

_MISSING: Final = RECORD.pack(0, 0, 0, 0)

_FIELDS: Final = {Target.CREATE: 0, Target.MOD: 1, Target.VERSION: 2, Target.LEASE: 3}
"""The position in `RECORD` of each number that a compare can test."""

_Steps = list[PutKey | DeleteKeys | ReadAt]
_Found = list[tuple[bytes, bytes]]


class _TooManyKeys(Exception):
    """The transaction concerns more keys than allowed."""


@define(slots=True)
class _CompareBudget:
    """
    The number of keys and of bytes that the compares of a transaction may still read.
    """

    keys: int
    size: int = MAX_COMPARED_BYTES


def transact(
    keys: Keyspace, transaction: Transaction, time_ms: int | None, version: int
) -> Outcome:
    """
    Apply a transaction to `keys`, or only evaluate a read-only transaction.

    @param time_ms: when the transaction was proposed; None to evaluate a read-only one.
    @param version: the protocol version that all members support
        (`kvdb.store.releases`).
    @return: the outcome, whose revision is that of the changes, or the store's revision
        if nothing changed.
    """
    # Earlier releases refuse at the lower limit.  While one may be a member, all
    # members must, or their states would differ.
    most = MAX_COMPARED_KEYS if version >= LONG_COMPARES else FORMER_COMPARED_KEYS
    budget = _CompareBudget(most)
    branches: list[int] = []
    try:
        steps = _choose_steps(keys, transaction, budget, branches)
        deleted = _find_deleted(keys, steps)
    except _TooManyKeys:
        return _refused(Reason.TOO_MANY_KEYS)
    finally:
        keys.compared += most - budget.keys
    reason = _find_refusal(keys, steps)
    if reason is not None:
        return _refused(reason)
    if time_ms is None:
        assert all(isinstance(step, ReadAt) for step in steps), "a change while reading"
        return Outcome(OutcomeStatus.DONE, keys.revision, results=tuple(branches))
    return _change(keys, steps, deleted, branches, time_ms)


def _refused(reason: Reason) -> Outcome:
    return Outcome(OutcomeStatus.REFUSED, reason=reason)


# Compares.


def _choose_steps(
    keys: Keyspace,
    transaction: Transaction,
    budget: _CompareBudget,
    branches: list[int],
) -> _Steps:
    """
    Evaluate a transaction's compares, and return the operations of the chosen branch,
    with nested transactions replaced by their chosen operations.

    @param branches: receives 1 if the compares all held and otherwise 0, followed by
        the same for each transaction that is nested in the chosen branch, in order.
    """
    held = 1
    for compare in transaction.compares:
        if not _holds(keys, compare, budget):
            held = 0
            break
    branches.append(held)
    steps: _Steps = []
    for operation in transaction.success if held else transaction.failure:
        if isinstance(operation, Transaction):
            steps += _choose_steps(keys, operation, budget, branches)
        else:
            steps.append(operation)
    return steps


def _holds(keys: Keyspace, compare: Compare, budget: _CompareBudget) -> bool:
    if compare.keys.is_one_key:
        budget.keys -= 1
        record = keys.current(b"k" + compare.keys.low)
        return _matches(compare, record)
    is_empty = True
    for _, record in keys.scan(compare.keys):
        if budget.keys <= 0 or budget.size < 0:
            raise _TooManyKeys
        budget.keys -= 1
        budget.size -= len(record)
        is_empty = False
        if not _matches(compare, record):
            return False
    return not is_empty or _matches(compare, None)


def _matches(compare: Compare, record: bytes | None) -> bool:
    position = _FIELDS.get(compare.target)
    if position is None:  # the value
        if record is None:
            return False
        return compare.relation.holds(record[RECORD.size :], compare.operand)
    actual = RECORD.unpack_from(record or _MISSING)[position]
    if actual >> 63 and compare.target is Target.LEASE:
        actual -= 1 << 64  # lease ids are signed for clients of etcd
    return compare.relation.holds(actual, compare.operand)


# Checks.


def _find_deleted(keys: Keyspace, steps: _Steps) -> list[_Found]:
    """
    For each deletion among `steps`, list the keys that it deletes, with their records.
    """
    deleted: list[_Found] = []
    seen: set[bytes] = set()
    read = size = 0
    for step in steps:
        if not isinstance(step, DeleteKeys):
            continue
        found: _Found = []
        for key, record in _in_range(keys, step.keys):
            if read >= MAX_CHANGED_KEYS or size > MAX_REPLACED_BYTES:
                raise _TooManyKeys
            read += 1
            size += len(record)
            if key in seen:
                continue
            seen.add(key)
            found.append((key, record))
        deleted.append(found)
    return deleted


def _in_range(keys: Keyspace, wanted: KeyRange) -> Iterable[tuple[bytes, bytes]]:
    if not wanted.is_one_key:
        return keys.scan(wanted)
    record = keys.current(b"k" + wanted.low)
    return [] if record is None else [(wanted.low, record)]


def _find_refusal(keys: Keyspace, steps: _Steps) -> Reason | None:
    """The reason to refuse a transaction's operations; None if all can be applied."""
    puts = [step.key for step in steps if isinstance(step, PutKey)]
    puts.sort()
    if len(puts) > MAX_CHANGED_KEYS:
        return Reason.TOO_MANY_KEYS
    if len(set(puts)) < len(puts):
        return Reason.DUPLICATE_KEY
    for step in steps:
        if isinstance(step, PutKey):
            keeps = step.value is None or step.lease is None
            if keeps and keys.current(b"k" + step.key) is None:
                return Reason.NO_KEY
            if step.lease and not keys.leases.is_usable(step.lease):
                return Reason.NO_LEASE
        elif isinstance(step, DeleteKeys):
            following = bisect_left(puts, step.keys.low)
            if following < len(puts) and puts[following] in step.keys:
                return Reason.DUPLICATE_KEY
    for step in steps:
        if isinstance(step, ReadAt):
            if step.revision > keys.revision:
                return Reason.FUTURE_REVISION
            if step.revision < keys.history.compacted:
                return Reason.COMPACTED_REVISION
    return None


# Changes.


def _change(
    keys: Keyspace,
    steps: _Steps,
    deleted: list[_Found],
    results: list[int],
    time_ms: int,
) -> Outcome:
    joins = False
    following = iter(deleted)
    for step in steps:
        if isinstance(step, PutKey):
            current = keys.current(b"k" + step.key)
            value, lease = step.value, step.lease
            if value is None:
                assert current is not None, "a kept value was checked"
                value = current[RECORD.size :]
            if lease is None:
                assert current is not None, "a kept lease was checked"
                lease = RECORD.unpack_from(current)[3]
            keys.put(step.key, value, lease, time_ms, current, joins)
            joins = True
        elif isinstance(step, DeleteKeys):
            found = next(following)
            _remove_all(keys, found, time_ms, joins)
            joins = joins or bool(found)
            results.append(len(found))
    return Outcome(OutcomeStatus.DONE, keys.revision, results=tuple(results))


def _remove_all(keys: Keyspace, found: _Found, time_ms: int, joins: bool) -> None:
    for key, record in found:
        keys.rolling_hash.fold(key)
        keys.remove(key, time_ms, record, joins)
        joins = True


def end_lease(keys: Keyspace, command: EndLease, time_ms: int) -> Outcome:
    """
    Delete the keys of a lease at one revision, and then the lease itself.

    @return: the status UNFINISHED if the lease has more keys than one command may
        delete.  The next command deletes more of them, at another revision.
    """
    lease = keys.leases.by_id.get(command.lease_id)
    if lease is None:
        return Outcome(OutcomeStatus.NOT_FOUND)
    if command.renewed_index not in (0, lease.renewed_index):
        return Outcome(OutcomeStatus.CONDITION_FAILED)
    found: _Found = []
    size = 0
    is_unfinished = False
    for key in keys.leases.keys_of(keys.batch, lease.id):
        if len(found) >= MAX_CHANGED_KEYS or size > MAX_REPLACED_BYTES:
            is_unfinished = True
            break
        record = keys.current(b"k" + key)
        assert record is not None, "a key attached to a lease exists"
        found.append((key, record))
        size += len(record)
    _remove_all(keys, found, time_ms, joins=False)
    if is_unfinished:
        keys.leases.begin_to_end(keys.batch, lease)
        return Outcome(OutcomeStatus.UNFINISHED, keys.revision)
    keys.leases.remove(keys.batch, lease.id)
    return Outcome(OutcomeStatus.DONE, keys.revision)
