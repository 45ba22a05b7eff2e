"""
Transactions: compares, and the operations to execute if they all hold, or if not (etcd
v3, `KV.Txn`).

Reads are not among the operations: they change nothing, so the member that proposed the
transaction reads afterwards, at the revision before it.  Only a read as of an explicit
revision is here, since the whole transaction fails if that revision is not available.

Rules: all compares, also those of nested transactions, see the state before the
transaction; all changes have one revision; no key is changed twice; the keys that one
transaction may change and compare are bounded, as it blocks every member while it is
applied.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from typing import Final

from attrs import frozen

from kvdb.key_range import KeyRange

MAX_CHANGED_KEYS: Final = 1000
"""Keys that one transaction may change; one that several deletions find counts for each
of them."""

MAX_REPLACED_BYTES: Final = 8 << 20
"""Bytes of the records that it may delete, not counting the last one."""

MAX_COMPARED_KEYS: Final = 50_000
"""Keys that the compares of one transaction may read: that takes less than a tick."""

FORMER_COMPARED_KEYS: Final = 2048
"""The same until all members know that (`kvdb.store.releases`)."""

MAX_COMPARED_BYTES: Final = 8 << 20
"""Bytes of the records that its compares of ranges may read, not counting the last
one."""

MAX_DEPTH: Final = 16
"""Transactions within each other."""


class Target(enum.IntEnum):
    """What is compared; the values are those of etcd."""

    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class Relation(enum.IntEnum):
    """How it must compare to the operand; the values are those of etcd."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3

    def holds(self, left: int | bytes, right: int | bytes) -> bool:
        """Whether `left` has this relation to `right`, which has the same type."""
        if self is Relation.EQUAL:
            return left == right
        if self is Relation.NOT_EQUAL:
            return left != right
        if self is Relation.GREATER:
            return left > right  # type: ignore[operator]
        return left < right  # type: ignore[operator]


@frozen(slots=True)
class Compare:
    """
    A compare, which must hold for every key in `keys`.

    A missing key counts as one with all numbers 0 and without a value: a compare of
    values does not hold for it.  So does a range without keys.

    @ivar operand: bytes for `Target.VALUE`, else a signed 64-bit number.
    """

    keys: KeyRange
    target: Target
    relation: Relation
    operand: int | bytes


@frozen(slots=True)
class PutKey:
    """
    Set a key.

    @ivar value: None to keep the value; then the key must exist.
    @ivar lease: None to keep the lease; likewise.
    """

    key: bytes
    value: bytes | None
    lease: int | None = 0


@frozen(slots=True)
class DeleteKeys:
    """Delete all keys in a range."""

    keys: KeyRange


@frozen(slots=True)
class ReadAt:
    """A read as of `revision`, which must be available."""

    revision: int


@frozen(slots=True)
class Transaction:
    """
    @ivar success: executed if all `compares` hold, else `failure` is.
    @ivar idempotency_key: as in `Put`; empty in a nested transaction.
    """

    compares: Sequence[Compare] = ()
    success: Sequence[Operation] = ()
    failure: Sequence[Operation] = ()
    idempotency_key: bytes = b""

    @property
    def sets_keys(self) -> bool:
        """Whether any branch sets a key."""
        return any(
            isinstance(step, PutKey)
            or (isinstance(step, Transaction) and step.sets_keys)
            for step in (*self.success, *self.failure)
        )

    @property
    def has_ranges(self) -> bool:
        """Whether it may compare or delete more keys than it names."""
        if not all(compare.keys.is_one_key for compare in self.compares):
            return True
        return any(
            (isinstance(step, DeleteKeys) and not step.keys.is_one_key)
            or (isinstance(step, Transaction) and step.has_ranges)
            for step in (*self.success, *self.failure)
        )


Operation = PutKey | DeleteKeys | ReadAt | Transaction


def branches_of(
    transaction: Transaction, results: Iterator[int]
) -> Iterator[PutKey | DeleteKeys | ReadAt]:
    """
    The operations that were executed, in order.

    @param results: `Outcome.results`; those of the compares are consumed.
    """
    held = next(results)
    for operation in transaction.success if held else transaction.failure:
        if isinstance(operation, Transaction):
            yield from branches_of(operation, results)
        else:
            yield operation
