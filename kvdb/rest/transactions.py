"""
Transactions: compares, and the operations to carry out if they all hold, or if not.

Rules:

* The changes are one command of the log; the gets are not in it.  They are read
  afterwards from the history: the state before the transaction, with the changes that
  come before the get.
* A transaction that only reads is a linearizable read.
* Nothing is done if the client lacks the right to one of the keys, in either branch.
* The values in a response are bounded.  A get beyond the bound, or of a state that was
  compacted since, is marked as omitted: it cannot fail, as the changes are made.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any, Final

from attrs import frozen
from twisted.internet.defer import Deferred, inlineCallbacks

from kvdb.database import CompactedRevision, Database
from kvdb.http.checks import check_query
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Response, json_response
from kvdb.http.turns import Turns
from kvdb.queries.lease_rights import leases_of
from kvdb.rest.json_bodies import json_object, record_fields
from kvdb.rest.json_fields import text_field
from kvdb.rest.leases import check_leases
from kvdb.rest.parsing import idempotency_key_of
from kvdb.rest.refusals import refused
from kvdb.rest.transaction_json import (
    GetKey,
    Step,
    WantedTransaction,
    parse_transaction,
)
from kvdb.store.commands import Outcome, OutcomeStatus, Record
from kvdb.store.keyspace import record_after
from kvdb.store.transaction import DeleteKeys, PutKey, Transaction

ADDRESS: Final = b"/_/txn"

MAX_READ_BYTES: Final = 4 << 20
"""Bytes of the values in a response, not counting the last one."""


@frozen(slots=True)
class TransactionResource:
    """`/_/txn`."""

    database: Database
    max_key_bytes: int
    max_value_bytes: int
    turns: Turns

    @inlineCallbacks
    def post(self, call: ApiRequest) -> Generator[Deferred[Any], Any, Response]:
        """`POST /_/txn`."""
        check_query(call.args, ())
        token = idempotency_key_of(call.header("idempotency-key"))
        document = json_object((yield call.read()))
        wanted = parse_transaction(document, self.max_key_bytes, self.max_value_bytes)
        for need in wanted.needs:
            call.require(need)
        command = Transaction(
            wanted.compares, _changes(wanted.success), _changes(wanted.failure), token
        )
        if wanted.is_read:
            yield self.database.read_barrier()
            yield self.turns.turn()
            outcome = self.database.evaluate(command)
        else:
            yield check_leases(self.database, self.turns, call, *leases_of(command))
            outcome = yield self.database.write(command)
        if outcome.status is not OutcomeStatus.DONE:
            raise refused(outcome)
        results = yield self._results(wanted, outcome)
        fields = {
            "revision": outcome.revision,
            "succeeded": bool(outcome.results[0]),
            "results": results,
        }
        return json_response(200, fields)

    @inlineCallbacks
    def _results(
        self, wanted: WantedTransaction, outcome: Outcome
    ) -> Generator[Deferred[None], None, list[Any]]:
        """The result of each operation that was carried out."""
        held, *deleted = outcome.results
        steps = wanted.success if held else wanted.failure
        is_change = any(deleted) or any(isinstance(step, PutKey) for step in steps)
        before = outcome.revision - is_change
        counts = iter(deleted)
        done: list[PutKey | DeleteKeys] = []
        results: list[Any] = []
        size = 0
        for step in steps:
            if isinstance(step, PutKey):
                done.append(step)
                results.append({"revision": outcome.revision})
                continue
            if isinstance(step, DeleteKeys):
                done.append(step)
                results.append({"deleted": next(counts)})
                continue
            yield self.turns.turn()
            omitted = {**text_field("key", step.key), "omitted": True}
            if size > MAX_READ_BYTES:
                results.append(omitted)
                continue
            try:
                record = self.database.get(step.key, before)
            except CompactedRevision:
                results.append(omitted)
                continue
            record = _changed(step.key, record, done, outcome.revision)
            size += 0 if record is None else len(record.value)
            results.append(None if record is None else record_fields(step.key, record))
        return results


def _changes(steps: Sequence[Step]) -> list[PutKey | DeleteKeys]:
    return [step for step in steps if not isinstance(step, GetKey)]


def _changed(
    key: bytes,
    record: Record | None,
    done: Sequence[PutKey | DeleteKeys],
    revision: int,
) -> Record | None:
    """
    A key's record after the changes `done`, of which at most one concerns it.

    @param record: the one before the transaction.
    @param revision: of the changes.
    """
    for step in done:
        if isinstance(step, DeleteKeys):
            if key in step.keys:
                return None
        elif step.key == key:
            return record_after(step, record, revision)
    return record
