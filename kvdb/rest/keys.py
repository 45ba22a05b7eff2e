"""
Handlers for reading and writing a key.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from typing import Any

from attrs import evolve, frozen
from twisted.internet.defer import Deferred, inlineCallbacks

from kvdb.database import Database
from kvdb.http.checks import IF_MATCH, check_query
from kvdb.http.request import ApiRequest
from kvdb.http.responses import Problem, Response, too_large
from kvdb.http.turns import Turns
from kvdb.rest.leases import MAX_TTL, LeaseGrants, check_leases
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
    """The entity tag of a revision."""
    return b'"%d"' % revision


def content_type(value: bytes) -> bytes:
    """
    Plain text if the value is text, so that browsers display it; never HTML, so that
    they do not execute it.
    """
    if value.translate(None, _CONTROLS) != value:
        return _BYTES
    try:
        value.decode()
    except UnicodeDecodeError:
        return _BYTES
    return _TEXT


def found(record: Record) -> Response:
    """The response to a GET of an existing key."""
    return Response(
        200,
        record.value,
        {
            b"content-type": content_type(record.value),
            b"etag": etag(record.mod_revision),
        },
    )


def written(outcome: Outcome) -> Response:
    """The response to a write."""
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
    """The error for a condition that does not hold."""
    return Problem(
        412,
        f"the key was last changed at revision {revision}",
        "Read the key again and retry.",
        {b"etag": etag(revision)},
    )


@frozen(slots=True)
class KeyResource:
    """
    @ivar max_key_bytes, max_value_bytes: limits; longer ones are refused.
    """

    database: Database
    max_key_bytes: int
    max_value_bytes: int
    turns: Turns
    grants: LeaseGrants

    @inlineCallbacks
    def get(self, call: ApiRequest) -> Generator[Deferred[Any], Any, Response]:
        """`GET` and `HEAD`."""
        check_query(call.args, ("consistency", "revision"))
        linearizable = consistency_of(call.args)
        revision = revision_of(call.args)
        key = key_of(call.path, self.max_key_bytes)
        if linearizable:
            yield self.database.read_barrier()
        # A barrier may release many reads in one turn.
        yield self.turns.turn()
        try:
            record = self.database.get(key, revision)
        except ValueError as error:
            raise Problem(400, str(error)) from error
        if record is None:
            raise Problem(404, "key not found")
        if not is_expected(call.header(IF_MATCH), record.mod_revision):
            raise _changed(record.mod_revision)
        if not_modified(call.header("if-none-match"), record.mod_revision):
            return Response(304, headers={b"etag": etag(record.mod_revision)})
        return found(record)

    @inlineCallbacks
    def put(self, call: ApiRequest) -> Generator[Deferred[Any], Any, Response]:
        """`PUT`, with `ttl` for a new lease or `lease` for an existing one."""
        check_query(call.args, ("lease", "ttl"))
        lease, ttl = _lease_in(call.args), number_of(call.args, "ttl", 1, MAX_TTL)
        if lease and ttl:
            raise Problem(400, "lease and ttl cannot be combined")
        key = key_of(call.path, self.max_key_bytes)
        condition = condition_of(call.header("if-match"), call.header("if-none-match"))
        token = idempotency_key_of(call.header("idempotency-key"))
        value = yield call.read()
        if len(value) > self.max_value_bytes:
            raise too_large(self.max_value_bytes, f"{len(value)} bytes")
        if lease:
            yield check_leases(self.database, self.turns, call, lease)
        command = Put(key, value, condition, token, lease)
        if ttl:
            answer = yield self._put_with_lease(call, command, ttl)
            return answer  # type: ignore[no-any-return]
        outcome = yield self.database.write(command)
        return written(outcome)

    @inlineCallbacks
    def _put_with_lease(
        self, call: ApiRequest, command: Put, ttl: int
    ) -> Generator[Deferred[Any], Any, Response]:
        """Write a key with a lease of its own, which the response names."""
        token = command.idempotency_key
        lease_id, is_new = yield self.grants.grant(ttl, token)
        if not is_new:
            yield check_leases(self.database, self.turns, call, lease_id)
        outcome = yield self.database.write(evolve(command, lease=lease_id))
        try:
            answer = written(outcome)
        except Problem:
            if is_new:
                # Otherwise it ends by itself.
                ending = self.database.write(EndLease(lease_id))
                ending.addErrback(lambda _: None)
            raise
        headers = {
            **answer.headers,
            b"x-kvdb-lease": format_lease_id(lease_id).encode(),
        }
        return evolve(answer, headers=headers)

    @inlineCallbacks
    def delete(
        self, call: ApiRequest
    ) -> Generator[Deferred[Outcome], Outcome, Response]:
        """`DELETE`."""
        check_query(call.args, ())
        command = Delete(
            key_of(call.path, self.max_key_bytes),
            condition_of(call.header("if-match"), call.header("if-none-match")),
            idempotency_key_of(call.header("idempotency-key")),
        )
        outcome = yield self.database.write(command)
        return written(outcome)


def _lease_in(args: Mapping[bytes, Sequence[bytes]]) -> int:
    """The lease in the query; 0 for none."""
    [text] = args.get(b"lease", [b""])
    return lease_id_of(text) if b"lease" in args else 0
