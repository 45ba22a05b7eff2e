"""The names of the HTTP API's errors, which also generate its reference."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, Self


class ErrorName(StrEnum):
    """
    The `reason` of an error.

    @ivar cause: its description in OpenAPI and in the manual.
    @ivar statuses: the HTTP statuses that it can have, the usual one first.
    """

    cause: str
    statuses: tuple[int, ...]

    def __new__(cls, name: str, cause: str, *statuses: int) -> Self:
        """Create a row of the table."""
        row = str.__new__(cls, name)
        row._value_, row.cause, row.statuses = name, cause, statuses
        return row

    INVALID_REQUEST = "invalid-request", "The request is invalid.", 400
    FUTURE_REVISION = (
        "future-revision",
        "The cluster has not reached the revision.",
        400,
    )
    UNAUTHENTICATED = (
        "unauthenticated",
        "Access control is on, and the request has no valid credentials.",
        401,
    )
    PERMISSION_DENIED = "permission-denied", "The user lacks a permission.", 403
    ORIGIN_NOT_ALLOWED = (
        "origin-not-allowed",
        "The request's `Origin` is not allowed.",
        403,
    )
    ROUTE_NOT_FOUND = "route-not-found", "The member serves nothing at this path.", 404
    KEY_NOT_FOUND = "key-not-found", "The key does not exist.", 404, 412, 422
    LEASE_NOT_FOUND = (
        "lease-not-found",
        "The lease has ended, or was never granted.",
        404,
    )
    MEMBER_NOT_FOUND = "member-not-found", "The cluster has no such member.", 404
    MEMBER_REMOVED = "member-removed", "The member was removed.", 404
    NO_V2_API = "no-v2-api", "The request is a write of etcd's v2 API.", 404
    METHOD_NOT_ALLOWED = "method-not-allowed", "The path has no such method.", 405
    REQUEST_TIMEOUT = "request-timeout", "The request took too long to arrive.", 408
    CONFLICT = "conflict", "The request conflicts with the cluster's state.", 409
    NOT_UPGRADED = (
        "not-upgraded",
        "The request needs a newer release on all members.",
        409,
    )
    LEASE_EXISTS = "lease-exists", "A lease with this id exists.", 409
    MEMBER_ID_USED = "member-id-used", "A present or former member has this id.", 409
    QUORUM_AT_RISK = (
        "quorum-at-risk",
        "The change would leave no reachable majority.",
        409,
    )
    NOT_A_LEARNER = "not-a-learner", "Only a learner can be promoted.", 409
    COMPACTED = "compacted", "The revision has been compacted.", 410
    CONDITION_FAILED = (
        "condition-failed",
        "The condition in `If-Match` or `If-None-Match` does not hold.",
        412,
    )
    TOO_LARGE = "too-large", "The body or a value is too long.", 413
    TOO_LONG = "too-long", "A key or a prefix is too long.", 414
    UNSUPPORTED_ENCODING = (
        "unsupported-encoding",
        "The body has a content encoding.",
        415,
    )
    UNSUPPORTED_EXPECTATION = (
        "unsupported-expectation",
        "The `Expect` header is not `100-continue`.",
        417,
    )
    HOST_NOT_ALLOWED = (
        "host-not-allowed",
        "The member does not accept the name in the `Host` header.",
        421,
    )
    LIMIT_EXCEEDED = "limit-exceeded", "The change exceeds a limit.", 422
    IDEMPOTENCY_KEY_REUSED = (
        "idempotency-key-reused",
        "The `Idempotency-Key` belongs to another or a refused request.",
        422,
    )
    DUPLICATE_KEY = "duplicate-key", "A transaction changes a key twice.", 422
    NOT_AN_INTEGER = (
        "not-an-integer",
        "The value to add to is not a 64-bit integer.",
        422,
    )
    SUM_OUT_OF_RANGE = "sum-out-of-range", "The sum would not be a 64-bit integer.", 422
    TOO_MANY_FAILURES = (
        "too-many-failures",
        "The client has sent too many wrong passwords or tokens.",
        429,
    )
    INTERNAL_ERROR = (
        "internal-error",
        "An internal error has occurred.  A write may have been applied.",
        500,
    )
    UNAVAILABLE = "unavailable", "The member cannot serve the request now.", 503
    NO_LEADER = "no-leader", "The member knows no leader.", 503
    UNHEALTHY = "unhealthy", "The member is not healthy.", 503
    STOPPING = "stopping", "The member is stopping.", 503
    NOT_CAUGHT_UP = "not-caught-up", "The learner cannot be promoted yet.", 503
    WAITING_WRITES = "waiting-writes", "Too many writes are already waiting.", 503
    OUTCOME_UNKNOWN = (
        "outcome-unknown",
        "The outcome is unknown.  Retry with the same `Idempotency-Key`.",
        504,
    )
    NO_SPACE = "no-space", "A disk is full.", 507


GENERAL_NAMES: Final = {name.statuses[0]: name for name in reversed(ErrorName)}
"""The name of an error that has no closer one: the first one with its status."""
