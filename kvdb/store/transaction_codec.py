"""
The encoding of transactions in log entries (docs/internals/store-format.md).

Rules: the meaning of encoded bytes never changes; lengths are checked before they are
used.
"""

from __future__ import annotations

import struct
from typing import Final

from attrs import define

from kvdb.store.field_codec import FieldReader, encode_range, encode_text
from kvdb.store.transaction import (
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

_COUNTS: Final = struct.Struct(">HHH")
_COMPARE: Final = struct.Struct(">BB")
_NUMBER: Final = struct.Struct(">q")
_PUT: Final = struct.Struct(">BQ")
_KEEP_VALUE: Final = 1
_KEEP_LEASE: Final = 2

_IS_PUT: Final = 1
_IS_DELETE: Final = 2
_IS_READ: Final = 3
_IS_TRANSACTION: Final = 4

_TARGETS: Final = {int(target): target for target in Target}
_RELATIONS: Final = {int(relation): relation for relation in Relation}


def encode_transaction(transaction: Transaction) -> bytes:
    """Encode a transaction, without its idempotency key."""
    parts: list[bytes] = []
    _encode(transaction, parts)
    return b"".join(parts)


def _encode(transaction: Transaction, parts: list[bytes]) -> None:
    branches = transaction.success, transaction.failure
    parts.append(_COUNTS.pack(len(transaction.compares), *map(len, branches)))
    for compare in transaction.compares:
        parts.append(_COMPARE.pack(compare.target, compare.relation))
        parts.append(encode_range(compare.keys))
        operand = compare.operand
        if isinstance(operand, bytes):
            parts.append(encode_text(operand))
        else:
            parts.append(_NUMBER.pack(operand))
    for branch in branches:
        for operation in branch:
            _encode_operation(operation, parts)


def _encode_operation(operation: Operation, parts: list[bytes]) -> None:
    if isinstance(operation, PutKey):
        flags = _KEEP_VALUE * (operation.value is None)
        flags |= _KEEP_LEASE * (operation.lease is None)
        value = operation.value or b""
        parts += (
            bytes([_IS_PUT]),
            _PUT.pack(flags, operation.lease or 0),
            encode_text(operation.key),
            encode_text(value),
        )
    elif isinstance(operation, DeleteKeys):
        parts += (bytes([_IS_DELETE]), encode_range(operation.keys))
    elif isinstance(operation, ReadAt):
        parts += (bytes([_IS_READ]), _NUMBER.pack(operation.revision))
    else:
        parts.append(bytes([_IS_TRANSACTION]))
        _encode(operation, parts)


def decode_transaction(data: bytes, start: int, token: bytes) -> Transaction:
    """
    Decode the transaction that occupies `data` from offset `start` to the end.

    @param token: the transaction's idempotency key.
    @raise ValueError, struct.error, KeyError: the data is malformed.
    """
    reader = _Reader(data, start)
    transaction = reader.transaction(token, MAX_DEPTH)
    if not reader.is_at_end:
        raise ValueError(f"{len(data) - reader.at} bytes after a transaction")
    return transaction


@define(slots=True)
class _Reader(FieldReader):
    def transaction(self, token: bytes, depth: int) -> Transaction:
        if not depth:
            raise ValueError(f"more than {MAX_DEPTH} transactions within each other")
        compares, success, failure = self.unpack(_COUNTS)
        return Transaction(
            tuple([self.compare() for _ in range(compares)]),
            tuple([self.operation(depth) for _ in range(success)]),
            tuple([self.operation(depth) for _ in range(failure)]),
            token,
        )

    def compare(self) -> Compare:
        target, relation = self.unpack(_COMPARE)
        keys = self.keys()
        operand: int | bytes
        if target == Target.VALUE:
            operand = self.text()
        else:
            operand = self.unpack(_NUMBER)[0]
        return Compare(keys, _TARGETS[target], _RELATIONS[relation], operand)

    def operation(self, depth: int) -> Operation:
        kind = self.take(1)[0]
        if kind == _IS_PUT:
            flags, lease = self.unpack(_PUT)
            key, value = self.text(), self.text()
            return PutKey(
                key,
                None if flags & _KEEP_VALUE else value,
                None if flags & _KEEP_LEASE else lease,
            )
        if kind == _IS_DELETE:
            return DeleteKeys(self.keys())
        if kind == _IS_READ:
            return ReadAt(self.unpack(_NUMBER)[0])
        if kind == _IS_TRANSACTION:
            return self.transaction(b"", depth - 1)
        raise ValueError(f"an operation of kind {kind}")
