"""
`etcdserverpb.KV`: reading and writing keys, except transactions
(`kvdb.api.etcd.transactions.txn`).
"""

from __future__ import annotations

from functools import partial
from itertools import chain
from typing import Final

from attrs import define
from twisted.internet.defer import CancelledError
from twisted.internet.task import deferLater

from kvdb.api.etcd import errors
from kvdb.api.etcd.backend import Backend, range_of, signed, unsigned
from kvdb.api.etcd.calls import (
    Caller,
    LongResponse,
    Reply,
    Services,
    UnaryResponse,
    respond_after,
)
from kvdb.api.etcd.limit_errors import exhausted, too_large
from kvdb.api.etcd.messages import (
    CompactionRequest,
    CompactionResponse,
    DeleteRangeRequest,
    DeleteRangeResponse,
    KeyValue,
    PutRequest,
    PutResponse,
    RangeRequest,
)
from kvdb.api.etcd.wire import encode_counts, encode_kvs, encode_previous, kv_encoder
from kvdb.api.queries.after_commit import after_commit
from kvdb.api.queries.deletion import delete_range
from kvdb.api.queries.range_query import (
    Found,
    NoMemory,
    RangeQuery,
    TooLarge,
    run_query,
)
from kvdb.common.key_range import KeyRange, one_key
from kvdb.common.large_reads import SMALL_READ_BYTES, Slot
from kvdb.common.tasks import wait_for
from kvdb.core.access.rights import ADMIN, Need, reads, writes
from kvdb.core.store.codecs.record_codec import RECORD, encode_record
from kvdb.core.store.commands import (
    Compact,
    Delete,
    Outcome,
    OutcomeStatus,
    Put,
    Reason,
    Record,
)
from kvdb.core.store.limits import APPLIED_LIMITS
from kvdb.core.store.ranges.block_cache import Encoder
from kvdb.core.store.ranges.range_part import PART_KEYS
from kvdb.core.store.ranges.range_view import RangeView
from kvdb.core.store.transaction import DeleteKeys, PutKey, Target, Transaction
from kvdb.core.telemetry.limits import Limit

MAX_LONG_BYTES: Final = (1 << 32) - (1 << 10)
"""
The limit on the bytes of records in one range response. gRPC announces a message's
length in four bytes, and the header needs some space too.
"""

SWEPT_SECONDS: Final = 0.01
"""
Seconds between checks whether a `physical` compaction has deleted the old history.
"""

_COUNT_OF_ONE: Final = encode_counts(1, more=False)
_ONE_DELETED: Final = DeleteRangeResponse(deleted=1).SerializeToString()

_TARGETS: Final = {
    RangeRequest.VERSION: Target.VERSION,
    RangeRequest.CREATE: Target.CREATE,
    RangeRequest.MOD: Target.MOD,
    RangeRequest.VALUE: Target.VALUE,
}
_SORT_TARGETS: Final = frozenset({RangeRequest.KEY, *_TARGETS})
_SORT_ORDERS: Final = frozenset(
    {RangeRequest.NONE, RangeRequest.ASCEND, RangeRequest.DESCEND}
)

REFUSALS: Final = {
    Reason.NO_LEASE: errors.lease_not_found,
    Reason.NO_KEY: errors.key_not_found,
    Reason.DUPLICATE_KEY: errors.duplicate_key,
    Reason.TOO_MANY_KEYS: partial(too_large, *APPLIED_LIMITS[Reason.TOO_MANY_KEYS]),
    Reason.FUTURE_REVISION: errors.future_revision,
    Reason.COMPACTED_REVISION: errors.compacted,
    Reason.ALARM: errors.no_space,
    Reason.TOO_MANY_ALARMS: partial(exhausted, *APPLIED_LIMITS[Reason.TOO_MANY_ALARMS]),
    Reason.LEASE_EXISTS: errors.lease_exists,
    Reason.TOO_MANY_LEASES: partial(exhausted, *APPLIED_LIMITS[Reason.TOO_MANY_LEASES]),
    Reason.USER_EXISTS: errors.user_exists,
    Reason.NO_USER: errors.user_not_found,
    Reason.ROLE_EXISTS: errors.role_exists,
    Reason.NO_ROLE: errors.role_not_found,
    Reason.ROLE_NOT_GRANTED: errors.role_not_granted,
    Reason.KEYS_NOT_GRANTED: errors.permission_not_granted,
    Reason.NO_ROOT_USER: errors.root_user_missing,
    Reason.NO_ROOT_ROLE: errors.root_role_missing,
    Reason.ROOT_IS_REQUIRED: errors.invalid_auth_management,
    Reason.TOO_MANY_ACCOUNTS: partial(
        exhausted, *APPLIED_LIMITS[Reason.TOO_MANY_ACCOUNTS]
    ),
}
"""The factory of the client's error for each reason why the store refuses a command."""


