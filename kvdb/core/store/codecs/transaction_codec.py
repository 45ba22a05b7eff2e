"""
The encoding of transactions in log entries (docs/internals/formats.md).

Rules: the meaning of encoded bytes never changes; lengths are checked before they are
used.
"""

from __future__ import annotations

import struct
from typing import Final

from kvdb.core.store.codecs.field_codec import (
    decode_range,
    decode_text,
    encode_range,
    encode_text,
)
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

_COUNTS: Final = struct.Struct(">HHH")
_COMPARE: Final = struct.Struct(">BB")
_NUMBER: Final = struct.Struct(">q")
_LENGTH: Final = struct.Struct(">I")
# Kind of operation, flags, lease, length of the key.
_PUT: Final = struct.Struct(">BBQI")
_KEEP_VALUE: Final = 1
_KEEP_LEASE: Final = 2

_IS_PUT: Final = 1
_IS_DELETE: Final = 2
_IS_READ: Final = 3
_IS_TRANSACTION: Final = 4

_TARGETS: Final = {int(target): target for target in Target}
_VALUE: Final = int(Target.VALUE)
_RELATIONS: Final = {int(relation): relation for relation in Relation}


def encode_transaction(transaction: Transaction) -> bytes:
    """Encode a transaction, without its idempotency key."""
    parts: list[bytes] = []
    _encode(transaction, parts)
    return b"".join(parts)


def _encode(transaction: Transaction, parts: list[bytes]) -> None:
    success, failure = transaction.success, transaction.failure
    parts.append(_COUNTS.pack(len(transaction.compares), len(success), len(failure)))
    for compare in transaction.compares:
        operand = compare.operand
        parts += (
            _COMPARE.pack(compare.target, compare.relation),
            encode_range(compare.keys),
            encode_text(operand)
            if isinstance(operand, bytes)
            else _NUMBER.pack(operand),
        )
    for operation in (*success, *failure):
        if isinstance(operation, PutKey):
            key, value, lease = operation.key, operation.value, operation.lease
            flags = 0
            if value is None:
                flags, value = _KEEP_VALUE, b""
            if lease is None:
                flags, lease = flags | _KEEP_LEASE, 0
            head = _PUT.pack(_IS_PUT, flags, lease, len(key))
            parts += (head, key, _LENGTH.pack(len(value)), value)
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
    @raise ValueError, struct.error, LookupError: the data is malformed.
    """
    transaction, end = _decode(data, start, token, MAX_DEPTH)
    if end < len(data):
        raise ValueError(f"{len(data) - end} bytes after a transaction")
    return transaction


def _decode(data: bytes, at: int, token: bytes, depth: int) -> tuple[Transaction, int]:
    """Decode the transaction at offset `at`, and return it with its end's offset."""
    if not depth:
        raise ValueError(f"more than {MAX_DEPTH} transactions within each other")
    compare_count, success_count, failure_count = _COUNTS.unpack_from(data, at)
    at += _COUNTS.size
    compares = []
    for _ in range(compare_count):
        compare, at = _decode_compare(data, at)
        compares.append(compare)
    operations = []
    for _ in range(success_count + failure_count):
        operation, at = _decode_operation(data, at, depth)
        operations.append(operation)
    both = tuple(operations)
    success, failure = both[:success_count], both[success_count:]
    return Transaction(tuple(compares), success, failure, token), at


def _decode_compare(data: bytes, at: int) -> tuple[Compare, int]:
    target, relation = data[at], data[at + 1]
    keys, at = decode_range(data, at + _COMPARE.size)
    operand: int | bytes
    if target == _VALUE:
        operand, at = decode_text(data, at)
    else:
        operand, at = _NUMBER.unpack_from(data, at)[0], at + _NUMBER.size
    return Compare(keys, _TARGETS[target], _RELATIONS[relation], operand), at


def _decode_operation(data: bytes, at: int, depth: int) -> tuple[Operation, int]:
    kind = data[at]
    if kind == _IS_PUT:
        _, flags, lease, key_length = _PUT.unpack_from(data, at)
        key_start = at + _PUT.size
        key_end = key_start + key_length
        value, at = decode_text(data, key_end)  # this also fails for a truncated key
        key = data[key_start:key_end]
        keeps_value, keeps_lease = flags & _KEEP_VALUE, flags & _KEEP_LEASE
        put = PutKey(
            key, None if keeps_value else value, None if keeps_lease else lease
        )
        return put, at
    at += 1
    if kind == _IS_DELETE:
        keys, at = decode_range(data, at)
        return DeleteKeys(keys), at
    if kind == _IS_READ:
        return ReadAt(_NUMBER.unpack_from(data, at)[0]), at + _NUMBER.size
    if kind == _IS_TRANSACTION:
        return _decode(data, at, b"", depth - 1)
    raise ValueError(f"an operation of kind {kind}")
