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
from kvdb.store.leases import MAX_LEASES
from kvdb.store.limits import LIMITS
from kvdb.store.member_rules import explain
from kvdb.store.transaction import (
    MAX_CHANGED_KEYS,
    MAX_COMPARED_BYTES,
    MAX_COMPARED_KEYS,
    MAX_REPLACED_BYTES,
)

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
    Reason.TOO_MANY_LEASES: (
        422,
        f"there are {MAX_LEASES} leases, which is the maximum",
        "",
    ),
    Reason.NO_KEY: (422, "key not found, and its value or lease is to be kept", ""),
    Reason.DUPLICATE_KEY: (422, "a transaction changes a key twice", ""),
    Reason.TOO_MANY_KEYS: (
        422,
        f"a transaction changes more than {MAX_CHANGED_KEYS} keys or"
        f" {MAX_REPLACED_BYTES >> 20} MiB, or compares more than"
        f" {MAX_COMPARED_KEYS} keys or {MAX_COMPARED_BYTES >> 20} MiB",
        "",
    ),
    Reason.FUTURE_REVISION: (400, "the revision is in the future", ""),
    Reason.COMPACTED_REVISION: (410, "the revision has been compacted", ""),
}
"""Status, detail and hint."""


def refused(outcome: Outcome) -> Problem:
    """The error for an outcome with `OutcomeStatus.REFUSED`."""
    if outcome.reason in (Reason.NOT_KEPT, Reason.OTHER_REQUEST):  # as for members
        return Problem(422, explain(outcome), "Use a new Idempotency-Key.")
    return Problem(*_RESPONSES[outcome.reason], limit=LIMITS.get(outcome.reason))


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
