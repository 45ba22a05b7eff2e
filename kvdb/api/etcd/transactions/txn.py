"""
`KV/Txn`: transactions.

The command in the log has the compares and the changes; what the transaction reads is
read afterwards, as of its place in the log::

    TxnRequest --> Plan --command--> log --> Outcome: branches taken, deleted keys
                    |                           |
                    +--- steps -----------------+--> TxnResponse

`kvdb.api.etcd.transactions.txn_plan` makes the plan, and
`kvdb.api.etcd.transactions.txn_response` the response.

Rules: a transaction that changes nothing is a read, and does not go through the log.
One whose response is too large is refused before it is proposed
(`kvdb.api.etcd.transactions.txn_preview`).
"""

from __future__ import annotations

from functools import partial

from attrs import define, field

from kvdb.api.etcd import errors
from kvdb.api.etcd.backend import Writer
from kvdb.api.etcd.calls import (
    Caller,
    Reply,
    Services,
    UnaryResponse,
    respond_after,
    response_of,
)
from kvdb.api.etcd.messages import ResponseHeader, TxnRequest, TxnResponse
from kvdb.api.etcd.services.kv import KV, check_outcome
from kvdb.api.etcd.transactions.txn_plan import Plan, keys_set_by, plan_of
from kvdb.api.etcd.transactions.txn_preview import always_fits, check_response_size
from kvdb.api.etcd.transactions.txn_response import respond
from kvdb.api.etcd.transactions.update import needs_of_update, update_of
from kvdb.api.rights.lease_rights import leases_of
from kvdb.core.store.commands import Outcome
from kvdb.core.store.transaction import Transaction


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

    def txn(self, request: TxnRequest, caller: Caller) -> Reply:
        """
        Serve `Txn`: execute a transaction.  A transaction that only compares one key
        and then sets it is executed as a conditional put, which is cheaper (see
        `kvdb.api.etcd.transactions.update`).
        """
        put, backend = update_of(request), self.kv.backend
        if put is None or request.ByteSize() > backend.max_request_bytes:
            return self._execute(self._plan(request), caller)
        backend.check_key(put.key)
        if request.failure and request.failure[0].request_range.range_end:
            backend.database.store.admit_range()
        respond = partial(self._respond_to_update, request, caller)
        needs = partial(needs_of_update, request)
        return backend.change(caller, needs, put, respond)

    def _respond_to_update(
        self, request: TxnRequest, caller: Caller, outcome: Outcome
    ) -> Reply:
        backend = self.kv.backend
        if not outcome.status:
            self._put_header.revision = outcome.revision
            rest = self._success.SerializeToString()
            return backend.encoded_header(outcome.revision) + rest
        check_outcome(outcome)
        plan = plan_of(request)
        # Nothing was changed, so the request can still be refused.
        failed = partial(self._respond_to_failed_update, plan, caller)
        return backend.respond_if_allowed(caller, plan.needs, failed)

    def _respond_to_failed_update(self, plan: Plan, caller: Caller) -> Reply:
        # The condition failed, so nothing was changed, but later commands may have been
        # applied since.  The failure branch reads the present state, so the compare is
        # evaluated again on that state.  If it holds by now, reporting a failure would
        # contradict the read, so the whole transaction is proposed instead.
        backend = self.kv.backend
        now = backend.database.store.evaluate(Transaction(plan.command.compares))
        if now.results[0]:
            return self._write_again(plan, caller)
        return respond(backend, plan, caller.connection, now)

    async def _write_again(self, plan: Plan, caller: Caller) -> UnaryResponse:
        backend, command = self.kv.backend, plan.command
        writer = await backend.allow_write(caller, plan.needs(), *leases_of(command))
        return await self._write(plan, writer, caller)

    def _plan(self, request: TxnRequest) -> Plan:
        """
        Translate a request into a plan.

        @raise EtcdError: the request is invalid, or exceeds a limit.
        """
        backend = self.kv.backend
        plan = plan_of(request, backend.max_txn_ops)
        for branch in (plan.command.success, plan.command.failure):
            if branch:
                for key in keys_set_by(branch):
                    backend.check_key(key)
        if request.ByteSize() > backend.max_request_bytes:
            raise errors.request_too_large()
        return plan

    def _execute(self, plan: Plan, caller: Caller) -> Reply:
        backend = self.kv.backend
        if plan.reads_ranges:
            backend.database.store.admit_range()
        # A transaction that changes nothing is served like a read, without the log.
        if not plan.has_changes:
            read = partial(self._read, plan, caller)
            return backend.read(caller, plan.needs, read, plan.is_serializable)
        # A response that cannot exceed the limit needs no check of its size, which
        # would cost a read barrier.
        if not always_fits(backend, plan):
            return self._check_size_and_write(plan, caller)
        done = partial(respond, backend, plan, caller.connection)
        return backend.change(caller, plan.needs, plan.command, done)

    async def _check_size_and_write(self, plan: Plan, caller: Caller) -> UnaryResponse:
        backend, needs = self.kv.backend, plan.needs()
        # The checks of the size and of permissions must see every earlier write.
        writer = await backend.linearize(caller, needs, *leases_of(plan.command))
        await backend.wait(check_response_size(backend, plan), caller, needs)
        return await self._write(plan, writer, caller)

    def _read(self, plan: Plan, caller: Caller) -> Reply:
        lane, store = self.kv.backend.turns.reads, self.kv.backend.database.store
        # Many reads wait together, which costs less than postponing each of them.
        if lane.is_over() and (
            plan.reads > 1
            or not all(
                one.keys.is_one_key and store.is_quick_to_read(one.keys.low)
                for one in plan.command.compares
            )
        ):
            backend = self.kv.backend
            turn = backend.wait(lane.turn(), caller, plan.needs(), plan.is_serializable)
            return respond_after(turn, partial(self._read_now, plan, caller))
        return self._read_now(plan, caller)

    def _read_now(self, plan: Plan, caller: Caller) -> Reply:
        backend = self.kv.backend
        outcome = backend.database.store.evaluate(plan.command)
        return respond(backend, plan, caller.connection, outcome)

    async def _write(self, plan: Plan, writer: Writer, caller: Caller) -> UnaryResponse:
        outcome = await writer.write(plan.command)
        reply = respond(self.kv.backend, plan, caller.connection, outcome)
        return await response_of(reply)
