"""
The only sentences by which our programs decide: those of earlier releases, and etcd's.

Rules:

* Members and commands of release 0.8.0 and earlier send no names.  Their clients, their
  dashboard and their `kvdbctl` decide by the words here, also with later members.  So
  these patterns never change, and today's messages must go on matching them
  (`tests/releases/test_released_words.py`).
* A new error or warning gets a name, and no row here.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from kvdb.common.names.errors import ErrorName

PROBLEM_LAYOUT: Final = (
    rb'\{"type": "about:blank", "title": "[^"]*", "status": \d+, "detail": ".*\}\n'
)
"""A member's error.  Those of gateways lack this spacing, order and final newline."""

ERROR_WORDS: Final[Mapping[int, Mapping[str, str]]] = {
    400: {ErrorName.FUTURE_REVISION: r"(the )?revision (\d+ )?is in the future.*"},
    404: {
        ErrorName.KEY_NOT_FOUND: "key not found(, so it has no lease to keep)?",
        ErrorName.LEASE_NOT_FOUND: "lease not found: it has ended.*",
        ErrorName.ROUTE_NOT_FOUND: "address not found",
        ErrorName.MEMBER_REMOVED: r"member \d+ is not in the cluster any more",
        ErrorName.MEMBER_NOT_FOUND: r"member \d+ is not in the cluster.*",
    },
    409: {ErrorName.MEMBER_ID_USED: r"member \d+ (was removed|.*\balready\b).*"},
    412: {ErrorName.KEY_NOT_FOUND: "key not found"},
    422: {
        ErrorName.SUM_OUT_OF_RANGE: "the sum .*64-bit integer",
        ErrorName.NOT_AN_INTEGER: ".*64-bit integer",
    },
}
"""By status and name, a pattern for the whole `detail` of an error."""

LACKS_KEEP_LEASE: Final = "lacks-keep-lease"
LACKS_CHILDREN: Final = "lacks-children"
LACKS_REPLICAS: Final = "lacks-replicas"

_FORMER_ERROR_WORDS: Final[Mapping[int, Mapping[str, str]]] = {
    400: {
        LACKS_KEEP_LEASE: ".*unknown (query parameter|field) 'keep_lease'",
        LACKS_CHILDREN: ".*unknown field 'children'",
        LACKS_REPLICAS: "unknown query parameter 'learner'",
    },
    404: {
        ErrorName.KEY_NOT_FOUND: "there is no such key",
        ErrorName.ROUTE_NOT_FOUND: "there is nothing at this address",
    },
}
"""The same for the errors that only earlier members send."""

ETCD_PREFIX: Final = "etcdserver: "

ETCD_WORDS: Final[Mapping[str, str]] = {
    ErrorName.OUTCOME_UNKNOWN: ".*(request timed out|changes may have been made).*",
    ErrorName.COMPACTED: ".*compacted.*",
    ErrorName.FUTURE_REVISION: "mvcc: required revision is a future revision",
    ErrorName.KEY_NOT_FOUND: "key not found",
    ErrorName.LEASE_NOT_FOUND: "requested lease not found",
    ErrorName.PERMISSION_DENIED: "permission denied",
    ErrorName.UNAUTHENTICATED: "user name is empty",
    "too-many-requests": "too many requests.*",
    "uses-access-file": "users and roles are defined in the access file",
    "invalid-token": "invalid auth token",
    "user-not-found": "user name not found",
    "role-not-found": "role name not found",
    "user-exists": "user name already exists",
    "role-exists": "role name already exists",
    "role-not-granted": "role is not granted to the user",
    "permission-not-granted": "permission is not granted to the role",
    "no-root-user": "root user does not exist",
    "no-root-role": "root user does not have root role",
    "root-must-remain": "invalid auth management",
    "no-password": "the user was added without a password",
    "accounts-disabled": "authentication is not enabled",
    "wrong-password": "authentication failed, invalid user ID or password",
}
"""By name, a pattern for what follows `ETCD_PREFIX` in an error of etcd's API."""

WARNING_WORDS: Final = {
    "member-replaced": ".*had lost its data, and was replaced.*",
    "unsynced-writes": ".*ms before they are on this member's disk.*",
    "no-access-control": r".*(no|\* without) access control: .*",
    "no-encryption": ".*no encryption: .*",
    "no-peer-authentication": ".*no peer authentication: any host.*",
    "clock-skew": "the clock of member.*",
    "backup-overdue": r"no backup .* for \d+ seconds.*",
}
"""By the value of a `WarningName`, a pattern for the whole warning."""

_FORMER_WARNING_WORDS: Final = {
    "member-replaced": ".*which this member deletes once it is ready.*"  # only 0.7.0
}

REVISION_NOTE: Final = r"be committed is (\d+)"
"""Finds the revision in the notes of `kvdbctl recover`."""

BY_HAND_NOTE: Final = "chown|restore the other members"
"""Finds the notes of offline commands that are only for who runs them by hand."""

UNKNOWN_OPTION: Final = " {name}: unknown option"
"""Is in the error of `kvdbctl install` about an option that its release lacks."""


def error_name_in(status: int, detail: str) -> str:
    """Return the name for which a member's `detail` stands; empty if it is unknown."""
    found = _name_in(detail, ERROR_WORDS.get(status, {}))
    return found or _name_in(detail, _FORMER_ERROR_WORDS.get(status, {}))


def etcd_name_in(message: str) -> str:
    """Return the name of an error of etcd's API; empty if it is unknown."""
    return _name_in(message.split(ETCD_PREFIX, 1)[-1], ETCD_WORDS)


def warning_name_in(text: str) -> str:
    """Return the name of an earlier member's warning; `other` if it is unknown."""
    found = _name_in(text, WARNING_WORDS) or _name_in(text, _FORMER_WARNING_WORDS)
    return found or "other"


def _name_in(text: str, patterns: Mapping[str, str]) -> str:
    found = (name for name in patterns if re.fullmatch(patterns[name], text, re.DOTALL))
    return str(next(found, ""))
