"""
Describes the calls of etcd's API as actions (`kvdb.api.activity`), for gRPC and JSON
alike.

Rule: only the fields that are named here are read from a message, so a value or a
password cannot reach the audit log through a new field.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from attrs import frozen

from kvdb.api.activity.action import (
    GET,
    PUT,
    READ_TRANSACTION,
    UNKNOWN_OPERATION,
    Action,
    Kind,
    Operation,
    Result,
)
from kvdb.api.activity.activity import Activity
from kvdb.api.etcd import errors
from kvdb.api.etcd.backend import node_of, range_of, unsigned
from kvdb.api.etcd.calls import ROTATE_KEY, LongResponse, UnaryResponse
from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.etcd.messages import METHODS, Method
from kvdb.common.key_range import KeyRange, with_prefix
from kvdb.core.database import Database
from kvdb.core.telemetry.limits import Limit

_READ, _PROBE = Kind.READ, Kind.PROBE

METHOD_OPERATIONS: Final[Mapping[str, Operation]] = {
    "etcdserverpb.KV/Range": GET,
    "etcdserverpb.KV/RangeStream": GET,
    "etcdserverpb.KV/Put": PUT,
    "etcdserverpb.KV/DeleteRange": Operation("delete"),
    "etcdserverpb.KV/Txn": Operation("txn"),
    "etcdserverpb.KV/Compact": Operation("compact"),
    "etcdserverpb.Watch/Watch": Operation("watch", _READ),
    "etcdserverpb.Lease/LeaseGrant": Operation("lease.grant"),
    "etcdserverpb.Lease/LeaseRevoke": Operation("lease.revoke"),
    "etcdserverpb.Lease/LeaseKeepAlive": Operation("lease.renew", Kind.RENEWAL),
    "etcdserverpb.Lease/LeaseTimeToLive": Operation("leases", _READ),
    "etcdserverpb.Lease/LeaseLeases": Operation("leases", _READ),
    "etcdserverpb.Cluster/MemberAdd": Operation("member.add"),
    "etcdserverpb.Cluster/MemberRemove": Operation("member.remove"),
    "etcdserverpb.Cluster/MemberUpdate": Operation("member.update"),
    "etcdserverpb.Cluster/MemberPromote": Operation("member.promote"),
    "etcdserverpb.Cluster/MemberList": Operation("members", _READ),
    "etcdserverpb.Maintenance/Alarm": Operation("alarm"),
    "etcdserverpb.Maintenance/Status": Operation("status", _READ),
    "etcdserverpb.Maintenance/Defragment": Operation("defragment"),
    "etcdserverpb.Maintenance/Hash": Operation("hash", _READ),
    "etcdserverpb.Maintenance/HashKV": Operation("hash", _READ),
    "etcdserverpb.Maintenance/Snapshot": Operation("snapshot", Kind.BACKUP),
    "etcdserverpb.Maintenance/MoveLeader": Operation("leader.transfer"),
    "etcdserverpb.Maintenance/Downgrade": Operation("downgrade"),
    "etcdserverpb.Auth/AuthEnable": Operation("auth.enable"),
    "etcdserverpb.Auth/AuthDisable": Operation("auth.disable"),
    "etcdserverpb.Auth/AuthStatus": Operation("auth.status", _READ),
    "etcdserverpb.Auth/Authenticate": Operation("login", _READ),
    "etcdserverpb.Auth/UserAdd": Operation("user.add"),
    "etcdserverpb.Auth/UserGet": Operation("users", _READ),
    "etcdserverpb.Auth/UserList": Operation("users", _READ),
    "etcdserverpb.Auth/UserDelete": Operation("user.delete"),
    "etcdserverpb.Auth/UserChangePassword": Operation("user.password"),
    "etcdserverpb.Auth/UserGrantRole": Operation("user.grant"),
    "etcdserverpb.Auth/UserRevokeRole": Operation("user.revoke"),
    "etcdserverpb.Auth/RoleAdd": Operation("role.add"),
    "etcdserverpb.Auth/RoleGet": Operation("roles", _READ),
    "etcdserverpb.Auth/RoleList": Operation("roles", _READ),
    "etcdserverpb.Auth/RoleDelete": Operation("role.delete"),
    "etcdserverpb.Auth/RoleGrantPermission": Operation("role.grant"),
    "etcdserverpb.Auth/RoleRevokePermission": Operation("role.revoke"),
    "v3electionpb.Election/Campaign": Operation("election.campaign"),
    "v3electionpb.Election/Proclaim": Operation("election.proclaim"),
    "v3electionpb.Election/Resign": Operation("election.resign"),
    "v3electionpb.Election/Leader": Operation("election.leader", _READ),
    "v3electionpb.Election/Observe": Operation("election.leader", _READ),
    "v3lockpb.Lock/Lock": Operation("lock"),
    "v3lockpb.Lock/Unlock": Operation("unlock"),
    "grpc.health.v1.Health/Check": Operation("health", _PROBE),
    "grpc.health.v1.Health/Watch": Operation("health", _PROBE),
}
"""The operation of each method of etcd's API."""

