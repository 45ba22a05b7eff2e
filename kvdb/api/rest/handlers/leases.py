"""
Leases: keys that are deleted unless their client renews the lease in time.

Rules:

* The id of a lease is random unless the client chooses it.  To see or use a lease
  requires permissions for its keys (`kvdb.api.rights.lease_rights`).
* A request with an Idempotency-Key creates one lease, however often it is sent: the id
  is derived from that key.
* Pages are bounded, and the work for one depends only on its length.
"""

from __future__ import annotations

import hashlib
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvdb.api.http.checks import check_query
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response, json_response
from kvdb.api.queries.deletion import complete_end
from kvdb.api.rest.context import Context
from kvdb.api.rest.json_bodies import json_object
from kvdb.api.rest.parsing import (
    format_lease_id,
    idempotency_key_of,
    lease_id_of,
    number_of,
    parameter_of,
)
from kvdb.api.rest.refusals import check_right, refused
from kvdb.api.rest.writes import check_leases, commit
from kvdb.common.api_limits import MAX_TTL
from kvdb.common.json_fields import text_field
from kvdb.common.key_range import one_key
from kvdb.common.large_reads import Slot
from kvdb.common.names.errors import ErrorName
from kvdb.common.tasks import wait_for
from kvdb.core.access.rights import reads
from kvdb.core.store.commands import (
    EndLease,
    GrantLease,
    OutcomeStatus,
    Reason,
    RenewLease,
)
from kvdb.core.store.leases import Lease

LEASES_PREFIX: Final = b"/_/leases/"

ROUTINE: Final = "x-kvdb-routine"
"""The header with which the renewal of a lease may wait to share a commit."""

MAX_ITEMS: Final = 1000
"""The most leases, or keys of one lease, that one page of a response lists."""

DEFAULT_ITEMS: Final = 100

LIST_SLICE: Final = 100
"""The most leases whose keys a listing looks up in one turn of the reactor."""


def id_for(context: Context, token: bytes) -> int:
    """
    Return the id for a new lease.  All attempts of a request with the idempotency key
    `token` get the same id.
    """
    if not token:
        return context.database.new_lease_id()
    # Positive as a signed number, as clients of etcd expect.
    return int.from_bytes(hashlib.sha256(token).digest()[:8], "big") >> 1 or 1


