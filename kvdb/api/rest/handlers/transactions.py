"""
The handler for transactions.  A transaction has compares and two branches: `then` is
applied if all compares hold, and `else` otherwise.

Rules:

* The changes are one command of the log; the gets and lists are not in it
  (`kvdb.api.queries.transaction_reads`).
* A transaction that only reads is a linearizable read.
* Nothing is done if the client lacks the permission for a key in either branch.
* The values in a response are bounded.  A read cannot fail after the changes are
  applied, so beyond the bound, or if its state was compacted since, a get is marked as
  omitted and a list as incomplete.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final

from kvdb.api.activity.action import READ_TRANSACTION, Action, Keys
from kvdb.api.http.checks import check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Response, json_response
from kvdb.api.queries.after_commit import after_commit
from kvdb.api.queries.deletion import finish_lease
from kvdb.api.queries.transaction_reads import TransactionReads
from kvdb.api.rest.context import Context
from kvdb.api.rest.handlers.leases import seconds_left
from kvdb.api.rest.handlers.transaction_json import (
    GetKey,
    ListKeys,
    Step,
    WantedTransaction,
    parse_transaction,
)
from kvdb.api.rest.json_bodies import json_object, record_fields
from kvdb.api.rest.parsing import format_lease_id, idempotency_key_of
from kvdb.api.rest.refusals import refused
from kvdb.api.rest.writes import commit, require
from kvdb.common.json_fields import text_field
from kvdb.common.key_range import one_key
from kvdb.common.large_reads import Slot
from kvdb.common.tasks import Wait
from kvdb.core.database import OutcomeUnknown, Unavailable
from kvdb.core.store.codecs.record_codec import RECORD, decode_record
from kvdb.core.store.commands import OutcomeStatus
from kvdb.core.store.engine.base import Pair
from kvdb.core.store.ranges.range_part import RangePart, parts_of
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction

ADDRESS: Final = b"/_/txn"

MAX_READ_BYTES: Final = 4 << 20
"""Bytes of values in a transaction's response, after which its further `get` operations
return `"omitted": true` instead of a value, and its lists are cut."""


async def post(context: Context, request: ApiRequest) -> Response:
    """
    Serve `POST /_/txn`: check permissions, run the transaction, return its results.
    """
    check_query(request.args, ())
    token = idempotency_key_of(request.header("idempotency-key"))
    document = json_object(await request.read())
    wanted = parse_transaction(
        document, context.settings.max_key_bytes, context.settings.max_value_bytes
    )
    action = request.action
    if action is not None:
        _describe(action, wanted)
    await require(context, request, wanted.needs)
    command = Transaction(
        wanted.compares,
        _changes(wanted.success),
        _changes(wanted.failure),
        token,
        created_lease=wanted.created_lease,
        ttl=wanted.ttl,
        ended_lease=wanted.ended_lease,
    )
    if wanted.is_read:
        await context.barrier(request)
        await context.wait(request, context.turns.turn())
        outcome = context.database.store.evaluate(command)
    else:
        outcome = await commit(context, request, command)
    if outcome.status is not OutcomeStatus.DONE:
        raise refused(outcome)
    steps = wanted.success if outcome.results[0] else wanted.failure
    changes_leases = bool(
        wanted.ended_lease or (wanted.created_lease and outcome.results[0])
    )
    if action is not None and not wanted.is_read:
        action.details["succeeded"] = bool(outcome.results[0])
        if (changed := _changed_keys(steps)) or changes_leases:
            action.keys, action.revision = changed, outcome.revision
    reads = TransactionReads(context.database.store, command, outcome)
    with Slot(context.turns.large_reads, request.connection) as slot:
        with after_commit(reads.has_changed or changes_leases), closing(reads):
            results = await _results(context, steps, reads, slot)
        fields = {
            "revision": outcome.revision,
            "succeeded": bool(outcome.results[0]),
            "results": results,
        }
        response = json_response(200, fields)
        await slot.fit(len(response.body))
    if wanted.ended_lease:
        # The leader deletes the remaining keys if this member cannot.  After an error,
        # a client might repeat the transaction, which has been applied.
        with suppress(OutcomeUnknown):
            await finish_lease(context.database, wanted.ended_lease)
    return response


async def _results(
    context: Context, steps: Sequence[Step], reads: TransactionReads, slot: Slot
) -> list[Any]:
    """Return the JSON result of each operation in the branch that was applied."""
    results: list[Any] = []
    size = 0

    def wait(permit: Wait[None]) -> Wait[None]:
        reads.pin()  # the wait may be long, and a write cannot be asked for again
        return permit

    for step in steps:
        if isinstance(step, PutKey):
            reads.put(step)
            results.append({"revision": reads.revision})
        elif isinstance(step, DeleteKeys):
            results.append({"deleted": reads.delete(step.keys)})
        else:
            read: Any = _list if isinstance(step, ListKeys) else _get
            read = partial(read, context, step, reads, size, slot)
            found, size = await slot.run(read, wait)
            results.append(found)
    return results


async def _get(
    context: Context, step: GetKey, reads: TransactionReads, size: int, slot: Slot
) -> tuple[dict[str, Any] | None, int]:
    """Like `_list`, but for one key."""
    await context.turns.turn()
    is_compacted = reads.before < context.database.store.compacted_revision
    if size > MAX_READ_BYTES or (is_compacted and not reads.is_pinned):
        return {**text_field("key", step.key), "omitted": True}, size
    if is_compacted:
        parts = parts_of(reads.view().read, one_key(step.key), 1)
        found = [decode_record(data) for part in parts for _, data in part.found()]
        record = found[0] if found else None
    else:
        record = reads.get(step.key)
    if record is None:
        return None, size
    size += len(record.value)
    slot.require(size, size)
    left = seconds_left(context, record.lease)
    return record_fields(step.key, record, seconds_left=left), size


async def _list(
    context: Context, step: ListKeys, reads: TransactionReads, size: int, slot: Slot
) -> tuple[dict[str, Any], int]:
    """
    Return the JSON result of a list, and the bytes that the transaction has then read.

    @param size: the bytes that its earlier operations have read.
    """
    keys: list[dict[str, Any]] = []
    cut, kept = {"keys": keys, "complete": False}, size
    await context.turns.turn()
    parts = _parts(context, step, reads) if size <= MAX_READ_BYTES else None
    if parts is None:
        return cut, size
    if step.children:
        parts = [(await _first_children(context, step, parts))]
    for part in parts:
        for key, data in part:
            if len(keys) == step.limit or size > MAX_READ_BYTES:
                return cut, size
            size += len(key) + len(data)
            kept += len(key) + (0 if step.keys_only else len(data))
            slot.require(kept, 0)
            record = decode_record(data)
            left = seconds_left(context, record.lease)
            keys.append(record_fields(key, record, step.keys_only, left))
        if context.turns.is_over():
            await context.turns.turn()
    return {"keys": keys, "complete": True}, size


async def _first_children(
    context: Context, step: ListKeys, parts: Iterable[list[Pair]]
) -> list[Pair]:
    """
    Select the children that a list asks for from all records of its range, and return
    the first in its order.  One beyond the list's limits shows that there are more.
    """
    sign, start = -1 if step.children == "newest" else 1, len(step.keys.low)
    first: list[tuple[int, bytes, bytes]] = []
    for part in parts:
        first += [
            (sign * created, key, data[: RECORD.size] if step.keys_only else data)
            for key, data in part
            if key.find(b"/", start) < 0
            and (created := RECORD.unpack_from(data)[0]) <= step.max_create_revision
        ]
        first.sort()
        size = 0
        for count, (_, key, data) in enumerate(first, 1):
            if count > step.limit or size > MAX_READ_BYTES:
                del first[count:]
                break
            size += len(key) + len(data)
        if context.turns.is_over():
            await context.turns.turn()
    return [(key, data) for _, key, data in first]


def _parts(
    context: Context, step: ListKeys, reads: TransactionReads
) -> Iterable[list[Pair]] | None:
    """
    Return the records for a list in parts, with one beyond its limit if there is one.
    A list of children needs all records.  Return None if they cannot be read now.
    """
    store = context.database.store
    if reads.before < store.compacted_revision:
        if not reads.is_pinned:
            return None
    elif (found := reads.short_range(step.keys)) is not None:
        return [found]
    try:
        store.admit_range()
    except Unavailable:
        return None
    most = 0 if step.children else step.limit + 1
    return map(RangePart.found, parts_of(reads.view().read, step.keys, most))


def _changes(steps: Sequence[Step]) -> list[PutKey | DeleteKeys]:
    return [step for step in steps if isinstance(step, PutKey | DeleteKeys)]


def _describe(action: Action, wanted: WantedTransaction) -> None:
    """Note the keys and leases that a transaction may change, or the keys it reads."""
    if wanted.is_read:
        action.operation = READ_TRANSACTION
        action.keys = [need.keys for need in wanted.needs]
    else:
        action.keys = _changed_keys([*wanted.success, *wanted.failure])
    if wanted.created_lease:
        action.details["created_lease"] = format_lease_id(wanted.created_lease)
    if wanted.ended_lease:
        action.details["ended_lease"] = format_lease_id(wanted.ended_lease)


def _changed_keys(steps: Sequence[Step]) -> Keys:
    keys = (one.key if isinstance(one, PutKey) else one.keys for one in _changes(steps))
    return list(dict.fromkeys(keys))
