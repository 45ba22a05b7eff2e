"""
`KV/Txn`: transactions.

The command in the log has the compares and the changes; what the transaction reads is
read afterwards, at the revision before it, with the changes that precede each read::

    TxnRequest --> Transaction --log--> Outcome: branches taken, numbers of deleted keys
         |                                 |
         +--- the same walk again ---------+--> TxnResponse

Rules: a transaction that changes nothing is a read, and does not go through the log;
the responses are those of etcd, also in what their headers contain.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from functools import partial
from typing import Any, Final

from attrs import define, field, frozen
from twisted.internet.defer import Deferred, inlineCallbacks

from kvdb.access.rights import Need, reads, writes
from kvdb.etcd import errors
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
    range_response,
)
from kvdb.etcd.messages import (
    Compare as CompareRequest,
)
from kvdb.etcd.messages import (
    DeleteRangeRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    ResponseHeader,
    ResponseOp,
    TxnRequest,
    TxnResponse,
)
from kvdb.key_range import KeyRange, one_key
from kvdb.queries.lease_rights import leases_of
from kvdb.queries.range_query import (
    Found,
    RangeQuery,
    RangeResult,
    TooLarge,
    run_query,
)
from kvdb.store.commands import Outcome
from kvdb.store.keyspace import record_after
from kvdb.store.range_view import RangeView
from kvdb.store.record_codec import encode_record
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

MAX_OPERATIONS: Final = 128
"""Compares or operations in a branch, less those of the transactions around it."""

MAX_ALL_OPERATIONS: Final = 4096
"""Compares and operations of a transaction with all that are nested in it."""

MAX_RESPONSE_BYTES: Final = 32 << 20
"""Records in a response, not counting the last read."""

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
    @param left: the number of operations that are allowed at this level.
    @return: how many compares and operations there are, with nested ones.
    @raise EtcdError: the request is invalid.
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
                    raise errors.too_many_operations()
            case _:
                raise errors.key_not_found()
    return count


@define(slots=True)
class _Changed:
    """What a branch may change, with the transactions in it."""

    puts: set[bytes] = field(factory=set)
    deleted: list[KeyRange] = field(factory=list)

    def put(self, keys: set[bytes]) -> None:
        """@raise EtcdError: one of `keys` is changed twice."""
        if not self.puts.isdisjoint(keys):
            raise errors.duplicate_key()
        if any(key in deleted for deleted in self.deleted for key in keys):
            raise errors.duplicate_key()
        self.puts |= keys


def changed_by(operations: Sequence[Any], depth: int = MAX_DEPTH) -> _Changed:
    """
    What the operations of a branch may change.

    @raise EtcdError: a key is changed twice.
    """
    if not depth:
        raise errors.too_many_operations()
    changed = _Changed()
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
            changed.put(held.puts | failed.puts)  # only one of them is carried out
            nested += held.deleted + failed.deleted
    changed.deleted += nested
    for operation in operations:
        if operation.HasField("request_put"):
            changed.put({operation.request_put.key})
    return changed


def needs_of(request: TxnRequest) -> Iterator[Need]:
    """The rights that a transaction requires, whichever branches are taken."""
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
    """The command for a transaction."""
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
                if operation.request_range.revision:
                    yield ReadAt(operation.request_range.revision)


def is_read_only(request: TxnRequest) -> bool:
    """Whether a transaction changes nothing, whichever branches are taken."""
    return all(
        operation.HasField("request_range")
        or (operation.HasField("request_txn") and is_read_only(operation.request_txn))
        for operation in (*request.success, *request.failure)
    )


def is_serializable(request: TxnRequest) -> bool:
    """Whether a transaction may read old data."""
    return all(
        operation.request_range.serializable
        for operation in (*request.success, *request.failure)
    )


# Reads within a transaction.


@frozen(slots=True)
class _Changes:
    """
    What the operations before a read have changed.

    @ivar puts: the new records.
    """

    puts: dict[bytes, bytes] = field(factory=dict)
    deleted: list[KeyRange] = field(factory=list)


@frozen(slots=True, eq=False)
class _ChangedView:
    """A `RangeView` with changes; they are copied, since more may follow."""

    revision: int
    view: RangeView
    puts: dict[bytes, bytes]
    deleted: Sequence[KeyRange]

    def scan(self, keys: KeyRange) -> Iterator[Found]:
        """See `RangeView.scan`."""
        if not self.puts and not self.deleted:
            yield from self.view.scan(keys)
            return
        put = sorted(key for key in self.puts if key in keys)
        following = 0
        for key, record in self.view.scan(keys):
            while following < len(put) and put[following] <= key:
                yield put[following], self.puts[put[following]]
                following += 1
            if key not in self.puts and not any(key in one for one in self.deleted):
                yield key, record
        for key in put[following:]:
            yield key, self.puts[key]

    def close(self) -> None:
        """Does nothing: other reads use the same view."""


@define(slots=True, eq=False)
class _Responder:
    """
    Makes the response to a transaction that was carried out.

    @ivar before: the revision before its changes; the newest one without changes.
    @ivar branches: which branches were taken.
    @ivar deleted: numbers of deleted keys.
    @ivar has_reads: whether an operation reads; if not, the changes are not recorded.
    @ivar waiting: reads to carry out in slices, with the responses that they fill.
    @ivar views: for these, one after the other, by revision.
    @ivar size: of the records in the response, in bytes.
    """

    kv: KV
    before: int
    branches: Iterator[int]
    deleted: Iterator[int] = field(init=False)
    changes: _Changes = field(factory=_Changes)
    waiting: list[tuple[Any, RangeQuery, Any, bool]] = field(factory=list)
    views: dict[int, RangeView] = field(factory=dict)
    size: int = 0
    has_changed: bool = False
    has_reads: bool = False

    @property
    def revision(self) -> int:
        """The revision that the next operation sees."""
        return self.before + self.has_changed

    def begin(self, request: TxnRequest, response: TxnResponse) -> list[Any]:
        """Record which branches were taken; returns their operations as a tree."""
        response.succeeded = bool(next(self.branches))
        operations = request.success if response.succeeded else request.failure
        tree: list[Any] = []
        for operation in operations:
            answer = response.responses.add()
            inner = None
            self.has_reads = self.has_reads or _reads(operation)
            if operation.HasField("request_txn"):
                answer.response_txn.header.SetInParent()
                inner = self.begin(operation.request_txn, answer.response_txn)
            tree.append((operation, answer, inner))
        return tree

    def respond(self, tree: list[Any]) -> None:
        """Fill the responses; reads are only prepared."""
        for operation, answer, inner in tree:
            if inner is not None:
                self.respond(inner)
                continue
            match operation.WhichOneof("request"):
                case "request_range":
                    self._range(operation.request_range, answer)
                case "request_put":
                    self._put(operation.request_put, answer)
                case _:
                    self._delete(operation.request_delete_range, answer)

    def _range(self, request: RangeRequest, answer: ResponseOp) -> None:
        answer.response_range.header.revision = self.revision
        at = request.revision if request.revision > 0 else self.revision
        query = query_of(request)
        if request.range_end:
            self.waiting.append((answer, query, self._view(at), request.keys_only))
            return
        record = self._record(request.key, at)
        found = [] if record is None else [(request.key, record)]
        count = len(found)
        if query.count_only or not all(query.selects(one) for _, one in found):
            found = []
        result = RangeResult(at, count, False, found)
        self.fill(answer, result, request.keys_only)

    def _record(self, key: bytes, at: int) -> bytes | None:
        """A key's record at a revision, or as the next operation sees it."""
        if at == self.revision:
            if key in self.changes.puts:
                return self.changes.puts[key]
            if any(key in deleted for deleted in self.changes.deleted):
                return None
            at = self.before
        database = self.kv.backend.database
        record = database.get(key)
        if record is None or record.mod_revision > at:
            record = database.before(key, at + 1)
        return None if record is None else encode_record(record)

    def _view(self, at: int) -> _ChangedView:
        """All keys at a revision, or as the next operation sees them."""
        changes = self.changes if at == self.revision else _Changes()
        before = self.before if at == self.revision else at
        view = self.views.get(before)
        if view is None:
            view = self.kv.backend.database.open_range_before(before + 1)
            self.views[before] = view
        return _ChangedView(at, view, dict(changes.puts), list(changes.deleted))

    def fill(self, answer: ResponseOp, result: RangeResult, keys_only: bool) -> None:
        """
        Complete the response to a read.

        @raise EtcdError: the responses to all reads are too large.
        """
        if self.size > MAX_RESPONSE_BYTES:
            raise self.too_large()
        records = result.records or ()
        self.size += sum([len(key) + len(record) for key, record in records])
        if answer.HasField("response_delete_range"):
            found = [key_value(one) for one in records]
            answer.response_delete_range.prev_kvs.extend(found)
        else:
            header = answer.response_range.header
            made = range_response(result, keys_only, header)
            assert isinstance(made, RangeResponse), "a long response in a transaction"
            answer.response_range.CopyFrom(made)

    def too_large(self) -> EtcdError:
        """The error for a response that is too large."""
        if not self.has_changed:
            return errors.request_too_large()
        return errors.response_too_large()

    def _put(self, request: PutRequest, answer: ResponseOp) -> None:
        self.has_changed = True
        if not self.has_reads:
            answer.response_put.header.revision = self.revision
            return
        response = PutResponse(header=ResponseHeader(revision=self.revision))
        before = self.kv.backend.database.before(request.key, self.revision)
        if any(request.key in deleted for deleted in self.changes.deleted):
            before = None
        if before is not None and request.prev_kv:
            response.prev_kv.CopyFrom(key_value_of(request.key, before))
        record = record_after(put_key(request), before, self.revision)
        self.changes.puts[request.key] = encode_record(record)
        answer.response_put.CopyFrom(response)

    def _delete(self, request: DeleteRangeRequest, answer: ResponseOp) -> None:
        count = next(self.deleted)
        keys = range_of(request.key, request.range_end)
        response = answer.response_delete_range
        response.deleted = count
        if count and request.prev_kv:
            view = self._view(self.revision)
            self.waiting.append((answer, RangeQuery(keys), view, False))
        self.changes.deleted.append(keys)
        self.has_changed = self.has_changed or bool(count)
        response.header.revision = self.revision

    def close(self) -> None:
        """Release all views."""
        for view in self.views.values():
            view.close()


