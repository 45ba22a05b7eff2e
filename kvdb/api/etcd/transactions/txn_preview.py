"""
Refuses a transaction whose response would be too large, before it is proposed.

The response to a transaction is limited, but it is read after the commit, when it is
too late to refuse the request.  So its size is checked beforehand, in the cheapest way
that is enough:

1. The request itself may allow only a few records.
2. The index of keys knows how many bytes its ranges have.
3. Otherwise the transaction is previewed: it is evaluated on the member's present state
   without being proposed, and its response is built and discarded.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvdb.api.etcd.backend import Backend, range_of
from kvdb.api.etcd.calls import response_of
from kvdb.api.etcd.messages import RangeRequest
from kvdb.api.etcd.transactions import txn_response
from kvdb.api.etcd.transactions.txn_plan import Plan, WithPrevious
from kvdb.api.queries import range_query
from kvdb.common.key_range import KeyRange
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.commands import Outcome, OutcomeStatus
from kvdb.core.store.store_reads import StoreReads
from kvdb.core.store.transaction import (
    DeleteKeys,
    Operation,
    PutKey,
    ReadAt,
    Transaction,
    branches_of,
)

_BYTES_PER_RECORD: Final = RECORD.size + range_query.OVERHEAD_BYTES
"""The most bytes that a record counts against a limit, besides its key and value."""


def always_fits(backend: Backend, plan: Plan) -> bool:
    """Whether a response stays within the limit, whatever the store contains."""
    most_bytes = plan.most_records * backend.max_request_bytes
    return most_bytes <= txn_response.MAX_RESPONSE_BYTES


async def check_response_size(backend: Backend, plan: Plan) -> None:
    """
    Check that a transaction's response would not be too large in the present state.

    @raise EtcdError: the response would be too large.
    """
    if await _fits_by_index(backend, plan):
        return
    store = backend.database.store
    await backend.turns.turn()
    store.admit_range()
    outcome = _predict(store, plan.command)
    if outcome is not None:
        reply = txn_response.respond(backend, plan, None, outcome, is_preview=True)
        await response_of(reply)


async def _fits_by_index(backend: Backend, plan: Plan) -> bool:
    """
    Whether the index of keys shows that the reads of all branches together stay within
    the limits, even if each returns its whole range and all keys that are set.
    """
    ranges: list[KeyRange] = []
    put_bytes = 0
    for step in plan.all_steps():
        change = step.change if isinstance(step, WithPrevious) else step
        if isinstance(change, PutKey):
            put_bytes += len(change.key) + len(change.value or b"") + _BYTES_PER_RECORD
        elif isinstance(change, DeleteKeys) and isinstance(step, WithPrevious):
            ranges.append(change.keys)
        elif isinstance(step, RangeRequest) and not step.count_only:
            if step.revision > 0:
                return False  # the index has no sizes of past revisions
            ranges.append(range_of(step.key, step.range_end))
    left = min(txn_response.MAX_RESPONSE_BYTES, range_query.MAX_SORTED_BYTES)
    for keys in ranges:
        await backend.turns.turn()
        usage, unread = backend.database.store.begin_usage(keys) or (None, [])
        if usage is None or unread:
            return False
        left -= usage.size + usage.keys * _BYTES_PER_RECORD + put_bytes
        if left < 0:
            return False
    return True


def _predict(store: StoreReads, command: Transaction) -> Outcome | None:
    """
    Return the outcome that `command` would have now, or None if it would be refused.

    Every deletion is assumed to delete a key, since only its range matters to reads.
    """
    chosen = store.evaluate(_without_changes(command))
    if chosen.status is not OutcomeStatus.DONE:
        return None
    results, has_changed = list(chosen.results), False
    for step in branches_of(command, iter(chosen.results)):
        if isinstance(step, DeleteKeys):
            results.append(1)
        elif isinstance(step, PutKey):
            keeps_part = step.value is None or step.lease is None
            if keeps_part and store.encoded(step.key) is None:
                return None
        has_changed = has_changed or not isinstance(step, ReadAt)
    revision = chosen.revision + has_changed
    return Outcome(OutcomeStatus.DONE, revision, results=tuple(results))


def _without_changes(command: Transaction) -> Transaction:
    def reads_in(branch: Sequence[Operation]) -> list[Operation]:
        return [
            _without_changes(one) if isinstance(one, Transaction) else one
            for one in branch
            if isinstance(one, Transaction | ReadAt)
        ]

    success, failure = reads_in(command.success), reads_in(command.failure)
    return Transaction(command.compares, success, failure)
