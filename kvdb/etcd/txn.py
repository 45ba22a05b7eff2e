"""
`KV/Txn`: transactions.

The command in the log has the compares and the changes; what the transaction reads is
read afterwards, at the revision before it, with the changes that precede each read::

    TxnRequest --> Transaction --log--> Outcome: branches taken, numbers of deleted keys
         |                                 |
         +--- the same walk again ---------+--> TxnResponse

Rules: a transaction that changes nothing is a read, and does not go through the log;
the responses are those of etcd, also in what their headers contain.  One whose response
is too large is refused before it is proposed (`kvdb.etcd.txn_preview`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final

from attrs import define, evolve, field
from twisted.internet.defer import Deferred, inlineCallbacks

from kvdb.access.rights import Need, reads, writes
from kvdb.etcd import errors, limit_errors
from kvdb.etcd.backend import range_of
from kvdb.etcd.calls import Caller, Pending, Services
from kvdb.etcd.errors import EtcdError
from kvdb.etcd.kv import (
    KV,
    check_outcome,
    check_put,
    check_range,
    key_value,
    key_value_of,
    put_key,
    query_of,
)
from kvdb.etcd.messages import (
    Compare as CompareRequest,
)
from kvdb.etcd.messages import (
    DeleteRangeRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    ResponseHeader,
    ResponseOp,
    TxnRequest,
    TxnResponse,
)
from kvdb.etcd.txn_preview import most_records, predict
from kvdb.etcd.update import update_of
from kvdb.etcd.wire import encode_counts, encode_kvs
from kvdb.http.turns import Steps
from kvdb.key_range import KeyRange, one_key
from kvdb.queries.after_commit import after_commit
from kvdb.queries.lease_rights import leases_of
from kvdb.queries.range_query import (
    SMALL_RANGE_BYTES,
    RangeQuery,
    RangeResult,
    Slot,
    TooLarge,
    run_query_patiently,
)
from kvdb.queries.transaction_reads import TransactionReads
from kvdb.store.commands import Outcome
from kvdb.store.record_codec import RECORD, encode_record
from kvdb.store.transaction import (
    MAX_DEPTH,
    Compare,
    DeleteKeys,
    Operation,
    ReadAt,
    Relation,
    Target,
    Transaction,
)
from kvdb.telemetry.limits import Limit

MAX_OPERATIONS: Final = 128
"""
The limit on a transaction's compares, and on the operations in each branch.  As in
etcd, the limit for a nested transaction is reduced by what the transactions around it
use.
"""

MAX_ALL_OPERATIONS: Final = 4096
"""The limit on all compares and operations of a transaction, with nested ones."""

MAX_RESPONSE_BYTES: Final = 32 << 20
"""
The limit on the bytes of records in a transaction's response, not counting the records
of its last read.
"""

_TARGETS: Final = {int(target): target for target in Target}
_RELATIONS: Final = {int(relation): relation for relation in Relation}
_OPERANDS: Final = {
    Target.VERSION: "version",
    Target.CREATE: "create_revision",
    Target.MOD: "mod_revision",
    Target.VALUE: "value",
    Target.LEASE: "lease",
}


# Checks.


def check_transaction(request: TxnRequest, left: int = MAX_OPERATIONS) -> int:
    """
    Validate a transaction and those nested in it, and count their parts.

    @param left: the number of operations that are allowed at this level.
    @return: how many compares and operations there are, with nested ones.
    @raise EtcdError: the request is invalid, or has too many parts.
    """
    longest = max(len(request.compare), len(request.success), len(request.failure))
    if longest > left:
        raise errors.too_many_operations()
    count = len(request.compare) + len(request.success) + len(request.failure)
    if any(not compare.key for compare in request.compare):
        raise errors.empty_key()
    for operation in (*request.success, *request.failure):
        match operation.WhichOneof("request"):
            case "request_range":
                check_range(operation.request_range)
            case "request_put":
                check_put(operation.request_put)
            case "request_delete_range":
                if not operation.request_delete_range.key:
                    raise errors.empty_key()
            case "request_txn":
                count += check_transaction(operation.request_txn, left - longest)
                if count > MAX_ALL_OPERATIONS:
                    raise limit_errors.too_many_operations(
                        Limit.TRANSACTION_OPERATIONS,
                        f"the limit is {MAX_ALL_OPERATIONS}, with nested ones",
                    )
            case _:
                # etcd reports an operation without a request with this error.
                raise errors.key_not_found()
    return count


@define(slots=True)
class _ChangedKeys:
    """The keys that a transaction's branch may set or delete, with nested ones."""

    puts: set[bytes] = field(factory=set)
    deleted: list[KeyRange] = field(factory=list)

    def put(self, keys: set[bytes]) -> None:
        """
        Record that the branch sets `keys`.

        @raise EtcdError: the branch also sets or deletes one of `keys` elsewhere.
        """
        if not self.puts.isdisjoint(keys):
            raise errors.duplicate_key()
        if any(key in deleted for deleted in self.deleted for key in keys):
            raise errors.duplicate_key()
        self.puts |= keys


