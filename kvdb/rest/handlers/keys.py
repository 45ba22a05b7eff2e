"""
Handlers for reading and writing a key.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from attrs import evolve
from twisted.internet.defer import inlineCallbacks

from kvdb.common.api_limits import MAX_TTL
from kvdb.http.body_quota import SHORT_BODY_BYTES
from kvdb.http.checks import IF_MATCH, check_query
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Problem, Response
from kvdb.http.turns import TURN_SECONDS, Steps
from kvdb.rest.context import Context
from kvdb.rest.handlers.leases import check_leases, grant
from kvdb.rest.parsing import (
    condition_of,
    consistency_of,
    format_lease_id,
    idempotency_key_of,
    is_expected,
    key_of,
    lease_id_of,
    not_modified,
    number_of,
    revision_of,
)
from kvdb.rest.refusals import refused
from kvdb.store.commands import (
    Delete,
    EndLease,
    Outcome,
    OutcomeStatus,
    Put,
    Record,
)

_TEXT = b"text/plain; charset=utf-8"
_BYTES = b"application/octet-stream"
_CONTROLS = bytes(set(range(32)) - {9, 10, 13})


def etag(revision: int) -> bytes:
    """Return the ETag header for a revision: its number in double quotes."""
    return b'"%d"' % revision


def content_type(value: bytes) -> bytes:
    """
    Return the Content-Type for a stored value: plain text if it is text, so that
    browsers display it, and otherwise binary.  It is never HTML, which browsers would
    execute.
    """
    if value.translate(None, _CONTROLS) != value:
        return _BYTES
    try:
        value.decode()
    except UnicodeDecodeError:
        return _BYTES
    return _TEXT


def found(record: Record) -> Response:
    """Return the 200 response to a GET of an existing key, with its value and ETag."""
    return Response(
        200,
        record.value,
        {
            b"content-type": content_type(record.value),
            b"etag": etag(record.mod_revision),
        },
    )


def written(outcome: Outcome) -> Response:
    """Return the 204 response to a successful write, or raise the write's `Problem`."""
    if outcome.status is OutcomeStatus.DONE:
        return Response(204, headers={b"etag": etag(outcome.revision)})
    if outcome.status is OutcomeStatus.NOT_FOUND:
        raise Problem(404, "key not found")
    if outcome.status is OutcomeStatus.REFUSED:
        raise refused(outcome)
    if outcome.revision:
        raise _changed(outcome.revision)
    raise Problem(412, "key not found")


def _changed(revision: int) -> Problem:
    """
    Return the 412 error for a request whose If-Match or If-None-Match condition failed,
    on a key that was last changed at `revision`.
    """
    return Problem(
        412,
        f"the key was last changed at revision {revision}",
        "Read the key again and retry.",
        {b"etag": etag(revision)},
    )


@inlineCallbacks
def get(context: Context, request: ApiRequest) -> Steps[Response]:
    """Serve `GET` and `HEAD` of a key: return its value, now or at a past revision."""
    check_query(request.args, ("consistency", "revision"))
    linearizable = consistency_of(request.args)
    revision = revision_of(request.args)
    key = key_of(request.path, context.settings.max_key_bytes)
    if linearizable:
        yield context.database.read_barrier()
    store, lane = context.database.store, context.turns.reads
    if revision is not None or not store.is_quick_to_read(key):
        yield lane.turn()
    try:
        record = store.get(key, revision)
    except ValueError as error:
        raise Problem(400, str(error)) from error
    if record is None:
        raise Problem(404, "key not found")
    if not is_expected(request.header(IF_MATCH), record.mod_revision):
        raise _changed(record.mod_revision)
    if not_modified(request.header("if-none-match"), record.mod_revision):
        return Response(304, headers={b"etag": etag(record.mod_revision)})
    if len(record.value) > SHORT_BODY_BYTES:
        lane.shorten(TURN_SECONDS)  # long values are bulk work
    return found(record)


@inlineCallbacks
def put(context: Context, request: ApiRequest) -> Steps[Response]:
    """
    Serve `PUT` of a key.  The query parameter `ttl` attaches the key to a new lease,
    and `lease` attaches it to an existing one.
    """
    check_query(request.args, ("lease", "ttl"))
    lease, ttl = _lease_in(request.args), number_of(request.args, "ttl", 1, MAX_TTL)
    if lease and ttl:
        raise Problem(400, "lease and ttl cannot be combined")
    key = key_of(request.path, context.settings.max_key_bytes)
    condition = condition_of(
        request.header("if-match"), request.header("if-none-match")
    )
    token = idempotency_key_of(request.header("idempotency-key"))
    value = yield request.read()
    if lease:
        yield check_leases(context, request, lease)
    command = Put(key, value, condition, token, lease)
    if ttl:
        response = yield _put_with_lease(context, request, command, ttl)
        return response  # type: ignore[no-any-return]
    outcome = yield context.database.write(command)
    return written(outcome)


@inlineCallbacks
def _put_with_lease(
    context: Context, request: ApiRequest, command: Put, ttl: int
) -> Steps[Response]:
    """
    Grant a lease of `ttl` seconds, and write the key attached to it.  The response has
    the lease's id in the header `X-Kvdb-Lease`.
    """
    token = command.idempotency_key
    lease_id, is_new = yield grant(context, ttl, token)
    if not is_new:
        yield check_leases(context, request, lease_id)
    outcome = yield context.database.write(evolve(command, lease=lease_id))
    try:
        response = written(outcome)
    except Problem:
        if is_new:
            # The put failed, so end its unused lease.  If that fails too, the lease
            # expires by itself.
            ending = context.database.write(EndLease(lease_id))
            ending.addErrback(lambda _: None)
        raise
    headers = {
        **response.headers,
        b"x-kvdb-lease": format_lease_id(lease_id).encode(),
    }
    return evolve(response, headers=headers)


@inlineCallbacks
def delete(context: Context, request: ApiRequest) -> Steps[Response]:
    """Serve `DELETE` of a key, which may be conditional on the key's revision."""
    check_query(request.args, ())
    command = Delete(
        key_of(request.path, context.settings.max_key_bytes),
        condition_of(request.header("if-match"), request.header("if-none-match")),
        idempotency_key_of(request.header("idempotency-key")),
    )
    outcome = yield context.database.write(command)
    return written(outcome)


def _lease_in(args: Mapping[bytes, Sequence[bytes]]) -> int:
    """Return the id in the query parameter `lease`, or 0 if the parameter is absent."""
    [text] = args.get(b"lease", [b""])
    return lease_id_of(text) if b"lease" in args else 0
