"""
The transactions of locks and recipes that also create a lease, end one, or list keys.

Members of release 0.6.0 and earlier refuse such a transaction.  This module then sends
its steps one by one, so no recipe knows which release it talks to.

Rule: if an attempt is in doubt, the single steps begin with a write that has the same
idempotency key, so that the log applies only one of the two forms.
"""

from __future__ import annotations

import json
import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, Protocol

from kvdb.client import arguments, model
from kvdb.client.errors import ClientError, OutcomeUnknown, UnexpectedResponse
from kvdb.client.fallbacks.withdrawal import withdraw
from kvdb.client.leases import KeptLease
from kvdb.client.network.calls import Attempts, Calls
from kvdb.client.network.exchange import HTTPRequest, HTTPResponse
from kvdb.client.recipes.retries import still_unknown
from kvdb.client.txn import Compare, Encoded, Operation, Put
from kvdb.common.json_fields import text_field

FALLBACK_SECONDS: Final = 60.0
"""Seconds for which steps are sent one by one after a cluster refused them together."""

_NOT_UPGRADED: Final = (400, 409)
"""The statuses from a member of an earlier release, and during an upgrade."""

_SINGLE_STEPS_MAY_WORK: Final = (*_NOT_UPGRADED, 401, 403, 422)
"""
With 401 or 403, the client may lack only the right to list or to end the lease.  With
422, an earlier attempt may have used the idempotency key for the operations alone.
"""


class _AlreadyApplied(Exception):
    """A single step was refused, because the whole transaction has been applied."""


class TxnClient(Protocol):
    """The methods of `Client` that send the single steps."""

    async def txn(
        self,
        compares: Sequence[Compare],
        then: Sequence[Operation],
        /,
        *,
        idempotency_key: str | None = None,
    ) -> model.TxnResult: ...

    async def end_lease(self, lease: str) -> None: ...


class ListKeys(NamedTuple):
    """A list of the first `limit` keys with a prefix, after the other operations."""

    prefix: bytes
    limit: int
    keys_only: bool = False


class Done(NamedTuple):
    """
    The result of a transaction with its list.

    @ivar listed: the keys of the list; None if it is not complete, or was not made.
    @ivar first: the keys of the list even if it is not complete.
    """

    txn: model.TxnResult
    listed: model.Page[Any] | None = None
    first: Sequence[model.KeyValue[Any]] = ()