def changed_by(operations: Sequence[Any], depth: int = MAX_DEPTH) -> _ChangedKeys:
    """
    Collect the keys that the `operations` of one branch of a transaction may change.

    @raise EtcdError: a key is changed twice, or transactions are nested too deeply.
    """
    if not depth:
        raise limit_errors.too_many_operations(
            Limit.TRANSACTION_DEPTH, f"it is nested more than {MAX_DEPTH} deep"
        )
    changed = _ChangedKeys()
    nested: list[KeyRange] = []
    for operation in operations:
        if operation.HasField("request_delete_range"):
            request = operation.request_delete_range
            changed.deleted.append(range_of(request.key, request.range_end))
    for operation in operations:
        if operation.HasField("request_txn"):
            inner = operation.request_txn
            held = changed_by(inner.success, depth - 1)
            failed = changed_by(inner.failure, depth - 1)
            # Only one of the two branches is executed, so both may set the same key.
            changed.put(held.puts | failed.puts)
            nested += held.deleted + failed.deleted
    changed.deleted += nested
    for operation in operations:
        if operation.HasField("request_put"):
            changed.put({operation.request_put.key})
    return changed


def needs_of(request: TxnRequest) -> Iterator[Need]:
    """Yield the permissions that a transaction requires, in all of its branches."""
    for compare in request.compare:
        yield reads(range_of(compare.key, compare.range_end))
    for operation in (*request.success, *request.failure):
        match operation.WhichOneof("request"):
            case "request_txn":
                yield from needs_of(operation.request_txn)
            case "request_range":
                one = operation.request_range
                yield reads(range_of(one.key, one.range_end))
            case "request_put":
                put = operation.request_put
                yield writes(one_key(put.key))
                if put.prev_kv or put.ignore_value:
                    yield reads(one_key(put.key))
            case _:
                deletion = operation.request_delete_range
                keys = range_of(deletion.key, deletion.range_end)
                yield writes(keys)
                if deletion.prev_kv:
                    yield reads(keys)


# Requests to commands.


def command_of(request: TxnRequest) -> Transaction:
    """Convert etcd's `TxnRequest` into the `Transaction` command for the log."""
    return Transaction(
        tuple(_compare_of(one) for one in request.compare),
        tuple(_operations_of(request.success)),
        tuple(_operations_of(request.failure)),
    )


def _compare_of(request: CompareRequest) -> Compare:
    target = _TARGETS.get(request.target, Target.VERSION)
    operand = getattr(request, _OPERANDS[target])
    relation = _RELATIONS.get(request.result, Relation.EQUAL)
    return Compare(range_of(request.key, request.range_end), target, relation, operand)


