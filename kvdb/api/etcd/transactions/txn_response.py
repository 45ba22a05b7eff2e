"""
Builds the response to a transaction from its plan and the outcome of its command.

Single keys and short ranges are read at once.  For a long range, a view of the store is
opened at once, and is read afterwards, with pauses for other requests.  So is whatever
would make the response large while large reads must wait (`kvdb.common.large_reads`).

Rules: the responses are those of etcd, also in what their headers contain; the size of
a response is added up in the same order however its ranges are read, so that a preview
(`kvdb.api.etcd.transactions.txn_preview`) comes to the same result.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Iterator, Sequence
from typing import Any, Final

from attrs import define, field

from kvdb.api.etcd import errors, limit_errors
from kvdb.api.etcd.backend import Backend
from kvdb.api.etcd.errors import EtcdError
from kvdb.api.etcd.messages import RangeRequest, TxnResponse
from kvdb.api.etcd.services.kv import check_outcome, has_only_key, query_of
from kvdb.api.etcd.transactions.txn_plan import Plan, WithPrevious
from kvdb.api.etcd.wire import (
    VARINT,
    encode_counts,
    encode_kvs,
    encode_previous,
    encode_revision,
    first_field,
    nested,
)
from kvdb.api.queries.after_commit import after_commit
from kvdb.api.queries.changed_view import ChangedView
from kvdb.api.queries.range_query import (
    CHECKED_AFTER,
    Found,
    RangeQuery,
    RangeResult,
    TooLarge,
    run_query_patiently,
    select,
)
from kvdb.api.queries.transaction_reads import TransactionReads
from kvdb.common.key_range import KeyRange, one_key
from kvdb.common.large_reads import SMALL_READ_BYTES, Slot
from kvdb.common.tasks import Wait
from kvdb.core.store.commands import Outcome
from kvdb.core.store.ranges.range_part import PART_KEYS
from kvdb.core.store.transaction import DeleteKeys, PutKey
from kvdb.core.telemetry.limits import Limit

MAX_RESPONSE_BYTES: Final = 32 << 20
"""
The limit on the bytes of records in a transaction's response, not counting the records
of its last read.
"""

# The tags of the kinds of response in a `ResponseOp`.
_RANGE, _PUT, _DELETE, _TXN = b"\x0a", b"\x12", b"\x1a", b"\x22"
_SUCCEEDED: Final = TxnResponse(succeeded=True).SerializeToString()


def respond(
    backend: Backend,
    plan: Plan,
    connection: Hashable,
    outcome: Outcome,
    is_preview: bool = False,
) -> bytes | Wait[bytes]:
    """
    Build a transaction's serialized response from its `outcome`.  Must be called in the
    same iteration of the event loop that delivered the outcome; only reads of long
    ranges continue in later iterations.

    @param connection: see `Caller.connection`.
    @param is_preview: whether `outcome` is only predicted, and nothing was applied.
    """
    check_outcome(outcome)
    header = backend.encoded_header(outcome.revision)
    reads = TransactionReads(backend.database.store, plan.command, outcome, is_preview)
    has_committed = reads.has_changed and not is_preview
    branches = iter(outcome.results)
    responder = _Responder(backend, reads, branches, has_committed, connection)
    response = _Response(header)
    try:
        with after_commit(has_committed):
            responder.replay(plan, response)
        responder.fill_short_ranges()
    except BaseException:
        reads.close()
        raise
    if responder.ranges or responder.kept_bytes > SMALL_READ_BYTES:
        return _complete(responder, response)
    return response.serialize()


async def _complete(responder: _Responder, response: _Response) -> bytes:
    with Slot(responder.backend.turns.large_reads, responder.connection) as slot:
        if responder.kept_bytes > SMALL_READ_BYTES:
            slot.seize()
        await responder.read_long_ranges(slot)
        serialized = response.serialize()
        await slot.fit(len(serialized))
        return serialized


@define(slots=True, eq=False)
class _Response:
    """
    A `TxnResponse` that is being built.  It consists of serialized pieces, because
    message objects would take most of a transaction's time.

    @ivar head: the serialized fields before the operations' responses.
    @ivar parts: the response of each operation, serialized if it is complete.
    """

    head: bytes
    parts: list[bytes | _Response | _RangeRead] = field(factory=list)

    def serialize(self) -> bytes:
        """Return the `TxnResponse`, once all of its ranges have been read."""
        pieces = [self.head]
        for part in self.parts:
            if isinstance(part, bytes):
                pieces.append(part)
            elif isinstance(part, _Response):
                pieces.append(_operation(_TXN, part.serialize()))
            else:
                pieces.append(_operation(part.kind, b"".join(part.pieces)))
                part.pieces.clear()  # or a large result would be held three times
        return b"".join(pieces)


def _operation(kind: bytes, response: bytes) -> bytes:
    """Serialize a `TxnResponse` that has only one operation's `response`."""
    return nested(b"\x1a", nested(kind, response))


