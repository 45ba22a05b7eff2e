"""
The transaction with which Kubernetes writes, and most programs take a lock: if a key
has a revision, exists or is missing, set it; otherwise perhaps read it.

Such a transaction is proposed as the log's conditional `Put`, which costs each member
about a third as much as a general transaction.

Rule: clients cannot distinguish this fast path from the general one in
`kvdb.api.etcd.transactions.txn`, which takes all other requests, including invalid ones
(tests/api/etcd/test_wire.py).
"""

from __future__ import annotations

from typing import Final

from kvdb.api.etcd.backend import range_of, unsigned
from kvdb.api.etcd.messages import Compare, TxnRequest
from kvdb.common.key_range import one_key
from kvdb.core.access.rights import Need, reads, writes
from kvdb.core.store.commands import Condition, ConditionKind, Put

_OPERANDS: Final = {
    Compare.VERSION: "version",
    Compare.CREATE: "create_revision",
    Compare.MOD: "mod_revision",
}
_CONDITIONS_AGAINST_ZERO: Final = {
    Compare.EQUAL: Condition(ConditionKind.ABSENT),
    Compare.GREATER: Condition(ConditionKind.EXISTS),
    Compare.NOT_EQUAL: Condition(ConditionKind.EXISTS),
}
"""
The meaning of comparing a key's version or revision with 0, which is the value that
they have for a missing key.
"""
_SAME_REVISION: Final = Compare.MOD, Compare.EQUAL


def update_of(request: TxnRequest) -> Put | None:
    """
    Convert a transaction that compares one key and then sets it into a conditional
    `Put`.  Return None for a transaction of any other form.
    """
    compares, success, failure = request.compare, request.success, request.failure
    if len(compares) != 1 or len(success) != 1:
        return None
    compare, put = compares[0], success[0].request_put
    key = put.key
    if not key or key != compare.key or compare.range_end:
        return None
    if put.prev_kv or put.ignore_value or put.ignore_lease:
        return None
    if failure:
        read = failure[0].request_range
        if len(failure) > 1 or not read.key or read.revision:
            return None
        if read.sort_order or read.sort_target:  # they may be invalid
            return None
    target, relation, revision = compare.target, compare.result, compare.mod_revision
    if revision > 0 and (target, relation) == _SAME_REVISION:
        condition = Condition(ConditionKind.REVISION, revision)
    elif (
        target in _OPERANDS
        and relation in _CONDITIONS_AGAINST_ZERO
        and not getattr(compare, _OPERANDS[target])
    ):
        condition = _CONDITIONS_AGAINST_ZERO[relation]
    else:
        return None
    return Put(key, put.value, condition, b"", put.lease and unsigned(put.lease))


def needs_of_update(request: TxnRequest) -> list[Need]:
    """Return the permissions for a transaction that `update_of` has converted."""
    key = request.compare[0].key
    keys = one_key(key)
    needs = [reads(keys), writes(keys)]
    if request.failure:
        read = request.failure[0].request_range
        if read.key != key or read.range_end:
            needs.append(reads(range_of(read.key, read.range_end)))
    return needs
