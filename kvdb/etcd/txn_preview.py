"""
Predicts the outcome of a transaction whose response could be too large.

The response to a transaction is limited, but it is read after the commit, when it is
too late to refuse the request.  So a transaction that might exceed the limit is first
evaluated on the member's present state, without being proposed (`kvdb.etcd.txn`).
"""

from __future__ import annotations

from collections.abc import Sequence

from kvdb.store.commands import Outcome, OutcomeStatus
from kvdb.store.store_reads import StoreReads
from kvdb.store.transaction import (
    DeleteKeys,
    Operation,
    PutKey,
    ReadAt,
    Transaction,
    branches_of,
)


def predict(store: StoreReads, command: Transaction) -> Outcome | None:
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