_NAME_FIELDS: Final = {
    "login": {"claimed_user": "name"},
    "user.add": {"target_user": "name"},
    "user.delete": {"target_user": "name"},
    "user.password": {"target_user": "name"},
    "user.grant": {"target_user": "user", "role": "role"},
    "user.revoke": {"target_user": "name", "role": "role"},
    "role.add": {"role": "name"},
    "role.delete": {"role": "role"},
    "role.grant": {"role": "name"},
    "role.revoke": {"role": "role"},
}
"""By operation, the audit log's fields for names, and the request's field for each."""

_QUEUE_OPERATIONS: Final = ("lock", "unlock", "election.campaign", "election.resign")
"""
The operations whose handlers note the revision of their write themselves.  The header
of their response can have a later one, which is that of another client's write.
"""

_PERMISSIONS: Final = {0: "read", 1: "write", 2: "readwrite"}
_ALARM_ACTIONS: Final = {1: "activate", 2: "deactivate"}
_LIST_ALARMS: Final = Operation("alarms", _READ)

_MAY_HAVE_CHANGED: Final = (
    errors.timed_out().text,
    errors.after_changes("").text,
    errors.response_too_large().text,
    errors.internal().text,
)
"""The beginnings of the texts of errors that leave the outcome of a write open."""


def operation_of(method: str) -> Operation:
    """
    Return the operation of the gRPC method with the full name `method`.  A method that
    `METHOD_OPERATIONS` lacks counts as a change, so that it is always recorded.
    """
    if method == ROTATE_KEY.name:
        return Operation("auth.rotate-key")
    if method not in METHODS:
        return UNKNOWN_OPERATION
    return METHOD_OPERATIONS.get(method) or Operation(method)


@frozen(slots=True)
class CallActions:
    """Fills in the actions of calls from their request and response messages."""

    activity: Activity
    _database: Database

    def describe(self, action: Action, request: Any) -> None:
        """Note the keys, lease, member or account that `request` names."""
        name, details = action.operation.name, action.details
        match name:
            case "put":
                action.keys = (request.key,)
                if request.lease:
                    details["lease"] = _lease(request.lease)
            case "get" | "delete" | "role.revoke":
                action.keys = (_keys_of(request),)
            case "txn":
                action.keys = list(dict.fromkeys(_changed_keys(request)))
                if not action.keys:
                    action.operation = READ_TRANSACTION
                    action.keys = list(_read_keys(request))
            case "unlock":
                action.keys = (request.key,)
            case "lock" | "election.campaign" | "election.leader":
                action.keys = (with_prefix(request.name + b"/"),)
                if name != "election.leader" and request.lease:
                    details["lease"] = _lease(request.lease)
            case "election.proclaim" | "election.resign":
                action.keys = (request.leader.key,)
            case "lease.revoke" | "lease.renew":
                details["lease"] = _lease(request.ID)
            case "compact":
                details["compact_revision"] = request.revision
            case "member.remove" | "member.update" | "member.promote":
                details["member"] = node_of(self._database, request.ID)
            case "leader.transfer":
                details["member"] = node_of(self._database, request.targetID)
            case "alarm" if request.action in _ALARM_ACTIONS:
                details["alarm"] = _ALARM_ACTIONS[request.action]
            case "alarm":
                action.operation = _LIST_ALARMS
            case "role.grant":
                action.keys = (_keys_of(request.perm),)
                details["permission"] = _PERMISSIONS.get(request.perm.permType, "")
            case "login":
                # A client that logs in again may still send its previous token.
                action.credentials = action.certificate_name = None
        if name in _NAME_FIELDS:
            fields = _NAME_FIELDS[name].items()
            action.names = [(shown, getattr(request, own)) for shown, own in fields]

    def succeeded(
        self, action: Action, method: Method, request: Any, response: UnaryResponse
    ) -> None:
        """Finish the action of a unary call whose handler has returned `response`."""
        result = Result.OK
        message: Any = response
        if isinstance(response, LongResponse):
            action.size += response.length
            message = response.head
        elif isinstance(response, bytes):
            action.size += len(response)
        else:
            action.size += message.ByteSize()
        if action.operation.kind is Kind.CHANGE:
            if isinstance(message, bytes):
                message = method.response.FromString(message)
            result = self._note_change(action, request, message)
        action.finish(result, "OK")

    def _note_change(self, action: Action, request: Any, response: Any) -> Result:
        details = action.details
        match action.operation.name:
            case "delete":
                details["deleted"] = response.deleted
                if not response.deleted:
                    return Result.UNCHANGED
            case "txn":
                details["succeeded"] = response.succeeded
                changed = list(dict.fromkeys(_changed_keys(request, response)))
                if not changed:
                    return Result.UNCHANGED
                action.keys = changed
            case "lease.grant":
                details["lease"] = _lease(response.ID)
            case "lock":
                action.keys = (response.key,)
            case "election.campaign":
                action.keys = (response.leader.key,)
            case "member.add":
                details["member"] = node_of(self._database, response.member.ID)
                details["url"] = ",".join(request.peerURLs)
            case "member.update":
                details["url"] = ",".join(request.peerURLs)
        if action.operation.name in _QUEUE_OPERATIONS:
            return Result.OK if action.revision else Result.UNCHANGED
        action.revision = response.header.revision or None
        return Result.OK