class Compound:
    """Sends the transactions of one client, and remembers if its cluster refused."""

    def __init__(self, client: TxnClient, calls: Calls) -> None:
        self._client = client
        self._calls = calls
        self._fall_back_until = -math.inf

    async def with_lease(
        self,
        lease: KeptLease,
        compares: Sequence[Compare],
        then: Callable[[str], Sequence[Operation]],
        listed: ListKeys | None = None,
    ) -> Done:
        """
        Run a transaction whose operations use `lease`, and begin the lease's block if
        it has not begun.  The caller must end that block, whatever the outcome.

        @param then: returns the operations, given the lease's id.  One is a `Put`.
        @raise NotFound: the lease has ended.
        """

        async def one_by_one(in_doubt: Attempts | None = None) -> model.TxnResult:
            if in_doubt is not None:
                put = next(one for one in then(lease.id) if isinstance(one, Put))
                key = arguments.key_of("key", put.key)
                if not await withdraw(self._calls, key, in_doubt):
                    raise _AlreadyApplied
            if not lease._is_open:
                await lease._begin(lease._create)
            return await self._client.txn(compares, then(lease.id))

        if lease._is_open or not lease._is_own:
            return Done(await one_by_one())
        done: Done

        async def create() -> bool:
            nonlocal done
            # Positive as a signed number, as clients of etcd expect.
            number = int.from_bytes(self._calls.entropy(8), "big") >> 1 or 1
            lease._expect(f"{number:016x}", self._calls.new_idempotency_key())
            new = {"create_lease": {"id": lease.id, "ttl": lease.ttl}}
            document = Encoded(compares, then(lease.id), ())
            try:
                done = await self._run(document, listed, new, lease._doubt, one_by_one)
            except ClientError as error:
                is_refused = not isinstance(error, OutcomeUnknown | UnexpectedResponse)
                if is_refused and lease._doubt:
                    lease._expect("", "")
                raise
            if not lease._doubt:
                return False  # the single steps have begun the block
            lease._expect(lease.id if done.txn.succeeded else "", "")
            return done.txn.succeeded

        await lease._begin(create)
        return done

    async def then_end(
        self,
        compares: Sequence[Compare],
        then: Sequence[Operation],
        lease: str,
        idempotency_key: str | None = None,
    ) -> model.TxnResult:
        """Run a transaction, and end a lease whether or not the compares hold."""
        token = idempotency_key or self._calls.new_idempotency_key()

        async def one_by_one(_: object) -> model.TxnResult:
            client = self._client
            try:
                result = await client.txn(compares, then, idempotency_key=token)
            except ClientError as error:
                if error.status == 422:
                    raise _AlreadyApplied from error
                raise
            with suppress(ClientError):  # the lease expires by itself
                await client.end_lease(lease)
            return result

        document, end = Encoded(compares, then, ()), {"end_lease": lease}
        return (await self._run(document, None, end, token, one_by_one)).txn

    async def then_list(
        self,
        then: Sequence[Operation],
        listed: ListKeys,
        idempotency_key: str | None = None,
    ) -> Done:
        """Apply operations, and list keys at the same revision if the cluster can."""
        return await self._run(
            Encoded((), then, ()),
            listed,
            {},
            idempotency_key,
            lambda _: self._client.txn((), then, idempotency_key=idempotency_key),
        )

    async def _run(
        self,
        document: Encoded,
        listed: ListKeys | None,
        leases: dict[str, Any],
        idempotency_key: str | None,
        one_by_one: Callable[[Attempts | None], Awaitable[model.TxnResult]],
    ) -> Done:
        """
        Send `document` with the list and the fields `leases`, or else fall back.

        @param one_by_one: sends the single steps, given the attempts that are in doubt.
        """
        calls, doubt = self._calls, None
        headers = calls.idempotency(idempotency_key)
        headers["Content-Type"] = "application/json"
        request = HTTPRequest(
            "POST", "/_/txn", _body(document, listed, leases), headers
        )
        attempts = Attempts(request)
        if calls.reactor.seconds() >= self._fall_back_until:
            try:
                response = await calls.call(request, attempts)
            except ClientError as error:
                doubt = error if isinstance(error, OutcomeUnknown) else None
                status = attempts.status if doubt else error.status
                if status not in (_NOT_UPGRADED if doubt else _SINGLE_STEPS_MAY_WORK):
                    raise
                if status in _NOT_UPGRADED:
                    self._fall_back_until = calls.reactor.seconds() + FALLBACK_SECONDS
            else:
                return _done(response, listed is not None)
        with suppress(_AlreadyApplied), still_unknown(doubt):
            return Done(await one_by_one(attempts if doubt else None))
        # So the cluster is upgraded, and any member that knows it has the outcome.
        self._fall_back_until = -math.inf
        attempts.unknown, attempts.unsupported = True, frozenset({409})
        return _done(await calls.call(request, attempts), listed is not None)


def _body(document: Encoded, listed: ListKeys | None, leases: dict[str, Any]) -> bytes:
    """
    Add a list and the fields `leases` to the body of a transaction without `else`.
    """
    body = document.body.removesuffix(b'], "else": []}')
    if listed is not None:
        step = {
            **text_field("list", listed.prefix),
            "limit": listed.limit,
            "keys_only": listed.keys_only,
        }
        body += (b", " if document["then"] else b"") + json.dumps(step).encode()
    return body + b"], " + json.dumps({"else": [], **leases}).encode()[1:]


def _done(response: HTTPResponse, has_list: bool) -> Done:
    endpoint = response.endpoint
    value = model.json_of(response.body, "a transaction", endpoint)
    match value:
        case {"results": [*others, {"keys": keys, "complete": complete}]} if has_list:
            result = model.txn_of(value | {"results": others}, endpoint)
            page = model.page_of({"revision": result.revision, "keys": keys}, endpoint)
            return Done(result, page if complete is True else None, page.entries)
    return Done(model.txn_of(value, endpoint))
