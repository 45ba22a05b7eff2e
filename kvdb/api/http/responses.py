"""
Responses, and how errors are reported (RFC 9457).

Every error is `application/problem+json` with `type`, `title`, `status`, `detail`,
`reason`, and a `hint` if the client can do something about it.

Rules: the status of an error shows the outcome of a write.  The write was not applied
if the status is 4xx, 503 or 507.  Its outcome is unknown if the status is 504.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import cache
from http import HTTPStatus
from typing import Any, Final

from attrs import define, evolve, field
from twisted.internet.defer import CancelledError
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web.server import Request

from kvdb.common.names.errors import GENERAL_NAMES, ErrorName
from kvdb.common.option_names import USUAL_NAMES, OptionNames, with_option_names
from kvdb.core.database import (
    CompactedRevision,
    DatabaseError,
    MembershipRefused,
    NoSpace,
    NotCapable,
    OutcomeUnknown,
    Revoked,
    TooLong,
    Unavailable,
    UnknownMember,
)
from kvdb.core.telemetry.limits import Limit, LimitHits

NOSNIFF: Final = b"X-Content-Type-Options: nosniff\r\n"
_NAMES: Final = {b"etag": b"ETag", b"www-authenticate": b"WWW-Authenticate"}
# `json.dumps` would make an encoder for each call.
_JSON: Final = json.JSONEncoder(ensure_ascii=False)

VARY: Final = b"Accept-Encoding, Origin"
"""The value of the `Vary` header in every response that depends on a request header.
It always names both headers, so that the code for compression and the code for CORS
cannot overwrite each other's value."""

log = Logger(namespace="kvdb.rest")

PROBLEM_TYPE = b"application/problem+json"
JSON_TYPE = b"application/json"

_TITLES = {status.value: status.phrase for status in HTTPStatus} | {
    # As in RFC 9110, for every release of Python.
    413: "Content Too Large",
    414: "URI Too Long",
}

REASONS = {status: title.encode() for status, title in _TITLES.items()}
"""The reason phrase of each HTTP status code, such as `Not Found` for 404."""

_STATUS_LINES: Final = {
    status: b" %d %b\r\n" % (status, reason) for status, reason in REASONS.items()
}
_END: Final = NOSNIFF + b"Content-Length: %d\r\n\r\n"
_END_WITHOUT_LENGTH: Final = NOSNIFF + b"\r\n"


@define(slots=True)
class Response:
    """
    A response with a complete body.

    @ivar headers: the HTTP headers except Content-Length, which is computed from
        `body`.
    """

    status: int
    body: bytes = b""
    headers: Mapping[bytes, bytes] = field(factory=dict)


def uncached(response: Response) -> Response:
    """
    Add `Cache-Control: no-cache` to a response that has no such header.  Without it,
    caches guess how long the result of a read is fresh (RFC 9111, section 4.2.2).
    """
    return evolve(response, headers={b"cache-control": b"no-cache", **response.headers})


def json_response(
    status: int, value: Any, headers: Mapping[bytes, bytes] | None = None
) -> Response:
    """Return a response whose body is `value` encoded as JSON."""
    body = _JSON.encode(value).encode() + b"\n"
    return Response(status, body, {b"content-type": JSON_TYPE, **(headers or {})})


class Problem(Exception):
    """
    An exception that becomes an HTTP error response (RFC 9457), whose JSON body says
    what is wrong and may have a `hint` on what the client can do about it.

    @ivar limit: the server limit, such as the maximum size of a value, that the request
        has exceeded, if that is why it failed.
    @ivar reason: the error's name; by default, the general one of its status.
    """

    def __init__(
        self,
        status: int,
        detail: str,
        hint: str = "",
        headers: Mapping[bytes, bytes] | None = None,
        more: Mapping[str, object] | None = None,
        *,
        limit: Limit | None = None,
        reason: ErrorName | None = None,
    ) -> None:
        """
        Create an error with an HTTP status and a sentence that says what is wrong.

        @param more: further fields of the JSON body (RFC 9457, section 3.2).
        """
        super().__init__(detail)
        self.status = status
        self.hint = hint
        self.limit = limit
        self.reason = reason or GENERAL_NAMES.get(status, ErrorName.INVALID_REQUEST)
        self.more = more or {}
        self.headers = dict(headers or {})

    def response(self, option_names: OptionNames = USUAL_NAMES) -> Response:
        """Return this error as an `application/problem+json` response."""
        value = {
            "type": "about:blank",
            "title": _TITLES[self.status],
            "status": self.status,
            "detail": str(self),
            "reason": self.reason,
            **self.more,
        }
        if self.hint:
            value["hint"] = with_option_names(self.hint, option_names)
        body = _JSON.encode(value).encode() + b"\n"
        return Response(
            self.status, body, {b"content-type": PROBLEM_TYPE, **self.headers}
        )