def check_outcome(outcome: Outcome) -> None:
    """Raise the matching `EtcdError` if the store refused the command of `outcome`."""
    if outcome.status is OutcomeStatus.REFUSED:
        raise REFUSALS[outcome.reason]()


def key_value(found: Found, keys_only: bool = False) -> KeyValue:
    """Convert a key and its encoded record into etcd's message `KeyValue`."""
    key, record = found
    create, mod, version, lease = RECORD.unpack_from(record)
    return KeyValue(
        key=key,
        create_revision=create,
        mod_revision=mod,
        version=version,
        value=b"" if keys_only else record[RECORD.size :],
        lease=signed(lease),
    )


def key_value_of(key: bytes, record: Record) -> KeyValue:
    """Convert a key and its decoded `Record` into etcd's message `KeyValue`."""
    return KeyValue(
        key=key,
        create_revision=record.create_revision,
        mod_revision=record.mod_revision,
        version=record.version,
        value=record.value,
        lease=signed(record.lease),
    )


def query_of(request: RangeRequest) -> RangeQuery:
    """Convert etcd's `RangeRequest` into the `RangeQuery` that the store executes."""
    order = _TARGETS.get(request.sort_target)
    descending: bool | None = None
    if request.sort_order:
        descending = request.sort_order == RangeRequest.DESCEND
        if order is None and not descending:
            # The store returns keys in ascending order, so nothing needs sorting.
            descending = None
    return RangeQuery(
        range_of(request.key, request.range_end),
        max(0, request.limit),
        order,
        descending,
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
        request.count_only,
        request.keys_only,
    )


def has_only_key(request: RangeRequest) -> bool:
    """
    Whether `request` is known to have no option, like most requests.  That saves
    building a query to look for filters.
    """
    # A short key is preceded by one byte each of tag and length.
    return request.ByteSize() == 2 + len(request.key)


def check_range(request: RangeRequest) -> None:
    """Raise `EtcdError` if a range request has no key or an unknown sort option."""
    if not request.key:
        raise errors.empty_key()
    if (
        request.sort_order not in _SORT_ORDERS
        or request.sort_target not in _SORT_TARGETS
    ):
        raise errors.invalid_sort_option()


def _needs_of_change(keys: KeyRange, prev_kv: bool) -> list[Need]:
    """Return the permissions for a change of `keys`, which may return their records."""
    return [writes(keys), reads(keys)] if prev_kv else [writes(keys)]


def check_put(request: PutRequest) -> None:
    """
    Raise `EtcdError` if a put has no key, or has a value or lease that it also asks to
    ignore.
    """
    if not request.key:
        raise errors.empty_key()
    if request.ignore_value and request.value:
        raise errors.value_provided()
    if request.ignore_lease and request.lease:
        raise errors.lease_provided()


def put_key(request: PutRequest) -> PutKey:
    """Convert etcd's `PutRequest` into the `PutKey` operation of a transaction."""
    return PutKey(
        request.key,
        None if request.ignore_value else request.value,
        None if request.ignore_lease else unsigned(request.lease),
    )


