"""
The responses to commands that the store refused.

Rule: the status is one of those that the log decides, so that a client which retries a
request of unknown outcome learns it (`kvdb.client.errors.Fate`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvdb.access.rules import Principal
from kvdb.http.responses import Problem
from kvdb.store.commands import Outcome, Reason
from kvdb.store.member_rules import explain

CHALLENGE: Final = b'Basic realm="kvdb", charset="UTF-8", Bearer realm="kvdb"'

_NEW_KEY: Final = "Use a new Idempotency-Key."

_RESPONSES: Final[Mapping[Reason, tuple[int, str]]] = {
    Reason.NOT_KEPT: (422, _NEW_KEY),
    Reason.OTHER_REQUEST: (422, _NEW_KEY),
    Reason.ALARM: (507, "Free some space, then deactivate it: etcdctl alarm disarm."),
    Reason.LEASE_EXISTS: (409, "Choose another id, or omit it."),
    Reason.NO_LEASE: (404, "Create a lease with POST /_/leases."),
    Reason.FUTURE_REVISION: (400, ""),
    Reason.COMPACTED_REVISION: (410, ""),
}
"""Status and hint of each reason; 422 for the others."""


def refused(outcome: Outcome) -> Problem:
    """The error for an outcome with `OutcomeStatus.REFUSED`."""
    status, hint = _RESPONSES.get(outcome.reason, (422, ""))
    return Problem(status, explain(outcome), hint)


def denied(principal: Principal, right: str) -> Problem:
    """The response to a client that lacks a right."""
    if principal.name is None:
        return unauthorized(f"this requires a role with {right}")
    return Problem(
        403,
        f"{principal} has no role with {right}",
        "Roles are granted with etcdctl, or in the server's --access-file.",
    )


def unauthorized(detail: str) -> Problem:
    """The response to a client that has to show other credentials."""
    return Problem(
        401,
        detail,
        "Send Authorization: Basic with a name and a secret, or Bearer NAME.SECRET.",
        {b"www-authenticate": CHALLENGE},
    )