_STATUSES: list[tuple[type[DatabaseError], int]] = [
    (Revoked, 403),
    (UnknownMember, 404),
    (MembershipRefused, 409),
    (NotCapable, 409),
    (CompactedRevision, 410),
    (TooLong, 413),
    (Unavailable, 503),
    (OutcomeUnknown, 504),
    (NoSpace, 507),
]


def problem_of(error: DatabaseError) -> Problem:
    """Map an error of the database to an error response."""
    status = next(status for kind, status in _STATUSES if isinstance(error, kind))
    headers = {b"retry-after": b"1"} if status == 503 else {}
    reason = error.reason
    if error.limit is Limit.WAITING_WRITES and status == 503:
        reason = ErrorName.WAITING_WRITES  # a new connection would only add work
    return Problem(
        status, str(error), error.hint, headers, limit=error.limit, reason=reason
    )


def drop_tracebacks(failure: Failure) -> None:
    """
    Remove the tracebacks from an expected failure, so that memory is freed at once.

    The frames hold the body of the request, and often the error itself.  Such a cycle
    would stay until the garbage collector runs.
    """
    failure.tb = None
    _drop_frames(failure.value)


def _drop_frames(error: BaseException | None) -> None:
    while error is not None:
        error.__traceback__ = None
        error = error.__context__


def response_to(
    failure: Failure, limit_hits: LimitHits, option_names: OptionNames = USUAL_NAMES
) -> Response:
    """Return the `error_response` for a request that ended with `failure`."""
    assert failure.value is not None, "a failure without its exception"
    error, failure.tb = failure.value.with_traceback(failure.tb), None
    return error_response(error, limit_hits, option_names)


def error_response(
    error: BaseException, limit_hits: LimitHits, option_names: OptionNames = USUAL_NAMES
) -> Response:
    """
    Return the HTTP error response for a request that ended with `error`.  If it failed
    by exceeding one of the server's limits, count that in `limit_hits`.
    """
    if isinstance(error, Problem | DatabaseError):
        _drop_frames(error)
        limit_hits.hit(error.limit)
        problem = error if isinstance(error, Problem) else problem_of(error)
        return problem.response(option_names)
    if isinstance(error, CancelledError):
        _drop_frames(error)
        return Response(499)  # the client has closed the connection
    failure = Failure(error, exc_tb=error.__traceback__)
    log.failure("a request failed unexpectedly", failure)
    return Problem(500, "internal error; see the server's log").response()


def encode_response(
    response: Response, date: bytes, version: bytes = b"HTTP/1.1", has_body: bool = True
) -> bytes:
    """
    Encode a response as twisted.web does.

    @param date: encoded headers that come first, such as `Server` and `Date`.
    @param has_body: false for the response to a HEAD request.
    """
    status, body = response.status, response.body
    parts = [version, _STATUS_LINES.get(status) or b" %d \r\n" % status, date]
    for name, value in response.headers.items():
        parts += _line_start(name), value, b"\r\n"
    if status in (204, 304):
        parts.append(_END_WITHOUT_LENGTH)
    else:
        parts += _END % len(body), body if has_body else b""
    return b"".join(parts)


def encode_stream_head(
    headers: Mapping[bytes, bytes], first: bytes, version: bytes
) -> bytes:
    """
    Encode the head of a streaming response, whose status is 200.

    @param first: encoded headers that come before `headers`.
    """
    lines = [_line_start(name) + value + b"\r\n" for name, value in headers.items()]
    return b"".join([version, _STATUS_LINES[200], first, *lines, _END_WITHOUT_LENGTH])


@cache  # only the code chooses the names of a response's headers
def _line_start(name: bytes) -> bytes:
    return (_NAMES.get(name) or name.title()) + b": "


def plain_response(made: Response) -> bytes:
    """
    Encode a response as HTTP/1.1 bytes with `Connection: close`, to be written directly
    to a connection for which no twisted.web request object can respond.
    """
    headers = {**made.headers, b"connection": b"close"}
    return encode_response(evolve(made, headers=headers), b"")


def send(request: Request, made: Response) -> bytes:
    """
    Set the status and headers of the response `made` on `request`.  Return the
    response's body, which the caller or Klein (the routing library) writes.
    """
    request.setResponseCode(made.status, REASONS.get(made.status))
    for name, value in made.headers.items():
        request.setHeader(name, value)
    request.setHeader(b"x-content-type-options", b"nosniff")
    if made.status in (204, 304):
        request.responseHeaders.removeHeader(b"content-type")
    else:
        request.setHeader(b"content-length", b"%d" % len(made.body))
    return made.body
