"""
Tells programs for etcd's v2 API that kvdb does not serve it.

To kvdb, the paths of that API are ordinary keys.  A write of v2 would store its form as
the value and ignore the conditions in it, so every request for a lock would succeed.

Rules: keys whose names begin with `/v2/` keep working, and their errors keep their
status and `detail`, by which clients recognize a missing key.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote_to_bytes

from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem
from kvdb.common.names.errors import ErrorName

V2_FORM_SEARCH_BYTES: Final = 4096
"""The bytes at the start of a form that are searched for a field of etcd's v2 API."""

_V2_FORM: Final = re.compile(
    rb"(?:[\w.-]*(?:=[^&]*)?&)*?"
    rb"(?:value|ttl|dir|refresh|prevExist|prevIndex|prevValue|noValueOnSuccess)="
)
# etcd reads a body of no other type.  The type alone proves nothing, since curl and
# urllib send it by default.
_FORM_TYPE: Final = "application/x-www-form-urlencoded"
_NO_V2: Final = "etcd's v2 API is not served"


def refuse_v2_write(request: ApiRequest, body: bytes) -> None:
    """
    Check the `PUT` of a key, whose value would be `body`.

    @raise Problem: it is a write of etcd's v2 API.  The status is 404, as in an etcd
        that has this API turned off.
    """
    if (
        request.headers.get("content-type", "").lower().startswith(_FORM_TYPE)
        and _is_at_or_below(request, b"/v2/keys/")
        and _V2_FORM.match(body, 0, V2_FORM_SEARCH_BYTES)
    ):
        raise Problem(
            404,
            f"{_NO_V2}; nothing was written",
            "Use etcd's v3 API.  To store this form as a value, send it with another"
            " Content-Type.",
            reason=ErrorName.NO_V2_API,
        )


def with_v2_hint(request: ApiRequest, problem: Problem) -> Problem:
    """
    Return `problem`, with a hint that etcd's v2 API is not served if that may be its
    cause: an unknown parameter, a missing key or a wrong method at a path of that API.
    """
    status, detail = problem.status, str(problem)
    is_likely = status in (400, 404, 405) and _is_at_or_below(request, b"/v2/")
    if not is_likely or problem.reason is ErrorName.NO_V2_API:
        return problem
    hint = f"{_NO_V2}: use its v3 API.  {problem.hint}".rstrip()
    return Problem(
        status,
        detail,
        hint,
        problem.headers,
        problem.more,
        limit=problem.limit,
        reason=problem.reason,
    )


def _is_at_or_below(request: ApiRequest, prefix: bytes) -> bool:
    # For speed, only as much is decoded as the prefix takes if all of it is escaped.
    start = unquote_to_bytes(request.path[: 3 * len(prefix)])
    return (start + b"/").startswith(prefix)