@define(slots=True, eq=False)
class KV:
    """The methods of etcd's service `KV` that read, write, delete and compact keys."""

    backend: Backend

    def services(self) -> Services:
        """
        Return the handlers of `Range`, `Put`, `DeleteRange` and `Compact`, by name.
        """
        return {
            "etcdserverpb.KV/Range": self.range,
            "etcdserverpb.KV/Put": self.put,
            "etcdserverpb.KV/DeleteRange": self.delete_range,
            "etcdserverpb.KV/Compact": self.compact,
        }

    # Range.

    def range(self, request: RangeRequest, caller: Caller) -> Reply:
        """Serve `Range`: read one key or a range of keys, now or at a past revision."""
        check_range(request)
        read = partial(self._read, request, caller)

        def needs() -> list[Need]:
            return [reads(range_of(request.key, request.range_end))]

        return self.backend.read(caller, needs, read, request.serializable)

    def _read(
        self, request: RangeRequest, caller: Caller, may_wait: bool = True
    ) -> Reply:
        store, key, turns = self.backend.database.store, request.key, self.backend.turns
        # One read barrier may release more reads than fit into a turn, so each waits
        # for its share of the reactor's time.
        lane = turns if request.range_end else turns.reads
        if (
            may_wait
            and lane.is_over()
            and (
                request.range_end
                or request.revision > 0
                or not store.is_quick_to_read(key)
            )
        ):
            needs = [reads(range_of(key, request.range_end))]
            turn = self.backend.wait(lane.turn(), caller, needs, request.serializable)
            return respond_after(turn, partial(self._read, request, caller, False))
        if request.range_end:
            return self._read_range(request, caller)
        if request.revision > 0:
            past = store.get(key, self.check_revision(request.revision))
            record = None if past is None else encode_record(past)
        else:
            record = store.encoded(key)
        header = self.backend.encoded_header(store.revision)
        if record is None:
            return header
        if not has_only_key(request) and (
            request.count_only or not query_of(request).selects(record)
        ):
            # As in etcd, the count includes a key that the filters leave out.
            return header + _COUNT_OF_ONE
        if (
            len(record) > SMALL_READ_BYTES
            and not request.keys_only
            and not turns.large_reads.is_open(caller.connection)
        ):
            room = turns.large_reads.turn(caller.connection, len(record))
            needs = [reads(one_key(key))]
            turn = self.backend.wait(room, caller, needs, request.serializable)
            return respond_after(turn, partial(self._read, request, caller, False))
        return header + encode_kvs([(key, record)], request.keys_only) + _COUNT_OF_ONE

    def check_revision(self, revision: int) -> int | None:
        """
        Return the revision at which a request reads, or None for the newest.

        @raise EtcdError: `revision` is later than the store's.
        """
        if revision <= 0:
            return None
        if revision > self.backend.database.store.revision:
            raise errors.future_revision()
        return revision

    async def _read_range(self, request: RangeRequest, caller: Caller) -> UnaryResponse:
        with Slot(self.backend.turns.large_reads, caller.connection) as slot:
            response = await self._collect_range(request, slot)
            if isinstance(response, bytes):
                await slot.fit(len(response))
            return response

    async def _collect_range(self, request: RangeRequest, slot: Slot) -> UnaryResponse:
        """
        Read the range of `request` and build the response, pausing regularly so that
        other requests can run.
        """
        backend, query = self.backend, query_of(request)
        store, turns = backend.database.store, backend.turns
        header = backend.encoded_header(store.revision)
        view = store.open_range(self.check_revision(request.revision))
        encode = kv_encoder(request.keys_only)
        try:
            result = await run_query(query, view, turns, encode, backend.sorting, slot)
        except NoMemory as error:
            raise exhausted(error.limit, str(error)) from error
        except TooLarge as error:
            raise too_large(error.limit, str(error)) from error
        counts = encode_counts(result.count, result.more)
        if long := result.long:
            if long.size > MAX_LONG_BYTES:
                long.close()
                detail = "the response would not fit the 4 GiB of a gRPC message"
                raise too_large(Limit.RESPONSE_SIZE, detail)
            pieces = chain([header + counts], long.pieces())
            return LongResponse(len(header + counts) + long.size, pieces, long.close)
        parts = [header, *result.serialized]
        for start in range(0, len(result.records), PART_KEYS):
            await turns.turn()
            parts += encode(result.records[start : start + PART_KEYS])
        parts.append(counts)
        return b"".join(parts)

    # Put.

    def put(self, request: PutRequest, caller: Caller) -> Reply:
        """Serve `Put`: set the value and the lease of one key."""
        check_put(request)
        self.backend.check_key(request.key)
        if len(request.key) + len(request.value) > self.backend.max_request_bytes:
            raise errors.request_too_large()

        def needs() -> list[Need]:
            return _needs_of_change(one_key(request.key), request.prev_kv)

        command: Put | Transaction
        # Only a transaction's `PutKey` can keep the key's present value or lease.
        if request.ignore_value or request.ignore_lease:
            command = Transaction(success=(put_key(request),))
        else:
            lease = unsigned(request.lease)
            command = Put(request.key, request.value, lease=lease)
        respond = partial(self._put_response, request, caller)
        return self.backend.change(caller, needs, command, respond)

    def _put_response(
        self, request: PutRequest, caller: Caller, outcome: Outcome
    ) -> Reply:
        if outcome.status:
            if outcome.reason is Reason.NO_KEY and self._lacks_lease(request):
                raise errors.lease_not_found()
            check_outcome(outcome)
        response = self.backend.encoded_header(outcome.revision)
        if request.prev_kv:
            store = self.backend.database.store
            with after_commit():
                before = store.before(request.key, outcome.revision)
            if before is None:
                return response
            if len(before.value) > SMALL_READ_BYTES:
                view = store.open_range_before(outcome.revision)
                # `prev_kv` has the same tag as the `kvs` of a range.
                keys, encode = one_key(request.key), kv_encoder(keys_only=False)
                return self._add_previous(response, keys, view, encode, caller)
            previous = key_value_of(request.key, before)
            response += PutResponse(prev_kv=previous).SerializeToString()
        return response

    def _lacks_lease(self, request: PutRequest) -> bool:
        """
        Whether a put names a lease that does not exist.  If the key is missing too,
        etcd reports the lease, so kvdb must do so as well.
        """
        leases = self.backend.database.store.leases.by_id
        return bool(request.lease) and unsigned(request.lease) not in leases

    # DeleteRange.

    def delete_range(self, request: DeleteRangeRequest, caller: Caller) -> Reply:
        """
        Serve `DeleteRange`: delete keys, and return their records if `prev_kv` is set.
        """
        if not request.key:
            raise errors.empty_key()
        if request.range_end or request.prev_kv:
            return self._delete_range(request, caller)
        key = request.key
        return self.backend.change(
            caller, lambda: [writes(one_key(key))], Delete(key), self._deletion_response
        )

    def _deletion_response(self, outcome: Outcome) -> bytes:
        if outcome.status is OutcomeStatus.NOT_FOUND:
            return self.backend.encoded_header(outcome.absent_at)
        return self.backend.encoded_header(outcome.revision) + _ONE_DELETED

    async def _delete_range(
        self, request: DeleteRangeRequest, caller: Caller
    ) -> UnaryResponse:
        backend = self.backend
        keys = range_of(request.key, request.range_end)
        needs = _needs_of_change(keys, request.prev_kv)
        writer = await backend.allow_write(caller, needs)
        if not request.prev_kv:
            deletion = await wait_for(
                delete_range(
                    backend.database,
                    keys,
                    backend.turns,
                    owner=backend.deletions,
                    deadline=caller.deadline,
                )
            )
            return DeleteRangeResponse(
                header=backend.header(deletion.revision), deleted=deletion.deleted
            )
        store = backend.database.store
        # The deleted records are read after the commit, when it is too late to refuse
        # the request.  So a member with too many open reads refuses it now.
        store.admit_range()
        command = Transaction(success=(DeleteKeys(keys),))
        outcome = await writer.write(command)
        check_outcome(outcome)
        deleted = outcome.results[-1]
        response = DeleteRangeResponse(
            header=backend.header(outcome.revision), deleted=deleted
        )
        if not deleted:
            return response
        # The view is opened in the turn of the outcome, because a compaction could
        # discard the deleted records before a later turn.
        view = store.open_range_before(outcome.revision)
        head = response.SerializeToString()
        return await self._add_previous(head, keys, view, encode_previous, caller)

    async def _add_previous(
        self,
        head: bytes,
        keys: KeyRange,
        view: RangeView,
        encode: Encoder,
        caller: Caller,
    ) -> UnaryResponse:
        """
        Complete the response `head` to a write with the records that `keys` had in
        `view`, and close the view.  Many records are read as the client receives them.
        """
        turns, memory = self.backend.turns, self.backend.sorting
        try:
            await turns.turn()
        except CancelledError:
            view.close()
            raise
        with after_commit(), Slot(turns.large_reads, caller.connection) as slot:
            result = await run_query(
                RangeQuery(keys), view, turns, encode, memory, slot, has_committed=True
            )
        if long := result.long:
            pieces = chain([head], long.pieces())
            return LongResponse(len(head) + long.size, pieces, long.close, head)
        return b"".join([head, *result.serialized])

    # Compact.

    async def compact(
        self, request: CompactionRequest, caller: Caller
    ) -> CompactionResponse:
        """Serve `Compact`: discard the history before the revision of the request."""
        backend = self.backend
        writer = await backend.allow_write(caller, [ADMIN])
        if request.revision < 0:
            raise errors.compacted()
        # As in etcd, compacting to revision 0 succeeds until the first real compaction.
        if not request.revision and not backend.database.store.compacted_revision:
            return CompactionResponse(header=backend.header())
        outcome = await writer.write(Compact(request.revision))
        check_outcome(outcome)
        while request.physical and not backend.database.store.is_swept:
            await wait_for(deferLater(backend.clock, SWEPT_SECONDS))
        return CompactionResponse(header=backend.header())