def _operations_of(operations: Sequence[Any]) -> Iterator[Operation]:
    for operation in operations:
        match operation.WhichOneof("request"):
            case "request_txn":
                yield command_of(operation.request_txn)
            case "request_put":
                yield put_key(operation.request_put)
            case "request_delete_range":
                request = operation.request_delete_range
                yield DeleteKeys(range_of(request.key, request.range_end))
            case _:
                # Reads are not in the log.  Only a read's revision is, so that the
                # whole transaction is refused if that revision is compacted or in the
                # future.
                if operation.request_range.revision:
                    yield ReadAt(operation.request_range.revision)


def is_read_only(request: TxnRequest) -> bool:
    """Whether a transaction changes nothing, whichever branches are taken."""
    return all(
        operation.HasField("request_range")
        or (operation.HasField("request_txn") and is_read_only(operation.request_txn))
        for operation in (*request.success, *request.failure)
    )


def reads_ranges(request: TxnRequest) -> bool:
    """Whether responding to a transaction may require reading a range of keys."""
    return any(
        operation.request_range.range_end
        or operation.request_delete_range.prev_kv
        or (operation.HasField("request_txn") and reads_ranges(operation.request_txn))
        for operation in (*request.success, *request.failure)
    )


def is_serializable(request: TxnRequest) -> bool:
    """Whether all operations of a transaction are reads that allow stale data."""
    operations = (*request.success, *request.failure)
    # Without an operation the client has not asked for old data, and its compares must
    # see every earlier write.  etcd treats such a transaction as serializable.
    return bool(operations) and all(
        operation.request_range.serializable for operation in operations
    )


# Responses.


@define(slots=True, eq=False)
class _Responder:
    """
    Builds the response to a transaction from the outcome of its command.

    @ivar branches: for the transaction and each one nested in it, in order, whether its
        compares held.
    @ivar waiting: the range reads that are executed afterwards, with pauses for other
        requests, each with the part of the response that it fills.
    @ivar size: the bytes of records in the response so far.
    @ivar has_committed: whether changes have been applied, and not just predicted.
    """

    reads: TransactionReads
    branches: Iterator[int]
    has_committed: bool
    waiting: list[tuple[Any, RangeQuery, Any, bool]] = field(factory=list)
    size: int = 0

    def respond(self, request: TxnRequest, response: TxnResponse) -> None:
        """Fill `response` for the branch taken; range reads are queued in `waiting`."""
        response.succeeded = bool(next(self.branches))
        for operation in request.success if response.succeeded else request.failure:
            part = response.responses.add()
            match operation.WhichOneof("request"):
                case "request_txn":
                    # As in etcd, a nested response has a header, but an empty one.
                    part.response_txn.header.SetInParent()
                    self.respond(operation.request_txn, part.response_txn)
                case "request_range":
                    self._range(operation.request_range, part)
                case "request_put":
                    self._put(operation.request_put, part.response_put)
                case _:
                    self._delete(operation.request_delete_range, part)

    def _range(self, request: RangeRequest, part: ResponseOp) -> None:
        reads, query = self.reads, query_of(request)
        part.response_range.header.revision = reads.revision
        if request.range_end:
            view = reads.view(request.revision)
            query = evolve(query, keys_only=request.keys_only)
            self.waiting.append((part, query, view, request.keys_only))
            return
        record = reads.get(request.key, request.revision)
        found = [] if record is None else [(request.key, encode_record(record))]
        count = len(found)
        if query.count_only or not all(query.selects(one) for _, one in found):
            found = []
        if request.keys_only:
            found = [(key, record[: RECORD.size]) for key, record in found]
        result = RangeResult(reads.revision, count, False, found)
        self.fill(part, result, request.keys_only)

    def _put(self, request: PutRequest, response: PutResponse) -> None:
        if request.prev_kv and (before := self.reads.get(request.key)):
            response.prev_kv.CopyFrom(key_value_of(request.key, before))
        self.reads.put(put_key(request))
        response.header.revision = self.reads.revision

    def _delete(self, request: DeleteRangeRequest, part: ResponseOp) -> None:
        keys = range_of(request.key, request.range_end)
        if request.prev_kv and self.reads.counts[0]:
            self.waiting.append((part, RangeQuery(keys), self.reads.view(), False))
        part.response_delete_range.deleted = self.reads.delete(keys)
        part.response_delete_range.header.revision = self.reads.revision

    def fill(self, part: ResponseOp, result: RangeResult, keys_only: bool) -> None:
        """
        Put the `result` of a read into its `part` of the transaction's response.

        @raise EtcdError: the earlier reads already exceed `MAX_RESPONSE_BYTES`.
        """
        if self.size > MAX_RESPONSE_BYTES:
            raise self.too_large()
        records = result.records or ()
        self.size += sum([len(key) + len(record) for key, record in records])
        if part.HasField("response_delete_range"):
            found = [key_value(one) for one in records]
            part.response_delete_range.prev_kvs.extend(found)
        else:
            counts = encode_counts(result.count, result.more)
            part.response_range.MergeFromString(encode_kvs(records, keys_only) + counts)

    def too_large(self) -> EtcdError:
        """
        Build the error for a transaction's oversized response, which says whether
        changes were made.
        """
        if not self.has_committed:
            detail = f"the response would exceed {MAX_RESPONSE_BYTES} bytes"
            return limit_errors.too_large(Limit.RESPONSE_SIZE, detail)
        # The records have grown since the preview, and it is too late to refuse.
        return errors.response_too_large()


