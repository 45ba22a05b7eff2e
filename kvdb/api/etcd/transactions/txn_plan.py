"""
Translates etcd's `TxnRequest` into a plan: all that is needed to execute it.

Reading the fields of a protobuf message is slow, so the request is walked only once.
The plan has the command for the log, the steps from which the response is built, and
the facts that decide how the transaction is executed
(`kvdb.api.etcd.transactions.txn`).

Rule: as in etcd, an invalid operation anywhere in the request is reported before a key
that is changed twice.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final, TypeAlias

from attrs import define

from kvdb.api.etcd import errors, limit_errors
from kvdb.api.etcd.backend import MAX_ALL_OPERATIONS, MAX_OPERATIONS, range_of
from kvdb.api.etcd.messages import Compare as CompareRequest
from kvdb.api.etcd.messages import RangeRequest, TxnRequest
from kvdb.api.etcd.services.kv import check_put, check_range, put_key
from kvdb.common.key_range import KeyRange, one_key
from kvdb.core.access.rights import Need, reads, writes
from kvdb.core.store.transaction import (
    MAX_DEPTH,
    Compare,
    DeleteKeys,
    Operation,
    PutKey,
    ReadAt,
    Relation,
    Target,
    Transaction,
)
from kvdb.core.telemetry.limits import Limit

SMALL_OPERATIONS: Final = 4096
"""The compares and operations up to which a transaction may have many reads."""

MAX_READS_IN_LARGE: Final = 256
"""
The limit on reads, including changes with `prev_kv`, in a transaction with more than
`SMALL_OPERATIONS` compares and operations.  Each read must consider all changes before
it, so the time and the memory for a response grow with the product of the two.
"""

_TARGETS: Final = {
    int(Target.VERSION): (Target.VERSION, "version"),
    int(Target.CREATE): (Target.CREATE, "create_revision"),
    int(Target.MOD): (Target.MOD, "mod_revision"),
    int(Target.VALUE): (Target.VALUE, "value"),
    int(Target.LEASE): (Target.LEASE, "lease"),
}
"""Each target of a compare, with the field of the request that holds its operand."""

_RELATIONS: Final = {int(relation): relation for relation in Relation}


@define(slots=True, eq=False)
class WithPrevious:
    """A put or deletion whose response has the records that it replaces (`prev_kv`)."""

    change: PutKey | DeleteKeys


@define(slots=True, eq=False)
class Plan:
    """
    A valid transaction, ready to be executed.  The counts and flags cover both branches
    and all nested transactions.

    @ivar command: the compares and changes, for the log.
    @ivar success: one step for each operation to execute if the compares hold.
    @ivar failure: one step for each operation to execute otherwise.
    @ivar parts: the number of compares and operations.
    @ivar has_changes: whether any operation sets or deletes keys.
    @ivar reads_ranges: whether the response may require reading a range of keys.
    @ivar most_records: an upper bound on the number of records in the response.
    @ivar reads: the number of reads, and of changes with `prev_kv`.
    """

    command: Transaction
    success: list[Step]
    failure: list[Step]
    parts: int
    has_changes: bool = False
    reads_ranges: bool = False
    most_records: float = 0
    reads: int = 0

    @property
    def is_serializable(self) -> bool:
        """Whether all operations are reads that allow stale data."""
        steps = self.success + self.failure
        # Without an operation the client has not asked for old data, and its compares
        # must see every earlier write.  etcd treats such a transaction as serializable.
        return bool(steps) and all(
            isinstance(step, RangeRequest) and step.serializable for step in steps
        )

    def all_steps(self) -> Iterator[Step]:
        """Yield the steps of both branches, with those of nested transactions."""
        for step in self.success + self.failure:
            yield step
            if isinstance(step, Plan):
                yield from step.all_steps()

    def needs(self) -> list[Need]:
        """The permissions that the transaction requires, in all of its branches."""
        needs = [reads(compare.keys) for compare in self.command.compares]
        for step in self.success + self.failure:
            needs += _needs_of(step)
        return needs


Step: TypeAlias = PutKey | DeleteKeys | WithPrevious | RangeRequest | Plan
"""
An operation of a transaction.  A read stays a message until it is executed, since most
reads are in a branch that is not taken.
"""


def _needs_of(step: Step) -> Iterator[Need]:
    if isinstance(step, Plan):
        yield from step.needs()
    elif isinstance(step, RangeRequest):
        yield reads(range_of(step.key, step.range_end))
    else:
        change = step.change if isinstance(step, WithPrevious) else step
        keys = one_key(change.key) if isinstance(change, PutKey) else change.keys
        yield writes(keys)
        keeps_value = isinstance(change, PutKey) and change.value is None
        if keeps_value or isinstance(step, WithPrevious):
            yield reads(keys)


def plan_of(request: TxnRequest, left: int = MAX_OPERATIONS) -> Plan:
    """
    Validate the operations of a transaction, and translate it into a plan.  The caller
    then checks each branch of the command with `keys_set_by`.

    @param left: the number of operations that are allowed at this level of nesting.
    @raise EtcdError: the request is invalid, or has too many parts.
    """
    # A slice of a repeated field is a list, which is much faster to iterate.
    compares, success, failure = (
        request.compare[:],
        request.success[:],
        request.failure[:],
    )
    lengths = len(compares), len(success), len(failure)
    left -= max(lengths)
    if left < 0:
        raise errors.too_many_operations()
    _check_parts(sum(lengths))
    command = Transaction(tuple(map(_compare_of, compares)))
    plan = Plan(command, [], [], sum(lengths))
    if success:
        command.success = _add_branch(plan, success, plan.success, left)
    if failure:
        command.failure = _add_branch(plan, failure, plan.failure, left)
    if plan.parts > SMALL_OPERATIONS and plan.reads > MAX_READS_IN_LARGE:
        raise limit_errors.too_many_operations(
            Limit.TRANSACTION_OPERATIONS,
            f"the limit is {SMALL_OPERATIONS} if more than {MAX_READS_IN_LARGE} of them"
            " are reads or have prev_kv",
        )
    return plan


def _compare_of(request: CompareRequest) -> Compare:
    key = request.key
    if not key:
        raise errors.empty_key()
    target, operand = _TARGETS.get(request.target) or _TARGETS[Target.VERSION]
    relation = _RELATIONS.get(request.result)
    return Compare(
        range_of(key, request.range_end),
        target,
        Relation.EQUAL if relation is None else relation,
        getattr(request, operand),
    )


def _add_branch(
    plan: Plan, requests: Sequence[Any], steps: list[Step], left: int
) -> tuple[Operation, ...]:
    """
    Translate the `requests` of one branch: append their steps to `steps`, update the
    counts and flags of `plan`, and return the operations for the command.
    """
    operations: list[Operation] = []
    records: float = 0
    for request in requests:
        match request.WhichOneof("request"):
            case "request_put":
                put = request.request_put
                check_put(put)
                change: PutKey | DeleteKeys = put_key(put)
                operations.append(change)
                if put.prev_kv:
                    plan.reads += 1
                    steps.append(WithPrevious(change))
                else:
                    steps.append(change)
                plan.has_changes = True
            case "request_range":
                read = request.request_range
                check_range(read)
                # Reads are not in the log.  Only a read's revision is, so that the
                # whole transaction is refused if that revision is compacted or in the
                # future.
                if read.revision:
                    operations.append(ReadAt(read.revision))
                steps.append(read)
                plan.reads += 1
                plan.reads_ranges |= bool(read.range_end)
                records += _most_records(read)
            case "request_delete_range":
                deletion = request.request_delete_range
                if not deletion.key:
                    raise errors.empty_key()
                change = DeleteKeys(range_of(deletion.key, deletion.range_end))
                operations.append(change)
                steps.append(WithPrevious(change) if deletion.prev_kv else change)
                plan.has_changes = True
                if deletion.prev_kv:
                    plan.reads += 1
                    plan.reads_ranges = True
                    records += math.inf if deletion.range_end else 1
            case "request_txn":
                nested = plan_of(request.request_txn, left)
                _include_nested(plan, nested)
                operations.append(nested.command)
                steps.append(nested)
                records += nested.most_records
            case _:
                # etcd reports an operation without a request with this error.
                raise errors.key_not_found()
    plan.most_records = max(plan.most_records, records)
    return tuple(operations)


def _most_records(read: RangeRequest) -> float:
    if read.count_only:
        return 0
    if not read.range_end:
        return 1
    return read.limit if read.limit > 0 else math.inf


def _include_nested(plan: Plan, nested: Plan) -> None:
    plan.has_changes |= nested.has_changes
    plan.reads_ranges |= nested.reads_ranges
    plan.reads += nested.reads
    plan.parts += nested.parts
    _check_parts(plan.parts)


def _check_parts(parts: int) -> None:
    if parts > MAX_ALL_OPERATIONS:
        raise limit_errors.too_many_operations(
            Limit.TRANSACTION_OPERATIONS,
            f"the limit is {MAX_ALL_OPERATIONS}, with nested ones",
        )


def keys_set_by(branch: Sequence[Operation]) -> set[bytes]:
    """
    Return the keys that one branch of a transaction may set, with nested transactions.

    @raise EtcdError: a key is changed twice, or transactions are nested too deeply.
    """
    return _changed_by(branch, MAX_DEPTH)[0]


def _changed_by(
    branch: Sequence[Operation], depth: int
) -> tuple[set[bytes], list[KeyRange]]:
    """The keys that a branch may set, and the ranges that it may delete."""
    if not depth:
        raise limit_errors.too_many_operations(
            Limit.TRANSACTION_DEPTH, f"it is nested more than {MAX_DEPTH} deep"
        )
    keys, deleted, nested = [], [], []
    for operation in branch:
        if isinstance(operation, PutKey):
            keys.append(operation.key)
        elif isinstance(operation, DeleteKeys):
            deleted.append(operation.keys)
        elif isinstance(operation, Transaction):
            nested.append(operation)
    puts: set[bytes] = set()
    deleted_in_nested: list[KeyRange] = []
    for inner in nested:
        success_puts, success_deleted = _changed_by(inner.success, depth - 1)
        failure_puts, failure_deleted = _changed_by(inner.failure, depth - 1)
        # Only one of the two branches is executed, so both may set the same key.
        _add_puts(puts, success_puts | failure_puts)
        deleted_in_nested += success_deleted + failure_deleted
    _check_not_deleted(puts, deleted)
    deleted += deleted_in_nested
    _add_puts(puts, keys)
    _check_not_deleted(keys, deleted)
    return puts, deleted


def _add_puts(puts: set[bytes], keys: Collection[bytes]) -> None:
    """Add `keys` to `puts`; raise `EtcdError` if one is repeated."""
    expected = len(puts) + len(keys)
    puts.update(keys)
    if len(puts) < expected:
        raise errors.duplicate_key()


def _check_not_deleted(keys: Collection[bytes], deleted: Sequence[KeyRange]) -> None:
    """Raise `EtcdError` if one of `keys` is in one of the `deleted` ranges."""
    if not (keys and deleted):
        return
    # There may be thousands of each, too many to try every key with every range.
    ordered = sorted(keys)
    for one in deleted:
        first = bisect_left(ordered, one.low)
        if first < len(ordered) and ordered[first] in one:
            raise errors.duplicate_key()
