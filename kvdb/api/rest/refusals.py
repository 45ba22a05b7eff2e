"""
The HTTP errors for commands that the store refused, and for denied access.

Rule: a refused command gets a status that clients know to come from the log.  A client
that retries a request of unknown outcome can then conclude what happened to it
(`kvdb.client.errors.Fate`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvdb.api.http.responses import Problem
from kvdb.common.names.errors import ErrorName
from kvdb.core.access.rights import Need
from kvdb.core.access.rules import Principal
from kvdb.core.store.commands import Outcome, Reason
from kvdb.core.store.limits import APPLIED_LIMITS
from kvdb.core.store.membership.member_rules import explain

CHALLENGE: Final = b'Basic realm="kvdb", charset="UTF-8", Bearer realm="kvdb"'

_RESPONSES: Final[Mapping[Reason, tuple[int, str, str]]] = {
    Reason.ALARM: (
        507,
        "an alarm is active: keys can be deleted, but not set",
        "Free some space, then deactivate it: etcdctl alarm disarm.",
    ),
    Reason.LEASE_EXISTS: (
        409,
        "a lease with this id exists",
        "Choose another id, or omit it.",
    ),
    Reason.NO_LEASE: (
        404,
        "lease not found: it has ended, or was never granted",
        "Create a lease with POST /_/leases.",
    ),
    Reason.NO_KEY: (422, "key not found, and its value or lease is to be kept", ""),
    Reason.DUPLICATE_KEY: (422, "a transaction changes a key twice", ""),
    Reason.NOT_AN_INTEGER: (422, "the key's value is not a 64-bit integer", ""),
    Reason.SUM_OUT_OF_RANGE: (422, "the sum would not be a 64-bit integer", ""),
    Reason.FUTURE_REVISION: (400, "the revision is in the future", ""),
    Reason.COMPACTED_REVISION: (410, "the revision has been compacted", ""),
}
"""The HTTP status, the error message and the advice to the client for each reason why
the store refuses to apply a command."""

_NAMES: Final = {
    Reason.LEASE_EXISTS: ErrorName.LEASE_EXISTS,
    Reason.NO_LEASE: ErrorName.LEASE_NOT_FOUND,
    Reason.NO_KEY: ErrorName.KEY_NOT_FOUND,
    Reason.DUPLICATE_KEY: ErrorName.DUPLICATE_KEY,
    Reason.NOT_AN_INTEGER: ErrorName.NOT_AN_INTEGER,
    Reason.SUM_OUT_OF_RANGE: ErrorName.SUM_OUT_OF_RANGE,
    Reason.FUTURE_REVISION: ErrorName.FUTURE_REVISION,
}


def refused(outcome: Outcome) -> Problem:
    """Return the HTTP error for a command that the store refused when applying it."""
    if outcome.reason in (Reason.NOT_KEPT, Reason.OTHER_REQUEST):  # as for members
        return Problem(
            422,
            explain(outcome),
            "Use a new Idempotency-Key.",
            reason=ErrorName.IDEMPOTENCY_KEY_REUSED,
        )
    if outcome.reason in APPLIED_LIMITS:
        limit, detail = APPLIED_LIMITS[outcome.reason]
        return Problem(422, detail, limit=limit)
    return Problem(*_RESPONSES[outcome.reason], reason=_NAMES.get(outcome.reason))


def check_right(principal: Principal, need: Need) -> None:
    """
    Raise an HTTP error, 401 or 403, if the client `principal` lacks the permission
    `need`.
    """
    if not need.is_met_by(principal):
        raise denied(principal, str(need))


def denied(principal: Principal, right: str) -> Problem:
    """Return the error for a missing permission: 401 if anonymous, otherwise 403."""
    if principal.name is None:
        return unauthorized(f"this requires a role with {right}")
    return Problem(
        403,
        f"{principal} has no role with {right}",
        "Roles are granted with kvdbctl user, or in the server's --access-file.",
    )


def unauthorized(detail: str) -> Problem:
    """Return a 401 error, which asks the client for valid credentials."""
    return Problem(
        401,
        detail,
        "Send Authorization: Basic with a name and a secret, or Bearer NAME.SECRET.",
        {b"www-authenticate": CHALLENGE},
    )