@define(slots=True, eq=False)
class Txn:
    """
    etcd's method `KV/Txn`, which executes transactions.

    @ivar _success: the response to a successful conditional put, without its header.
        It is reused for speed, since only the revision differs.
    @ivar _put_header: the header of the put's response within `_success`.
    """

    kv: KV
    _success: TxnResponse = field(init=False)
    _put_header: ResponseHeader = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._success = TxnResponse(succeeded=True)
        self._put_header = self._success.responses.add().response_put.header

    def services(self) -> Services:
        """Return the handler of `Txn`, under the full name of the method."""
        return {"etcdserverpb.KV/Txn": self.txn}

    def txn(self, request: TxnRequest, caller: Caller) -> Any:
        """
        Serve `Txn`: execute a transaction.  A transaction that only compares one key
        and then sets it is executed as a conditional put, which is cheaper (see
        `kvdb.etcd.update`).
        """
        put, backend = update_of(request), self.kv.backend
        if put is None or request.ByteSize() > backend.max_request_bytes:
            return self._execute_general(request, caller)
        backend.check_key(put.key)
        if request.failure and request.failure[0].request_range.range_end:
            backend.database.store.admit_range()
        write = Pending(
            partial(backend.database.write_for, put),
            partial(self._respond_to_update, request),
        )
        if backend.permissions.is_open:
            return write
        allowed = backend.linearize(caller, list(needs_of(request)), put.lease)
        return allowed.addCallback(lambda _: write.as_deferred())

    def _respond_to_update(self, request: TxnRequest, outcome: Outcome) -> Any:
        backend = self.kv.backend
        if not outcome.status:
            self._put_header.revision = outcome.revision
            rest = self._success.SerializeToString()
            return backend.encoded_header(outcome.revision) + rest
        check_outcome(outcome)
        # The condition failed, so nothing was changed, but later commands may have been
        # applied since.  The failure branch reads the present state, so the compare is
        # evaluated again on that state.  If it holds by now, reporting a failure would
        # contradict the read, so the whole transaction is proposed instead.
        command = command_of(request)
        respond = partial(self._respond, request, command)
        now = backend.database.store.evaluate(Transaction(command.compares))
        if now.results[0]:
            return backend.database.write(command).addCallback(respond)
        return respond(now)

    def _execute_general(self, request: TxnRequest, caller: Caller) -> Any:
        check_transaction(request)
        backend = self.kv.backend
        for branch in (request.success, request.failure):
            for key in changed_by(branch).puts:
                backend.check_key(key)
        if request.ByteSize() > backend.max_request_bytes:
            raise errors.request_too_large()
        database = backend.database
        if reads_ranges(request):
            database.store.admit_range()
        command = command_of(request)

        def read(_: object) -> TxnResponse | Deferred[Any]:
            return self._respond(request, command, database.store.evaluate(command))

        def write(_: object = None) -> Pending | Deferred[Any]:
            pending = Pending(
                partial(database.write_for, command),
                partial(self._respond, request, command),
            )
            # A response that cannot exceed the limit needs no preview, which would cost
            # a read barrier and a second execution of the reads.
            if most_records(request) * backend.max_request_bytes <= MAX_RESPONSE_BYTES:
                return pending
            checked = self._check_response_size(request, command)
            return checked.addCallback(lambda _: pending.as_deferred())

        def needs() -> list[Need]:
            return list(needs_of(request))

        # A transaction that changes nothing is served like a read, without the log.
        if is_read_only(request):
            return backend.read(caller, needs, read, is_serializable(request))
        if backend.permissions.is_open:
            return write()
        allowed = backend.linearize(caller, needs(), *leases_of(command))
        return allowed.addCallback(write).addCallback(
            lambda made: made.as_deferred() if isinstance(made, Pending) else made
        )

    @inlineCallbacks
    def _check_response_size(
        self, request: TxnRequest, command: Transaction
    ) -> Steps[None]:
        """
        Check that a transaction's response will not be too large, by evaluating the
        transaction on the current state before it is proposed.

        @raise EtcdError: the response would exceed `MAX_RESPONSE_BYTES`.
        """
        backend = self.kv.backend
        if backend.permissions.is_open:  # otherwise a barrier has just been passed
            yield backend.barrier()
        yield backend.turns.turn()
        backend.database.store.admit_range()
        outcome = predict(backend.database.store, command)
        if outcome is not None:
            yield self._respond(request, command, outcome, is_preview=True)

    def _respond(
        self,
        request: TxnRequest,
        command: Transaction,
        outcome: Outcome,
        is_preview: bool = False,
    ) -> TxnResponse | Deferred[Any]:
        """
        Build a transaction's response from its `outcome`.  Must be called in the same
        iteration of the event loop that delivered the outcome; only the transaction's
        range reads continue in later iterations.
        """
        check_outcome(outcome)
        response = TxnResponse(header=self.kv.backend.header(outcome.revision))
        reads = TransactionReads(self.kv.backend.database.store, command, outcome)
        has_committed = reads.has_changed and not is_preview
        responder = _Responder(reads, iter(outcome.results), has_committed)
        try:
            with after_commit(has_committed):
                responder.respond(request, response)
        except BaseException:
            responder.reads.close()
            raise
        return self._read_ranges(responder, response) if responder.waiting else response

    @inlineCallbacks
    def _read_ranges(
        self, responder: _Responder, response: TxnResponse
    ) -> Steps[TxnResponse]:
        turns, memory = self.kv.backend.turns, self.kv.backend.sorting
        slot = Slot(memory)
        try:
            for part, query, view, keys_only in responder.waiting:
                # One batch of outcomes may have more reads than a turn has time for.
                yield turns.turn()
                if responder.size > SMALL_RANGE_BYTES:
                    yield slot.take(turns)
                with after_commit(responder.has_committed):
                    result = yield run_query_patiently(query, view, turns, memory, slot)
                responder.fill(part, result, keys_only)
        except TooLarge as error:
            raise responder.too_large() from error
        finally:
            responder.reads.close()
            slot.release()
        return response