@define(slots=True, eq=False)
class _RangeRead:
    """
    The read of one range in a transaction.

    @ivar kind: `_RANGE`; or `_PUT` or `_DELETE`, for the records before a change.
    @ivar pieces: the serialized fields of the operation's response so far.
    @ivar source: the result if the range was read at once, or else the view to read;
        None when `pieces` is complete.
    """

    kind: bytes
    pieces: list[bytes]
    query: RangeQuery
    source: RangeResult | ChangedView | None


@define(slots=True, eq=False)
class _Responder:
    """
    Fills the response to one transaction.

    @ivar branches: for the transaction and each one nested in it, in order, whether its
        compares held.
    @ivar has_committed: whether changes have been applied, and not just predicted.
    @ivar ranges: the range reads that are not yet in the response, in order.
    @ivar size: the bytes of records in the response so far.
    @ivar kept_bytes: the bytes that were read at once, in the response or not.
    @ivar work: the number of short ranges that were read, plus that of their records.
    @ivar postponed_keys: the number of reads of single keys that `replay` has put at
        the start of `ranges`.
    @ivar _put: the response to a put without `prev_kv`, which is the same for all.
    """

    backend: Backend
    reads: TransactionReads
    branches: Iterator[int]
    has_committed: bool
    connection: Hashable
    ranges: deque[_RangeRead] = field(factory=deque)
    size: int = 0
    kept_bytes: int = 0
    work: int = 0
    postponed_keys: int = 0
    _put: bytes = b""

    def replay(self, plan: Plan, response: _Response) -> None:
        """Fill `response` for the branch taken; range reads are queued in `ranges`."""
        held = next(self.branches)
        if held:
            response.head += _SUCCEEDED
        reads, add = self.reads, response.parts.append
        for step in plan.success if held else plan.failure:
            if isinstance(step, PutKey):
                reads.put(step)
                if not self._put:
                    self._put = _operation(_PUT, encode_revision(reads.revision))
                add(self._put)
            elif isinstance(step, RangeRequest):
                add(self._read(step))
            elif isinstance(step, DeleteKeys):
                add(_operation(_DELETE, self._delete(step)))
            elif isinstance(step, WithPrevious):
                add(self._change_with_previous(step.change))
            else:
                # As in etcd, a nested response has a header, but an empty one.
                inner = _Response(first_field(b""))
                add(inner)
                self.replay(step, inner)

    def _may_keep(self, size: int) -> bool:
        """Count `size` more bytes that were read at once, unless they must wait."""
        total, large_reads = self.kept_bytes + size, self.backend.turns.large_reads
        if total > SMALL_READ_BYTES and not large_reads.is_open(self.connection):
            return False
        self.kept_bytes = total
        return True

    def _delete(self, change: DeleteKeys) -> bytes:
        """Replay a deletion, and return its response without previous records."""
        deleted = self.reads.delete(change.keys)
        count = b"\x10" + VARINT[deleted] if deleted else b""
        return encode_revision(self.reads.revision) + count

    def _change_with_previous(self, change: PutKey | DeleteKeys) -> bytes | _RangeRead:
        reads = self.reads
        if isinstance(change, PutKey):
            before = reads.encoded(change.key)
            if before and not self._may_keep(len(before)):
                read = _RangeRead(
                    _PUT, [], RangeQuery(one_key(change.key)), reads.view()
                )
                self.ranges.append(read)
                reads.put(change)
                read.pieces.append(encode_revision(reads.revision))
                return read
            reads.put(change)
            # `prev_kv` has the same tag as the `kvs` of a range.
            previous = encode_kvs([(change.key, before)] if before else [])
            return _operation(_PUT, encode_revision(reads.revision) + previous)
        if not reads.counts[0]:
            return _operation(_DELETE, self._delete(change))
        read = self._begin_range(_DELETE, RangeQuery(change.keys))
        read.pieces.append(self._delete(change))
        return read

    def _read(self, request: RangeRequest) -> bytes | _RangeRead:
        reads, key, revision = self.reads, request.key, request.revision
        header = encode_revision(reads.revision)
        if request.range_end:
            read = self._begin_range(_RANGE, query_of(request), revision)
            read.pieces.append(header)
            return read
        backend = self.backend
        if self.postponed_keys or (
            backend.turns.reads.is_over()
            and (revision > 0 or not backend.database.store.is_quick_to_read(key))
        ):
            return self._postpone_key(request, header)  # it may be on the disk
        record = reads.encoded(key, revision)
        if record and not (
            request.keys_only or request.count_only or self._may_keep(len(record))
        ):
            return self._postpone_key(request, header)
        found = [] if record is None else [(key, record)]
        self._check_size()
        counts = encode_counts(len(found), more=False)
        keys_only = False
        if not has_only_key(request):
            query = query_of(request)
            found = list(select(query, found, reads.revision).records)
            keys_only = query.keys_only
        if found:
            self.size += len(key) + len(found[0][1])
        return _operation(_RANGE, header + encode_kvs(found, keys_only) + counts)

    def _postpone_key(self, request: RangeRequest, header: bytes) -> _RangeRead:
        """Have one key read from a view in a later turn."""
        view = self.reads.view(request.revision)
        read = _RangeRead(_RANGE, [header], query_of(request), view)
        # Single keys still count towards the size in order, and before all ranges.
        self.ranges.insert(self.postponed_keys, read)
        self.postponed_keys += 1
        return read

    def _begin_range(
        self, kind: bytes, query: RangeQuery, revision: int = 0
    ) -> _RangeRead:
        """Read a range now if it is short and there is time, or else open a view."""
        reads, found = self.reads, self._read_short_range(query.keys, revision)
        result = None if found is None else select(query, found, reads.revision)
        if result is not None and self._may_keep(_size_of(result.records)):
            read = _RangeRead(kind, [], query, result)
        else:
            read = _RangeRead(kind, [], query, reads.view(revision))
        self.ranges.append(read)
        return read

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
            or _size_of(found) > SMALL_READ_BYTES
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
            self._check_size()
            self._add_records(read, result.records)
            _add_counts(read, result)

    async def read_long_ranges(self, slot: Slot) -> None:
        """Put all remaining `ranges` into the response, and close their views."""
        turns, memory = self.backend.turns, self.backend.sorting
        try:
            while self.ranges:
                read = self.ranges.popleft()
                view: Any = read.source
                await turns.turn()
                if self.size > SMALL_READ_BYTES:
                    await slot.take(0)
                with after_commit(self.has_committed):
                    result = await run_query_patiently(
                        read.query, view, turns, memory, slot
                    )
                await self._fill_in_slices(read, result)
                self.fill_short_ranges()
        except TooLarge as error:
            raise self._too_large() from error
        finally:
            self.reads.close()

    async def _fill_in_slices(self, read: _RangeRead, result: RangeResult) -> None:
        """Put a long `result` into the response, with pauses for other requests."""
        if read.kind == _PUT:  # it counts towards no limit, as if it were read at once
            read.pieces.append(encode_kvs(result.records))
            return
        self._check_size()
        for start in range(0, len(result.records), PART_KEYS):
            if start:
                await self.backend.turns.turn()
            self._add_records(read, result.records[start : start + PART_KEYS])
        _add_counts(read, result)

    def _check_size(self) -> None:
        """Raise `EtcdError` if the reads so far exceed `MAX_RESPONSE_BYTES`."""
        if self.size > MAX_RESPONSE_BYTES:
            raise self._too_large()

    def _add_records(self, read: _RangeRead, records: Sequence[Found]) -> None:
        self.size += _size_of(records)
        if read.kind == _DELETE:
            read.pieces.append(b"".join(encode_previous(records)))
        else:
            read.pieces.append(encode_kvs(records, read.query.keys_only))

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


def _add_counts(read: _RangeRead, result: RangeResult) -> None:
    """End the response of `read`, and let go of the records that it now contains."""
    if read.kind == _RANGE:
        read.pieces.append(encode_counts(result.count, result.more))
    read.source = None


def _size_of(records: Sequence[Found]) -> int:
    return sum([len(key) + len(record) for key, record in records])
