"""
Transactions, as in etcd's `KV.Txn`: a list of compares, the operations to execute if
all compares hold, and the operations to execute otherwise.

Reads are not among the operations: they change nothing, so the member that proposed the
transaction reads afterwards, at the revision before it.  Only a read as of an explicit
revision is here, since the whole transaction fails if that revision is not available.

Rules: all compares, also those of nested transactions, see the state before the
transaction; all changes have one revision; no key is changed twice; the keys that one
transaction may change and compare are bounded, as later entries wait while it is
applied.

A transaction and its parts are not modified once they are built.  The classes are not
frozen only because that would triple the cost of creating them, on every member.
"""

from __future__ import annotations

import enum
import operator
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from attrs import define

from kvdb.common.key_range import KeyRange

MAX_DELETED_KEYS: Final = 100_000
"""
The maximum number of keys that one command may delete.  A key that several deletions of
a transaction match counts once for each deletion.
"""

MAX_DELETED_BYTES: Final = 64 << 20
"""
The maximum bytes of keys and values that one command may delete.  The limit is checked
before each key, so the last one may exceed it.
"""

MAX_PUT_KEYS: Final = 16_384
"""The maximum number of keys that one transaction may set."""

MAX_CHANGED_KEYS: Final = 1000
"""
The maximum number of keys that one command may delete, and also set, in an entry from
before `kvdb.core.store.releases.LARGE_CHANGES`.
"""

MAX_REPLACED_BYTES: Final = 8 << 20
"""
The maximum bytes of records that one command may delete in an entry from before
`kvdb.core.store.releases.LARGE_CHANGES`.  The last record may exceed it.
"""

MAX_COMPARED_KEYS: Final = 50_000
"""
The maximum number of keys that the compares of one transaction may read.  Reading that
many takes less than one Raft tick (100 ms by default).
"""

FORMER_COMPARED_KEYS: Final = 2048
"""
The maximum number of keys that the compares of one transaction may read until all
members support the higher `MAX_COMPARED_KEYS` (`kvdb.core.store.releases`).
"""

MAX_COMPARED_BYTES: Final = 8 << 20
"""
The maximum bytes of records that one transaction's compares of key ranges may read.
The limit is checked before each record, so the last record may exceed it.
"""

MAX_ENDED_KEYS: Final = 128
"""
The most keys that a lease may have to end at the revision of the transaction that ends
it.  A larger lease only begins to end there, so that the transaction stays short.
"""

MAX_ENDED_BYTES: Final = 256 << 10
"""The most bytes that the records of those `MAX_ENDED_KEYS` keys may have together."""

MAX_DEPTH: Final = 16
"""The maximum depth to which transactions may be nested."""


class Target(enum.IntEnum):
    """
    The field of a key's record that a compare tests; the numbers are those of etcd.
    """

    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class Relation(enum.IntEnum):
    """
    The operator with which a compare tests a key's field against the operand; the
    numbers are those of etcd.
    """

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3

    def holds(self, left: int | bytes, right: int | bytes) -> bool:
        """Whether `left` has this relation to `right`, which has the same type."""
        return _OPERATORS[self](left, right)


_OPERATORS: Final[dict[Relation, Callable[[Any, Any], bool]]] = {
    Relation.EQUAL: operator.eq,
    Relation.GREATER: operator.gt,
    Relation.LESS: operator.lt,
    Relation.NOT_EQUAL: operator.ne,
}


@define(slots=True, unsafe_hash=True)
class Compare:
    """
    One condition of a transaction, which must hold for every key in `keys`.

    A missing key counts as having version, revisions and lease 0, and no value, so a
    compare of values never holds for it.  An empty range is treated like one missing
    key.

    @ivar operand: bytes for `Target.VALUE`, otherwise a signed 64-bit number.
    """

    keys: KeyRange
    target: Target
    relation: Relation
    operand: int | bytes


@define(slots=True, unsafe_hash=True)
class PutKey:
    """
    The operation of a transaction that sets a key.

    @ivar value: None to keep the value; then the key must exist.
    @ivar lease: None to keep the lease; then the key must exist.
    """

    key: bytes
    value: bytes | None
    lease: int | None = 0


@define(slots=True, unsafe_hash=True)
class DeleteKeys:
    """The operation of a transaction that deletes all keys in a range."""

    keys: KeyRange


@define(slots=True, unsafe_hash=True)
class ReadAt:
    """
    The placeholder in a transaction for a read as of `revision`; the proposing member
    does the read itself after the transaction is applied.  The transaction is refused
    if that revision is compacted or in the future.
    """

    revision: int


@define(slots=True, unsafe_hash=True)
class Transaction:
    """
    The command that evaluates compares, and then atomically executes one of two lists
    of operations.

    @ivar success: the operations to execute if all `compares` hold.
    @ivar idempotency_key: lets a retry get the first outcome; empty for none, and in a
        nested transaction.
    @ivar failure: the operations to execute otherwise.
    @ivar created_lease: the id of a lease with the time to live `ttl`, which is created
        before the operations if all `compares` hold; 0 for none.
    @ivar ended_lease: the id of a lease that ends after the operations of either
        branch, if it exists; 0 for none.  A nested transaction has neither lease.
    """

    compares: Sequence[Compare] = ()
    success: Sequence[Operation] = ()
    failure: Sequence[Operation] = ()
    idempotency_key: bytes = b""
    created_lease: int = 0
    ttl: int = 0
    ended_lease: int = 0

    @property
    def sets_keys(self) -> bool:
        """Whether either branch of the transaction, or of a nested one, sets a key."""
        return any(
            isinstance(step, PutKey)
            or (isinstance(step, Transaction) and step.sets_keys)
            for step in (*self.success, *self.failure)
        )

    @property
    def has_ranges(self) -> bool:
        """
        Whether the transaction compares or deletes a range of keys, and so may touch
        more keys than it names.
        """
        for compare in self.compares:
            if not compare.keys.is_one_key:
                return True
        for step in (*self.success, *self.failure):
            if isinstance(step, DeleteKeys) and not step.keys.is_one_key:
                return True
            if isinstance(step, Transaction) and step.has_ranges:
                return True
        return False


Operation = PutKey | DeleteKeys | ReadAt | Transaction


def branches_of(
    transaction: Transaction, results: Iterator[int]
) -> Iterator[PutKey | DeleteKeys | ReadAt]:
    """
    Yield the operations of the branches that a transaction took, in order, with nested
    transactions flattened.

    @param results: yields 1 or 0 for whether the compares held, first for the
        transaction and then for each nested one that was executed, as in
        `Outcome.results`.
    """
    held = next(results)
    for operation in transaction.success if held else transaction.failure:
        if isinstance(operation, Transaction):
            yield from branches_of(operation, results)
        else:
            yield operation