def failed(action: Action, error: EtcdError, has_responded: bool = False) -> None:
    """
    Finish the action of a call that has ended with `error`.

    @param has_responded: whether the call is a stream that was served before it ended.
    """
    result = result_of(error)
    if result is Result.DENIED and action.result is not None:
        action = action.part(action.keys)  # a gateway's stream was reported as it began
    if error.code in (Code.CANCELLED, Code.DEADLINE_EXCEEDED):
        action.hang_up()
    elif has_responded and result is Result.REFUSED:
        action.finish(Result.UNKNOWN, error.code.name)
    else:
        action.finish(result, error.code.name)


def result_of(error: EtcdError) -> Result:
    """Return the outcome of a request that has failed with `error`."""
    if (
        error.code in (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED)
        or error.limit is Limit.WRONG_SECRETS
        or error.text in (errors.user_empty().text, errors.authentication_failed().text)
    ):
        return Result.DENIED
    if error.text.startswith(_MAY_HAVE_CHANGED):
        return Result.UNKNOWN
    return Result.UNCHANGED if error.code is Code.NOT_FOUND else Result.REFUSED


def _lease(lease_id: int) -> str:
    return f"{unsigned(lease_id):016x}"


def _keys_of(message: Any) -> bytes | KeyRange:
    key: bytes = message.key
    return range_of(key, message.range_end) if message.range_end else key


def _changed_keys(request: Any, response: Any = None) -> Iterator[bytes | KeyRange]:
    """
    Yield the keys that a transaction writes: in the branches that `response` says were
    applied, or in all branches if there is no response.
    """
    if response is None:
        steps = [*request.success, *request.failure]
    else:
        steps = request.success if response.succeeded else request.failure
    for number, step in enumerate(steps):
        match step.WhichOneof("request"):
            case "request_put":
                yield step.request_put.key
            case "request_delete_range":
                yield _keys_of(step.request_delete_range)
            case "request_txn" if response is None:
                yield from _changed_keys(step.request_txn)
            case "request_txn":
                nested = response.responses[number].response_txn
                yield from _changed_keys(step.request_txn, nested)


def _read_keys(request: Any) -> Iterator[bytes | KeyRange]:
    """Yield the keys that a transaction compares or reads, in all of its branches."""
    yield from map(_keys_of, request.compare)
    for step in (*request.success, *request.failure):
        if step.HasField("request_range"):
            yield _keys_of(step.request_range)
        elif step.HasField("request_txn"):
            yield from _read_keys(step.request_txn)
