"""
Describes the requests of the HTTP API as actions (`kvdb.api.activity`).

Rule: of a request's URL, only keys and ids are noted.  An unknown path or parameter may
be a secret that was typed in the wrong place.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from kvdb.api.activity.action import (
    GET,
    PUT,
    UNKNOWN_OPERATION,
    Action,
    Kind,
    Operation,
    Result,
)
from kvdb.api.etcd.actions import operation_of as operation_of_method
from kvdb.api.etcd.transports.gateway import method_at
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response
from kvdb.api.http.streaming import StreamingResponse
from kvdb.api.rest.endpoints import PROBES, Endpoint
from kvdb.api.rest.handlers.members import member_to_promote
from kvdb.api.rest.parsing import format_lease_id, lease_id_of, member_id_of
from kvdb.common.key_range import ALL_KEYS

_DELETE: Final = Operation("delete")
_ADD_MEMBER: Final = Operation("member.add")
_REMOVE_MEMBER: Final = Operation("member.remove")

ENDPOINT_OPERATIONS: Final[Mapping[tuple[str, str], Operation]] = {
    ("GET", "/KEY"): GET,
    ("PUT", "/KEY"): PUT,
    ("DELETE", "/KEY"): _DELETE,
    ("GET", "/_/kv/KEY"): GET,
    ("PUT", "/_/kv/KEY"): PUT,
    ("DELETE", "/_/kv/KEY"): _DELETE,
    ("GET", "/_/key/KEY"): GET,
    ("PUT", "/_/key/KEY"): PUT,
    ("DELETE", "/_/key/KEY"): _DELETE,
    ("GET", "/_/kv"): GET,
    ("DELETE", "/_/kv"): _DELETE,
    ("POST", "/_/add"): Operation("add"),
    ("POST", "/_/txn"): Operation("txn"),
    ("POST", "/_/leases"): Operation("lease.grant"),
    ("POST", "/_/leases/ID"): Operation("lease.renew", Kind.RENEWAL),
    ("DELETE", "/_/leases/ID"): Operation("lease.revoke"),
    ("POST", "/_/compact"): Operation("compact"),
    ("GET", "/_/snapshot"): Operation("snapshot", Kind.BACKUP),
    ("POST", "/KEY"): _ADD_MEMBER,
    ("POST", "/ID"): _ADD_MEMBER,
    ("DELETE", "/ID"): _REMOVE_MEMBER,
    ("POST", "/_/members"): _ADD_MEMBER,
    ("PUT", "/_/members/ID"): Operation("member.update"),
    ("DELETE", "/_/members/ID"): _REMOVE_MEMBER,
    ("POST", "/_/members/ID/promote"): Operation("member.promote"),
    ("POST", "/_/leader"): Operation("leader.transfer"),
    ("POST", "/v3/CALL"): UNKNOWN_OPERATION,  # unless the path names a method
}
"""The operations by the method and path of their endpoint.  Other GETs are reads that
are named by their endpoint's label."""

_RESPONSE_FIELDS: Final[Mapping[str, Mapping[str, str]]] = {
    "delete": {"deleted": "deleted"},
    "lease.grant": {"id": "lease"},
    "compact": {"revision": "compact_revision"},
    "member.add": {"id": "member", "url": "url", "learner": "learner"},
    "member.update": {"url": "url"},
    "leader.transfer": {"leader": "member"},
}
"""By operation, the fields of a JSON response that the audit log repeats, each with the
name that it has there."""

_HUNG_UP: Final = 499
_RESULTS: Final = {
    401: Result.DENIED,
    403: Result.DENIED,
    404: Result.UNCHANGED,
    412: Result.UNCHANGED,
    429: Result.DENIED,
    500: Result.UNKNOWN,
    504: Result.UNKNOWN,
}


def operation_of(endpoint: Endpoint) -> Operation:
    """
    Return the operation of `endpoint`.  One that `ENDPOINT_OPERATIONS` lacks counts as
    a change unless it is a GET, so that it is always recorded.
    """
    operation = ENDPOINT_OPERATIONS.get((endpoint.method, endpoint.path))
    if operation is not None:
        return operation
    if endpoint.method != "GET":
        return Operation(endpoint.label)
    is_probe = endpoint.label in PROBES
    return Operation(endpoint.label, Kind.PROBE if is_probe else Kind.READ)


def describe(action: Action, endpoint: Endpoint, request: ApiRequest) -> None:
    """Note the operation of `request`, and the keys, lease or member in its URL."""
    action.operation = operation_of(endpoint)
    last_part = request.path.rpartition(b"/")[2]
    with suppress(Problem):  # an invalid key or id is left out
        if endpoint.path == "/v3/CALL":
            action.api, method = "gateway", method_at(request.path)
            if method is not None:
                action.operation = operation_of_method(method.name)
        elif endpoint.path == "/_/leases/ID":
            action.details["lease"] = format_lease_id(lease_id_of(last_part))
        elif endpoint.path.endswith("/ID"):
            action.details["member"] = member_id_of(last_part)
        elif endpoint.path == "/_/members/ID/promote":
            action.details["member"] = member_to_promote(request.path)
        elif (keys := endpoint.scope(request)) is not ALL_KEYS:
            action.keys = (keys,)
        if action.operation is PUT and b"lease" in request.args:
            lease = lease_id_of(request.args[b"lease"][0])
            action.details["lease"] = format_lease_id(lease)


def finish(action: Action, response: Response | StreamingResponse) -> None:
    """Finish `action` with the outcome that `response`, not yet compressed, shows."""
    if isinstance(response, StreamingResponse):
        action.finish(Result.OK, 200)
        return
    status = response.status
    sent = None if action.has_hung_up else status
    if status == _HUNG_UP:
        action.hang_up()
    elif status < 400:
        action.size += len(response.body)
        is_change = action.operation.kind is Kind.CHANGE and action.result is None
        result = _note_change(action, response) if is_change else Result.OK
        action.finish(result, sent)
    elif status == 404 and action.operation is UNKNOWN_OPERATION:
        action.finish(Result.REFUSED, sent)
    else:
        action.finish(result_of(status), sent)


def result_of(status: int) -> Result:
    """Return the outcome of a request whose response has the HTTP status `status`."""
    return Result.OK if status < 400 else _RESULTS.get(status, Result.REFUSED)


def _note_change(action: Action, response: Response) -> Result:
    name, headers = action.operation.name, response.headers
    if b"etag" in headers:
        action.revision = int(headers[b"etag"].strip(b'"'))
    if b"x-kvdb-lease" in headers:
        action.details["lease"] = headers[b"x-kvdb-lease"].decode()
    if response.body and name in _RESPONSE_FIELDS:
        fields: dict[str, Any] = json.loads(response.body)
        for own, shown in _RESPONSE_FIELDS[name].items():
            if own in fields:
                action.details[shown] = fields[own]
        if name == "delete":
            if not fields["deleted"]:
                return Result.UNCHANGED
            action.revision = fields["revision"]
    if name == "txn" and action.revision is None:
        return Result.UNCHANGED
    return Result.OK