async def list_all(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /_/leases`: return a page of leases, ordered by id."""
    check_query(request.args, ("start", "limit"))
    [text] = request.args.get(b"start", [b"1"])
    start = lease_id_of(text)
    limit = number_of(request.args, "limit", 1, MAX_ITEMS) or DEFAULT_ITEMS
    await context.barrier(request)
    await context.wait(request, context.turns.turn())
    found = context.database.store.leases.page(start, limit + 1)
    following = format_lease_id(found[limit].id) if len(found) > limit else None
    leases = []
    ids = [lease.id for lease in found[:limit]]
    for first in range(0, len(ids), LIST_SLICE):
        if first:
            await context.wait(request, context.turns.turn())
        store, part = context.database.store, ids[first : first + LIST_SLICE]
        with_keys = store.leases_with_keys(part)
        for lease_id in part:
            # A lease that has ended meanwhile must not appear as one without keys.
            if (lease := store.leases.by_id.get(lease_id)) is not None:
                has_keys = lease_id in with_keys
                leases.append(_fields(context, lease) | {"has_keys": has_keys})
    return json_response(200, {"leases": leases, "next": following})


def seconds_left(context: Context, lease_id: int) -> float | None:
    """Return the seconds until a lease expires; None if there is no such lease."""
    lease = context.database.store.leases.by_id.get(lease_id)
    if lease is None:
        return None
    left = 0.0 if lease.is_ending else context.database.seconds_left(lease_id) or 0.0
    return round(left, 3)


def _fields(context: Context, lease: Lease) -> dict[str, Any]:
    """Return the JSON fields of a lease: its id, its TTL and the seconds left."""
    return {
        "id": format_lease_id(lease.id),
        "ttl": lease.ttl,
        "seconds_left": seconds_left(context, lease.id),
    }


async def create(context: Context, request: ApiRequest) -> Response:
    """
    Serve `POST /_/leases`: create a lease from `{"ttl": SECONDS}`, with an optional
    `id` that the client chooses.
    """
    check_query(request.args, ())
    token = idempotency_key_of(request.header("idempotency-key"))
    fields = json_object(await request.read())
    ttl, chosen = fields.get("ttl"), fields.get("id")
    is_valid = type(ttl) is int and isinstance(chosen, str | None)
    if not is_valid or not fields.keys() <= {"ttl", "id"}:
        raise Problem(
            400,
            'the body must be {"ttl": SECONDS}, or {"ttl": SECONDS, "id": "HEX"}',
        )
    assert isinstance(ttl, int), "it was checked"
    if not 1 <= ttl <= MAX_TTL:
        raise Problem(400, f"ttl must be a number from 1 to {MAX_TTL}")
    wanted = None
    if chosen is not None:
        wanted = lease_id_of(chosen.encode("utf-8", "replace"))
    lease_id = wanted or id_for(context, token)
    outcome = await commit(context, request, GrantLease(lease_id, ttl))
    # An earlier attempt with the same idempotency key has created the same lease.
    is_retry = outcome.reason is Reason.LEASE_EXISTS and token and wanted is None
    if outcome.status is not OutcomeStatus.DONE and not is_retry:
        raise refused(outcome)
    return json_response(201, {"id": format_lease_id(lease_id), "ttl": ttl})


async def show(context: Context, request: ApiRequest) -> Response:
    """Serve `GET /_/leases/ID`: return the lease and a page of its keys."""
    check_query(request.args, ("start", "limit"))
    lease_id = _id_in(request)
    # One more than a key: the key after the longest one is that plus a byte.
    start = (
        parameter_of(request.args, "start", context.settings.max_key_bytes + 1) or b""
    )
    limit = number_of(request.args, "limit", 1, MAX_ITEMS) or DEFAULT_ITEMS
    await context.barrier(request)
    read = partial(_with_keys, context, request, lease_id, start, limit)
    return await context.read_large(request, read)


async def _with_keys(
    context: Context,
    request: ApiRequest,
    lease_id: int,
    start: bytes,
    limit: int,
    slot: Slot,
) -> Response:
    await context.wait(request, context.turns.turn())
    lease = context.database.store.leases.by_id.get(lease_id)
    if lease is None:
        raise _not_found()
    fields = _fields(context, lease)
    keys = context.database.store.keys_of_lease(lease_id, start, limit + 1)
    size = sum(map(len, keys))
    slot.require(size, size)
    for key in keys:
        check_right(request.principal, reads(one_key(key)))
    fields["keys"] = [text_field("key", key) for key in keys[:limit]]
    following = keys[limit] if len(keys) > limit else None
    fields |= {"next": None} if following is None else text_field("next", following)
    return json_response(200, fields)


async def renew(context: Context, request: ApiRequest) -> Response:
    """Serve `POST /_/leases/ID`: renew the lease, which restarts its time to live."""
    check_query(request.args, ())
    lease_id = _id_in(request)
    if ROUTINE in request.headers:  # it can afford the wait for a shared command
        await check_leases(context, request, lease_id, is_renewal=True)
        renewing = _Renewing()
        context.renewals.renew(lease_id, renewing)
        return renewed(lease_id, await wait_for(renewing.ttl))
    outcome = await commit(context, request, RenewLease(lease_id))
    lease = context.database.store.leases.by_id.get(lease_id)
    if outcome.status is not OutcomeStatus.DONE or lease is None:
        raise _not_found()
    return renewed(lease_id, lease.ttl)


class _Renewing:
    """A request that waits for the TTL of its renewed lease."""

    def __init__(self) -> None:
        self.ttl: Deferred[int] = Deferred()

    def renewed(self, lease_id: int, ttl: int) -> None:
        self.ttl.callback(ttl)

    def failed(self, failure: Failure) -> None:
        self.ttl.errback(failure)


def routine_wait(context: Context, request: ApiRequest) -> Deferred[None] | None:
    """Return the wait of a routine renewal, or None if it must go on at once."""
    routine = context.renewals.routine
    try:
        return routine.wait() if routine.can_wait(_id_in(request)) else None
    except Problem:
        return None  # only a client with access may learn what is wrong


def renewed(lease_id: int, ttl: int) -> Response:
    """
    Return the response to a renewal after which the lease lasts `ttl` seconds.

    @raise Problem: `ttl` is 0, which says that there is no such lease.
    """
    if not ttl:
        raise _not_found()
    return json_response(200, {"id": format_lease_id(lease_id), "ttl": ttl})


async def end(context: Context, request: ApiRequest) -> Response:
    """Serve `DELETE /_/leases/ID`: end the lease, and delete its keys."""
    check_query(request.args, ())
    lease_id = _id_in(request)
    outcome = await commit(context, request, EndLease(lease_id))
    outcome = await complete_end(context.database, lease_id, outcome)
    if outcome.status is OutcomeStatus.NOT_FOUND:
        raise _not_found()
    if request.action is not None:
        request.action.revision = outcome.revision or None
    return Response(204)


def _id_in(request: ApiRequest) -> int:
    return lease_id_of(request.path.removeprefix(LEASES_PREFIX))


def _not_found() -> Problem:
    return Problem(
        404,
        "lease not found: it has ended, or was never granted",
        reason=ErrorName.LEASE_NOT_FOUND,
    )
