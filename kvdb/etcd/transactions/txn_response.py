"""
Builds the response to a transaction from its plan and the outcome of its command.

Single keys and short ranges are read at once.  For a long range, a view of the store is
opened at once, and is read afterwards, with pauses for other requests.

Rules: the responses are those of etcd, also in what their headers contain; the size of
a response is added up in the same order however its ranges are read, so that a preview
(`kvdb.etcd.transactions.txn_preview`) comes to the same result.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, Final

from attrs import define, field
from twisted.internet.defer import Deferred, inlineCallbacks

from kvdb.common.key_range import KeyRange
from kvdb.etcd import errors, limit_errors
from kvdb.etcd.backend import Backend
from kvdb.etcd.errors import EtcdError
from kvdb.etcd.messages import RangeRequest, ResponseOp, TxnResponse
from kvdb.etcd.services.kv import check_outcome, key_value_of, query_of
from kvdb.etcd.transactions.txn_plan import Plan, WithPrevious
from kvdb.etcd.wire import encode_counts, encode_kvs, encode_previous
from kvdb.http.turns import Steps
from kvdb.queries.after_commit import after_commit
from kvdb.queries.changed_view import ChangedView
from kvdb.queries.range_query import (
    CHECKED_AFTER,
    SMALL_RANGE_BYTES,
    Found,
    RangeQuery,
    RangeResult,
    Slot,
    TooLarge,
    run_query_patiently,
    select,
)
from kvdb.queries.transaction_reads import TransactionReads
from kvdb.store.codecs.record_codec import encode_record
from kvdb.store.commands import Outcome
from kvdb.store.ranges.range_part import PART_KEYS
from kvdb.store.transaction import DeleteKeys, PutKey
from kvdb.telemetry.limits import Limit

MAX_RESPONSE_BYTES: Final = 32 << 20
"""
The limit on the bytes of records in a transaction's response, not counting the records
of its last read.
"""


def respond(
    backend: Backend, plan: Plan, outcome: Outcome, is_preview: bool = False
) -> bytes | Deferred[bytes]:
    """
    Build a transaction's serialized response from its `outcome`.  Must be called in the
    same iteration of the event loop that delivered the outcome; only reads of long
    ranges continue in later iterations.

    @param is_preview: whether `outcome` is only predicted, and nothing was applied.
    """
    check_outcome(outcome)
    header = backend.encoded_header(outcome.revision)
    reads = TransactionReads(backend.database.store, plan.command, outcome, is_preview)
    has_committed = reads.has_changed and not is_preview
    responder = _Responder(backend, reads, iter(outcome.results), has_committed)
    response = TxnResponse()
    try:
        with after_commit(has_committed):
            responder.replay(plan, response)
        responder.fill_short_ranges()
    except BaseException:
        reads.close()
        raise
    if responder.ranges:
        done = responder.read_long_ranges()
        return done.addCallback(lambda _: header + response.SerializeToString())
    return header + response.SerializeToString()


@define(slots=True, eq=False)
class _RangeRead:
    """
    The read of one range in a transaction.

    @ivar part: the part of the response that the read fills.
    @ivar source: the result if the range was read at once, or else the view to read.
    """

    part: ResponseOp
    query: RangeQuery
    source: RangeResult | ChangedView


@define(slots=True, eq=False)
class _Responder:
    """
    Fills the response to one transaction.

    @ivar branches: for the transaction and each one nested in it, in order, whether its
        compares held.
    @ivar has_committed: whether changes have been applied, and not just predicted.
    @ivar ranges: the range reads that are not yet in the response, in order.
    @ivar size: the bytes of records in the response so far.
    @ivar work: the number of short ranges that were read, plus that of their records.
    @ivar postponed_keys: the number of reads of single keys that `replay` has put at
        the start of `ranges`.
    """

    backend: Backend
    reads: TransactionReads
    branches: Iterator[int]
    has_committed: bool
    ranges: deque[_RangeRead] = field(factory=deque)
    size: int = 0
    work: int = 0
    postponed_keys: int = 0

    def replay(self, plan: Plan, response: TxnResponse) -> None:
        """Fill `response` for the branch taken; range reads are queued in `ranges`."""
        response.succeeded = held = bool(next(self.branches))
        add_part = response.responses.add
        for step in plan.success if held else plan.failure:
            part = add_part()
            if isinstance(step, (PutKey, DeleteKeys)):
                self._change(step, part)
            elif isinstance(step, WithPrevious):
                self._read_previous(step.change, part)
                self._change(step.change, part)
            elif isinstance(step, Plan):
                # As in etcd, a nested response has a header, but an empty one.
                part.response_txn.header.SetInParent()
                self.replay(step, part.response_txn)
            else:
                self._read(step, part)

    def _change(self, change: PutKey | DeleteKeys, part: ResponseOp) -> None:
        reads = self.reads
        if isinstance(change, PutKey):
            reads.put(change)
            part.response_put.header.revision = reads.revision
        else:
            part.response_delete_range.deleted = reads.delete(change.keys)
            part.response_delete_range.header.revision = reads.revision

    def _read_previous(self, change: PutKey | DeleteKeys, part: ResponseOp) -> None:
        if isinstance(change, PutKey):
            if before := self.reads.get(change.key):
                part.response_put.prev_kv.CopyFrom(key_value_of(change.key, before))
        elif self.reads.counts[0]:
            self._begin_range(part, RangeQuery(change.keys))

    def _read(self, request: RangeRequest, part: ResponseOp) -> None:
        reads, query = self.reads, query_of(request)
        part.response_range.header.revision = reads.revision
        if request.range_end:
            self._begin_range(part, query, request.revision)
            return
        backend = self.backend
        if self.postponed_keys or (
            backend.turns.reads.is_over()
            and (
                request.revision > 0
                or not backend.database.store.is_quick_to_read(request.key)
            )
        ):
            # The key may be on the disk, so it is read from a view in a later turn.
            # Single keys still count towards the size in order, and before all ranges.
            read = _RangeRead(part, query, reads.view(request.revision))
            self.ranges.insert(self.postponed_keys, read)
            self.postponed_keys += 1
            return
        record = reads.get(request.key, request.revision)
        found = [] if record is None else [(request.key, encode_record(record))]
        self._fill(part, query, select(query, found, reads.revision))

    def _begin_range(
        self, part: ResponseOp, query: RangeQuery, revision: int = 0
    ) -> None:
        """Read a range now if it is short and there is time, or else open a view."""
        found = self._read_short_range(query.keys, revision)
        if found is None:
            self.ranges.append(_RangeRead(part, query, self.reads.view(revision)))
        else:
            result = select(query, found, self.reads.revision)
            self.ranges.append(_RangeRead(part, query, result))

    def _read_short_range(self, keys: KeyRange, revision: int) -> list[Found] | None:
        # One batch of outcomes may have more reads than a turn has time for.
        turns = self.backend.turns
        if turns.reads.is_over() or (turns.measured and turns.is_over()):
            return None
        found = self.reads.short_range(keys, revision)
        self.work += 1 + len(found or ())
        is_expensive = (
            found is None
            or self.work > CHECKED_AFTER
            or _size_of(found) > SMALL_RANGE_BYTES
        )
        if is_expensive:
            # This starts to time the turn, which would cost more than a few records.
            turns.is_over()
        return found

    def fill_short_ranges(self) -> None:
        """Put the results of `ranges` into the response, up to the first long range."""
        ranges = self.ranges
        while ranges and isinstance(result := ranges[0].source, RangeResult):
            read = ranges.popleft()
            self._fill(read.part, read.query, result)

    @inlineCallbacks
    def read_long_ranges(self) -> Steps[None]:
        """Put all remaining `ranges` into the response, and close their views."""
        turns, memory = self.backend.turns, self.backend.sorting
        slot = Slot(memory)
        try:
            while self.ranges:
                read = self.ranges.popleft()
                view: Any = read.source
                yield turns.turn()
                if self.size > SMALL_RANGE_BYTES:
                    yield slot.take(turns)
                with after_commit(self.has_committed):
                    result = yield run_query_patiently(
                        read.query, view, turns, memory, slot
                    )
                yield from self._fill_in_slices(read, result)
                self.fill_short_ranges()
        except TooLarge as error:
            raise self._too_large() from error
        finally:
            self.reads.close()
            slot.release()

    def _fill(self, part: ResponseOp, query: RangeQuery, result: RangeResult) -> None:
        """
        Put the `result` of a read into its `part` of the transaction's response.

        @raise EtcdError: the earlier reads already exceed `MAX_RESPONSE_BYTES`.
        """
        self._add_counts(part, result)
        self._add_records(part, query, result.records)

    def _fill_in_slices(self, read: _RangeRead, result: RangeResult) -> Steps[None]:
        """Like `_fill` for a long `result`, with pauses for other requests."""
        self._add_counts(read.part, result)
        for start in range(0, len(result.records), PART_KEYS):
            if start:
                yield self.backend.turns.turn()
            records = result.records[start : start + PART_KEYS]
            self._add_records(read.part, read.query, records)

    def _add_counts(self, part: ResponseOp, result: RangeResult) -> None:
        """Begin to fill `part`, unless the response is already too large."""
        if self.size > MAX_RESPONSE_BYTES:
            raise self._too_large()
        if not part.HasField("response_delete_range"):
            counts = encode_counts(result.count, result.more)
            part.response_range.MergeFromString(counts)

    def _add_records(
        self, part: ResponseOp, query: RangeQuery, records: Sequence[Found]
    ) -> None:
        self.size += _size_of(records)
        if part.HasField("response_delete_range"):
            previous = b"".join(encode_previous(records))
            part.response_delete_range.MergeFromString(previous)
        else:
            part.response_range.MergeFromString(encode_kvs(records, query.keys_only))

    def _too_large(self) -> EtcdError:
        """
        Build the error for a transaction's oversized response, which says whether
        changes were made.
        """
        if not self.has_committed:
            detail = f"the response would exceed {MAX_RESPONSE_BYTES} bytes"
            return limit_errors.too_large(Limit.RESPONSE_SIZE, detail)
        # The records have grown since the preview, and it is too late to refuse.
        return errors.response_too_large()


def _size_of(records: Sequence[Found]) -> int:
    return sum([len(key) + len(record) for key, record in records])
