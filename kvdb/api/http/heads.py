"""
Parses the head of an ordinary HTTP/1 request, in a fraction of twisted.web's time.

Request smuggling begins where two parsers disagree.  So this one accepts a strict
subset of what twisted.web accepts, and never refuses a request: whatever it does not
recognize goes to twisted.web with its bytes unchanged.

A head is ordinary if:

* it has arrived completely, and is within `MAX_HEAD_BYTES` and `MAX_HEAD_FIELDS`;
* it has one of the API's methods, and a target that begins with a slash;
* it is printable ASCII, each line ends with CRLF, and no line is folded;
* nothing but one decimal `Content-Length` says where the body ends;
* the client does not wait for `100 Continue`, and asks for no other protocol.

Declined: httptools is no faster at recognizing this subset, accepts more, and would
need the same filter around it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from attrs import define

from kvdb.api.http.responses import Problem

MAX_HEAD_BYTES: Final = 8 << 10
"""The longest head of a request that the fast path serves.  Longer ones go through
twisted.web, whose limits are higher."""

MAX_HEAD_FIELDS: Final = 100
"""The most headers of a request that the fast path serves."""

MAX_CACHED_HEADS: Final = 256
"""The most header sections whose parsed form is kept, because many clients send the
same headers with every request."""

_LINE: Final = re.compile(rb"(GET|PUT|POST|DELETE|HEAD) (/[!-~]*+) (?=HTTP/1)")
_SECTION: Final = re.compile(
    rb"HTTP/1\.[01](?:\r\n[-!#$%%&'*+.^_`|~0-9A-Za-z]++:[\t -~]*+){0,%d}+"
    % MAX_HEAD_FIELDS
)

_MAX_LENGTH_DIGITS: Final = 9

_SINGLE_HEADERS: Final = frozenset(
    {
        "authorization",
        "host",
        "idempotency-key",
        "if-match",
        "last-event-id",
        "origin",
    }
)
"""Headers that may be given only once, as two would be ambiguous."""


@define(slots=True)
class Fields:
    """
    What follows the target in the head of an ordinary request.  Requests with the same
    headers share one instance, which must not be changed.

    @ivar headers: maps each lower-case name to its values, joined by commas.
    @ivar length: that of the body.
    @ivar closes: whether the connection ends after the response.
    """

    version: bytes
    headers: Mapping[str, str]
    length: int
    closes: bool


Head = tuple[bytes, bytes, Fields, int]
"""`(method, target, fields, size)`, where `size` is the length of the head in bytes.
This is a bare tuple because a named one would add a call to every request."""


def parse_head(data: bytes) -> Head | None:
    """Return the head at the start of `data`, or None unless it is an ordinary one."""
    end = data.find(b"\r\n\r\n", 0, MAX_HEAD_BYTES)
    line = _LINE.match(data, 0, end)
    if line is None:
        return None
    fields = _parse_fields(data[line.end() : end])
    return None if fields is None else (line[1], line[2], fields, end + 4)


@lru_cache(MAX_CACHED_HEADS)
def _parse_fields(section: bytes) -> Fields | None:
    if _SECTION.fullmatch(section) is None:
        return None
    version, *lines = section.decode().split("\r\n")
    headers = {}
    for line in lines:
        name, _, value = line.partition(":")
        headers[name.lower()] = value.strip()
    if len(headers) < len(lines):
        pairs = (line.partition(":") for line in lines)
        try:
            headers = joined((name, value.strip()) for name, _, value in pairs)
        except Problem:
            return None
    length = headers.get("content-length", "0")
    wish = headers.get("connection", "keep-alive").lower()
    if (
        not length.isdigit()
        or len(length) > _MAX_LENGTH_DIGITS
        or "transfer-encoding" in headers
        or "expect" in headers
        or wish not in ("keep-alive", "close")
    ):
        return None
    is_old = version == "HTTP/1.0"
    if is_old:
        headers.setdefault("host", "")  # only later versions require one
    return Fields(version.encode(), headers, int(length), is_old or wish == "close")


def joined(fields: Iterable[tuple[str, str]]) -> dict[str, str]:
    """
    Map the lower-case name of each of a request's headers to its values, joined by
    commas (RFC 9110, section 5.3).

    @raise Problem: the request is ambiguous, as it is with two `Authorization` headers.
    """
    values: dict[str, list[str]] = {}
    for name, value in fields:
        values.setdefault(name.lower(), []).append(value)
    for name, given in values.items():
        if len(given) > 1 and name in _SINGLE_HEADERS:
            raise Problem(400, f"the header {name} is given {len(given)} times")
    return {name: ", ".join(given) for name, given in values.items()}
