"""
Applies transactions, and ends leases: the changes of many keys at one revision.

Each command is first planned, which only reads and may pause
(`kvdb.core.store.applying.pace`), and then executed.

Rules: everything that can fail is checked before the first change; a transaction that
fails changes nothing; the work is bounded in keys and in bytes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Final

from attrs import define, field

from kvdb.common.key_range import KeyRange
from kvdb.core.store.applying.pace import Pace, Work, finish
from kvdb.core.store.applying.removal import (
    PREPARED_FROM_KEYS,
    Removal,
    prepare_removal,
)
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.commands import (
    EndLease,
    GrantLease,
    Outcome,
    OutcomeStatus,
    Reason,
)
from kvdb.core.store.engine.base import Pair
from kvdb.core.store.keyspace import Keyspace
from kvdb.core.store.layout import RECORD_PREFIX
from kvdb.core.store.releases import EXPIRY_MARKS, LARGE_CHANGES, LONG_COMPARES
from kvdb.core.store.transaction import (
    FORMER_COMPARED_KEYS,
    MAX_CHANGED_KEYS,
    MAX_COMPARED_BYTES,
    MAX_COMPARED_KEYS,
    MAX_DELETED_BYTES,
    MAX_DELETED_KEYS,
    MAX_ENDED_BYTES,
    MAX_ENDED_KEYS,
    MAX_PUT_KEYS,
    MAX_REPLACED_BYTES,
    Compare,
    DeleteKeys,
    PutKey,
    ReadAt,
    Target,
    Transaction,
)

_MISSING: Final = RECORD.pack(0, 0, 0, 0)
_HEADER_BYTES: Final = RECORD.size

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


@define(slots=True, eq=False)
class Plan:
    """
    What a transaction or the end of a lease will change.  It is valid until the next
    command is applied.

    @ivar steps: the operations of a transaction's chosen branches.
    @ivar deleted: for each deletion, its keys with their records, or their prepared
        removal.  The end of a lease has one deletion, which in a transaction is the
        last.
    @ivar branches: 1 or 0 for whether the compares held, as in `Outcome.results`.
    @ivar is_unfinished: whether a lease has more keys than `deleted`.
    @ivar is_expiry: whether a lease ends because it has expired.
    """

    steps: _Steps
    deleted: list[_Found | Removal]
    branches: list[int] = field(factory=list)
    is_unfinished: bool = False
    is_expiry: bool = False


_NO_PAUSES: Final = Pace()


def transact(
    keys: Keyspace,
    transaction: Transaction,
    time_ms: int | None,
    version: int,
    plan: Plan | Outcome | None = None,
    index: int = 0,
) -> Outcome:
    """
    Apply a transaction to `keys`, or only evaluate a read-only transaction.

    @param time_ms: when the transaction was proposed; None to evaluate a read-only one.
    @param version: the protocol version that all members support
        (`kvdb.core.store.releases`).
    @param plan: the result of `plan_transaction`, if the caller has it.
    @param index: the index of the entry that is being applied.
    @return: the outcome, whose revision is that of the changes, or the store's revision
        if nothing changed.
    """
    plan = plan or finish(plan_transaction(keys, transaction, version, _NO_PAUSES))
    if isinstance(plan, Outcome):
        return plan
    if time_ms is None:
        assert all(isinstance(one, ReadAt) for one in plan.steps), "a read changes keys"
        return Outcome(OutcomeStatus.DONE, keys.revision, results=tuple(plan.branches))
    if transaction.created_lease and plan.branches[0]:
        grant = GrantLease(transaction.created_lease, transaction.ttl)
        granted = keys.leases.grant(keys.batch, grant, index, may_use_reserve=True)
        if granted.status is not OutcomeStatus.DONE:
            return granted
    return _change(keys, plan, time_ms, transaction.ended_lease)


def plan_transaction(
    keys: Keyspace, transaction: Transaction, version: int, pace: Pace
) -> Work[Plan | Outcome]:
    """
    Evaluate a transaction without changing anything, and return its plan or refusal.

    @param version: the protocol version that all members support.
    """
    # Old releases refused at the lower limit.  A replay of their log or backup must
    # refuse the same transactions.
    most = MAX_COMPARED_KEYS if version >= LONG_COMPARES else FORMER_COMPARED_KEYS
    budget = _CompareBudget(most)
    branches: list[int] = []
    try:
        steps = yield from _choose_steps(keys, transaction, budget, branches, pace)
        deleted: list[_Found | Removal] = []
        if DeleteKeys in map(type, steps):
            deleted = yield from _find_deleted(keys, steps, version, pace)
    except _TooManyKeys:
        return _refused(Reason.TOO_MANY_KEYS)
    finally:
        keys.compared += most - budget.keys
    created = transaction.created_lease if branches[0] else 0
    reason = yield from _find_refusal(keys, steps, version, created, pace)
    if reason is not None:
        return _refused(reason)
    if not transaction.ended_lease:
        return Plan(steps, deleted, branches)
    left = yield from _left_in_lease(keys, transaction.ended_lease, steps, pace)
    return Plan(steps, [*deleted, left or []], branches, is_unfinished=left is None)


def _refused(reason: Reason) -> Outcome:
    return Outcome(OutcomeStatus.REFUSED, reason=reason)


def _scan(keys: Keyspace, wanted: KeyRange, pace: Pace) -> Iterator[Pair | None]:
    """Yield the keys of a range with their records, and None for each pause."""
    return pace.scan(lambda low: keys.scan(KeyRange(low, wanted.high)), wanted.low)


# Compares.


def _choose_steps(
    keys: Keyspace,
    transaction: Transaction,
    budget: _CompareBudget,
    branches: list[int],
    pace: Pace,
) -> Work[_Steps]:
    """
    Evaluate a transaction's compares, and return the operations of the chosen branch,
    with nested transactions replaced by their chosen operations.

    @param branches: receives 1 if the compares all held and otherwise 0, followed by
        the same for each transaction that is nested in the chosen branch, in order.
    """
    held = 1
    for compare in transaction.compares:
        if is_one_key := compare.keys.is_one_key:
            budget.keys -= 1
            holds = _matches(compare, keys.current(RECORD_PREFIX + compare.keys.low))
        else:
            holds = yield from _holds_in_range(keys, compare, budget, pace)
        # A scan that finds little checks no time.
        if (pace.pauses_at_single_keys or not is_one_key) and pace.is_over():
            yield
        if not holds:
            held = 0
            break
    branches.append(held)
    steps: _Steps = []
    for operation in transaction.success if held else transaction.failure:
        if isinstance(operation, Transaction):
            steps += yield from _choose_steps(keys, operation, budget, branches, pace)
        else:
            steps.append(operation)
    return steps


def _holds_in_range(
    keys: Keyspace, compare: Compare, budget: _CompareBudget, pace: Pace
) -> Work[bool]:
    is_empty = True
    for pair in _scan(keys, compare.keys, pace):
        if pair is None:
            yield
            continue
        record = pair[1]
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


def _deletion_limits(version: int) -> tuple[int, int, bool]:
    """
    The keys and the bytes that one command may delete while all members support the
    protocol `version`, and whether the bytes are those of keys and values.  Otherwise
    they are those of the encoded records.
    """
    # Old releases stopped at the lower limits.  Without them, a replay of their log or
    # backup would delete keys that they had refused to delete.
    if version >= LARGE_CHANGES:
        return MAX_DELETED_KEYS, MAX_DELETED_BYTES, True
    return MAX_CHANGED_KEYS, MAX_REPLACED_BYTES, False


def _find_deleted(
    keys: Keyspace, steps: _Steps, version: int, pace: Pace
) -> Work[list[_Found | Removal]]:
    """
    For each deletion among `steps`, list the keys that it deletes, with their records.
    """
    deleted: list[_Found | Removal] = []
    ranges = [step.keys for step in steps if isinstance(step, DeleteKeys)]
    most_keys, most_bytes, counts_keys = _deletion_limits(version)
    seen: set[bytes] = set()
    read = size = 0
    for wanted in ranges:
        found: _Found = []
        for pair in _in_range(keys, wanted, pace):
            if pair is None:
                yield
                continue
            if read >= most_keys or size > most_bytes:
                raise _TooManyKeys
            key, record = pair
            read += 1
            size += len(record) + (len(key) - _HEADER_BYTES if counts_keys else 0)
            if key not in seen:
                found.append(pair)
        deleted.append(found)
        if len(deleted) < len(ranges):
            seen.update([key for key, _ in found])
            if pace.is_over():  # a scan that finds little checks no time
                yield
    return deleted


def _in_range(keys: Keyspace, wanted: KeyRange, pace: Pace) -> Iterable[Pair | None]:
    if not wanted.is_one_key:
        return _scan(keys, wanted, pace)
    record = keys.current(RECORD_PREFIX + wanted.low)
    return [] if record is None else [(wanted.low, record)]


def _find_refusal(
    keys: Keyspace, steps: _Steps, version: int, created_lease: int, pace: Pace
) -> Work[Reason | None]:
    """
    The reason to refuse a transaction's operations; None if all can be applied.

    @param created_lease: the id of the lease that is created before them, or 0.
    """
    puts = [step.key for step in steps if type(step) is PutKey]
    if len(puts) > 1:
        puts.sort()
        if len(puts) > (MAX_PUT_KEYS if version >= LARGE_CHANGES else MAX_CHANGED_KEYS):
            return Reason.TOO_MANY_KEYS
        if len(set(puts)) < len(puts):
            return Reason.DUPLICATE_KEY
    for step in steps:
        if isinstance(step, PutKey):
            keeps = step.value is None or step.lease is None
            if keeps and keys.current(RECORD_PREFIX + step.key) is None:
                return Reason.NO_KEY
            if keeps and pace.pauses_at_single_keys and pace.is_over():
                yield
            lease = step.lease
            if lease and lease != created_lease and not keys.leases.is_usable(lease):
                return Reason.NO_LEASE
        elif isinstance(step, DeleteKeys):
            following = bisect_left(puts, step.keys.low)
            if following < len(puts) and puts[following] in step.keys:
                return Reason.DUPLICATE_KEY
    for step in steps:
        if type(step) is ReadAt:
            if step.revision > keys.revision:
                return Reason.FUTURE_REVISION
            if step.revision < keys.history.compacted:
                return Reason.COMPACTED_REVISION
    return None


# Changes.


def prepare_deletions(
    keys: Keyspace, plan: Plan, time_ms: int, pace: Pace
) -> Work[None]:
    """
    If `plan` deletes many keys, prepare that, so that executing it is quick.  The
    command must be the last one in its entry.
    """
    if sum(map(len, plan.deleted)) < PREPARED_FROM_KEYS:
        return
    # The prepared changes will precede those in the batch, so pause to have the changes
    # of earlier entries written.
    yield
    write, revision = keys.batch.engine.begin_write(), keys.revision + 1
    ranges = iter([step.keys for step in plan.steps if isinstance(step, DeleteKeys)])
    for at, found in enumerate(plan.deleted):
        assert isinstance(found, list), "prepared twice"
        plan.deleted[at] = yield from prepare_removal(
            found,
            next(ranges, None),
            keys.leases.by_id,
            revision,
            time_ms,
            write,
            pace,
            plan.is_expiry,
        )


def _change(keys: Keyspace, plan: Plan, time_ms: int, ended_lease: int) -> Outcome:
    joins = False
    results, following = plan.branches, iter(plan.deleted)
    for step in plan.steps:
        if isinstance(step, PutKey):
            current = keys.current(RECORD_PREFIX + step.key)
            value, lease = step.value, step.lease
            if value is None:
                assert current is not None, "a kept value was checked"
                value = current[RECORD.size :]
            if lease is None:
                assert current is not None, "a kept lease was checked"
                lease = RECORD.unpack_from(current)[3]
            elif lease:
                keys.leases.claim(keys.batch, lease)
            keys.put(step.key, value, lease, time_ms, current, joins)
            joins = True
        elif isinstance(step, DeleteKeys):
            found = next(following)
            _remove_all(keys, found, time_ms, joins)
            joins = joins or bool(found)
            results.append(len(found))
    if ended_lease:
        found = next(following)
        _remove_all(keys, found, time_ms, joins)
        results.append(len(found))
        if keys.leases.is_usable(ended_lease):
            _close_lease(keys, ended_lease, plan)
    return Outcome(OutcomeStatus.DONE, keys.revision, results=tuple(results))


def _remove_all(
    keys: Keyspace,
    found: _Found | Removal,
    time_ms: int,
    joins: bool,
    expired: bool = False,
) -> None:
    if isinstance(found, list):
        for key, record in found:
            keys.rolling_hash.fold(key)
            keys.remove(key, time_ms, record, joins, expired)
            joins = True
    elif found:
        keys.rolling_hash.fold(b"".join(found.keys))
        keys.remove_prepared(found, joins)


# Leases.


def _attached(keys: Keyspace, lease_id: int, low: bytes) -> Iterator[Pair]:
    """Yield the keys of a lease, from `low` on, with their records."""
    for key in keys.leases.keys_of(keys.batch, lease_id, low):
        record = keys.current(RECORD_PREFIX + key)
        assert record is not None, "a key attached to a lease exists"
        yield key, record


def _left_in_lease(
    keys: Keyspace, lease_id: int, steps: _Steps, pace: Pace
) -> Work[_Found | None]:
    """
    Find the keys that a lease has after the operations `steps`, with their records.
    Return None if they cannot be deleted at the same revision, because they are too
    many, or because the operations write one of them.
    """
    if not keys.leases.is_usable(lease_id):
        return []  # it has ended, or other commands are ending it
    puts = {step.key: step.lease for step in steps if isinstance(step, PutKey)}
    if lease_id in puts.values():
        return None
    deleted = [step.keys for step in steps if isinstance(step, DeleteKeys)]
    left: _Found = []
    count = size = 0
    pace = pace if pace.pauses_at_single_keys else _NO_PAUSES
    for pair in pace.scan(
        lambda low: _attached(keys, lease_id, low), b"", timed_bytes=0
    ):
        if pair is None:
            yield
            continue
        key, record = pair
        count += 1
        keys.compared += 1
        size += len(record)
        keeps_lease = key in puts and puts[key] is None
        if count > MAX_ENDED_KEYS or size > MAX_ENDED_BYTES or keeps_lease:
            return None
        if key not in puts and not any(key in one for one in deleted):
            left.append((key, record))
    return left


def _close_lease(keys: Keyspace, lease_id: int, plan: Plan) -> None:
    """
    Remove a lease whose keys `plan` deletes, or mark it as ending if keys remain.
    """
    if plan.is_unfinished:
        lease = keys.leases.by_id[lease_id]
        keys.leases.begin_to_end(keys.batch, lease, has_expired=plan.is_expiry)
    else:
        keys.leases.remove(keys.batch, lease_id)


def plan_end_of_lease(
    keys: Keyspace, command: EndLease, version: int, pace: Pace
) -> Work[Plan | Outcome]:
    """
    Find the keys that the end of a lease deletes, without changing anything.  Return
    the outcome instead if the lease does not end.

    @param version: the protocol version that all members support.
    """
    lease = keys.leases.by_id.get(command.lease_id)
    if lease is None:
        return Outcome(OutcomeStatus.NOT_FOUND)
    if command.renewed_index not in (0, lease.renewed_index):
        return Outcome(OutcomeStatus.CONDITION_FAILED)
    most_keys, most_bytes, counts_keys = _deletion_limits(
        0 if command.is_short_of_space else version
    )
    # Only an expiry begins with a `renewed_index`, but the later parts of a revocation
    # have one too.
    is_expiry = version >= EXPIRY_MARKS and (
        lease.has_expired if lease.is_ending else command.renewed_index != 0
    )
    found: _Found = []
    size = 0
    # The keys may be far apart, so each may need a read from the disk.
    for pair in pace.scan(
        lambda low: _attached(keys, lease.id, low), b"", timed_bytes=0
    ):
        if pair is None:
            yield
        elif len(found) >= most_keys or size > most_bytes:
            return Plan([], [found], is_unfinished=True, is_expiry=is_expiry)
        else:
            found.append(pair)
            size += len(pair[1]) + (len(pair[0]) - _HEADER_BYTES if counts_keys else 0)
    return Plan([], [found], is_expiry=is_expiry)


def end_lease(
    keys: Keyspace,
    command: EndLease,
    time_ms: int,
    version: int = 0,
    plan: Plan | Outcome | None = None,
) -> Outcome:
    """
    Delete a lease, and its keys at one revision.

    @param version: the protocol version that all members support.
    @param plan: the result of `plan_end_of_lease`, if the caller has it.
    @return: the status UNFINISHED if the lease has more keys than one command may
        delete.  The next command deletes more of them, at another revision.
    """
    plan = plan or finish(plan_end_of_lease(keys, command, version, _NO_PAUSES))
    if isinstance(plan, Outcome):
        return plan
    # For speed the lease goes first.  Otherwise the key of a put with a TTL would mark
    # it as abandoned, in a record that is deleted at once.
    _close_lease(keys, command.lease_id, plan)
    _remove_all(keys, plan.deleted[0], time_ms, joins=False, expired=plan.is_expiry)
    status = OutcomeStatus.UNFINISHED if plan.is_unfinished else OutcomeStatus.DONE
    return Outcome(status, keys.revision)