@define(slots=True, eq=False)
class Txn:
    """See the head of this module."""

    kv: KV

    def services(self) -> Services:
        """Its method."""
        return {"etcdserverpb.KV/Txn": self.txn}

    def txn(self, request: TxnRequest, caller: Caller) -> Any:
        """Carry out a transaction."""
        check_transaction(request)
        backend = self.kv.backend
        for branch in (request.success, request.failure):
            for key in changed_by(branch).puts:
                backend.check_key(key)
        if request.ByteSize() > backend.max_request_bytes:
            raise errors.request_too_large()
        database = backend.database
        command = command_of(request)

        def read(_: object) -> TxnResponse | Deferred[Any]:
            return self._respond(request, database.evaluate(command))

        def write() -> Pending:
            return Pending(
                partial(database.write_for, command), partial(self._respond, request)
            )

        def needs() -> list[Need]:
            return list(needs_of(request))

        if is_read_only(request):
            return backend.read(caller, needs, read, is_serializable(request))
        if backend.permissions.is_open:
            return write()
        allowed = backend.linearize(caller, needs(), *leases_of(command))
        return allowed.addCallback(lambda _: write().as_deferred())

    def _respond(
        self, request: TxnRequest, outcome: Outcome
    ) -> TxnResponse | Deferred[Any]:
        """The response, made in the turn of the outcome except for what is read."""
        check_outcome(outcome)
        response = TxnResponse(header=self.kv.backend.header(outcome.revision))
        results = iter(outcome.results)
        responder = _Responder(self.kv, outcome.revision, results)
        tree = responder.begin(request, response)
        counts = list(results)
        responder.deleted = iter(counts)
        if any(counts) or _puts(tree):
            responder.before -= 1
        try:
            responder.respond(tree)
        except BaseException:
            responder.close()
            raise
        return self._read(responder, response) if responder.waiting else response

    @inlineCallbacks
    def _read(
        self, responder: _Responder, response: TxnResponse
    ) -> Generator[Any, Any, TxnResponse]:
        backend = self.kv.backend
        try:
            for answer, query, view, keys_only in responder.waiting:
                try:
                    result = yield run_query(
                        query, view, backend.turns, memory=backend.sorting
                    )
                except TooLarge as error:
                    raise responder.too_large() from error
                responder.fill(answer, result, keys_only)
        finally:
            responder.close()
        return response


def _reads(operation: Any) -> bool:
    """Whether an operation by itself returns records."""
    return bool(
        operation.HasField("request_range")
        or operation.request_put.prev_kv
        or operation.request_delete_range.prev_kv
    )


def _puts(tree: list[Any]) -> bool:
    """Whether any of the operations sets a key."""
    return any(
        _puts(inner) if inner is not None else operation.HasField("request_put")
        for operation, _, inner in tree
    )
