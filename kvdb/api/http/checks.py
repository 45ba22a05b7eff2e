"""
Checks that apply to requests of any address.

Each function raises a `Problem` if its check fails.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem

_ETAG = re.compile(r'\s*(W/)?"([^"]*)"\s*')
_HOST = re.compile(r"[A-Za-z0-9._~!$&'()*+,;=%:\[\]-]*")


READS: Final = frozenset({b"GET", b"HEAD"})

IF_MATCH: Final = "if-match"
IF_NONE_MATCH: Final = "if-none-match"
IDEMPOTENCY_KEY: Final = "idempotency-key"

_UNSUPPORTED_HERE: Final = "this address does not support {}; nothing was done"
_NO_PARTIAL_WRITES: Final = (
    "a value can only be written as a whole: {} is not supported"
)

_MODIFIERS: Final[Mapping[str, tuple[int, str, str]]] = {
    # RFC 9110, section 14.5.
    "content-range": (
        400,
        _NO_PARTIAL_WRITES,
        "Send all of it, without this header (curl: without -C).",
    ),
    # RFC 9110, section 14.2, says to ignore it, but that overwrites the whole value.
    "range": (400, _NO_PARTIAL_WRITES, "Omit this header (curl: -r)."),
    # RFC 9110, section 8.4.
    "content-encoding": (
        415,
        "the body is encoded: {} is not supported",
        "Send the body as it is to be stored or read.",
    ),
    # RFC 9110, section 6.5.
    "trailer": (
        400,
        "fields after the body are not read: {} is not supported",
        "Send them before the body.",
    ),
    # RFC 9110, section 13.1.
    IF_MATCH: (400, _UNSUPPORTED_HERE, ""),
    IF_NONE_MATCH: (400, _UNSUPPORTED_HERE, ""),
    "if-unmodified-since": (
        400,
        "the times of changes are no condition: {} is not supported",
        'Use If-Match: "REVISION".',
    ),
    IDEMPOTENCY_KEY: (400, _UNSUPPORTED_HERE, ""),
}
"""Request headers that change what a request does or what its body means.  Each maps to
the HTTP status, the message and the advice of the error that is returned if the
requested endpoint does not support the header."""

_MODIFIER_NAMES: Final = frozenset(_MODIFIERS)
_BODY_HEADERS: Final = frozenset({"content-encoding", "content-range", "trailer"})


def check_modifiers(request: ApiRequest, heeded: Collection[str]) -> None:
    """
    Refuse a request with a header that would change its meaning, such as If-Match or
    Content-Range, if the requested endpoint does not support that header.  Ignoring the
    header could write what the client did not mean.

    @param heeded: the names of the meaning-changing headers that the endpoint supports.
    """
    if _MODIFIER_NAMES.isdisjoint(request.headers):
        return
    names = _MODIFIER_NAMES.intersection(request.headers).difference(heeded)
    if request.method in READS:
        # Ignoring the other headers is harmless: a read just returns more than needed.
        names &= {IF_MATCH}
    elif request.method == b"DELETE":
        names -= _BODY_HEADERS
    for name in sorted(names):
        if (name, request.headers[name]) == ("content-encoding", "identity"):
            continue
        status, detail, hint = _MODIFIERS[name]
        raise Problem(status, detail.format(name.title()), hint)


def check_host(host: str | None) -> None:
    """Refuse a request whose Host header is malformed (RFC 9112, section 3.2)."""
    if host is not None and not _HOST.fullmatch(host.strip()):
        raise Problem(400, "the Host header is not a valid host")


def check_expect(expect: str | None) -> None:
    """Refuse an Expect header other than `100-continue` (RFC 9110, section 10.1.1)."""
    if expect is None:
        return
    if {one.strip().lower() for one in expect.split(",")} != {"100-continue"}:
        raise Problem(417, "unsupported Expect header: only 100-continue is supported")


def check_plus(method: bytes, query: bytes) -> None:
    """
    Refuse a bare `+` in the query of a DELETE.

    A `+` is decoded as a space, as in forms, but a person who types the URL may mean a
    plus sign.  The request would then delete the wrong keys.
    """
    if method == b"DELETE" and b"+" in query:
        raise Problem(
            400,
            "a + in the query is ambiguous; nothing was deleted",
            "Write %2B for a plus, and %20 for a space.",
        )


def check_query(args: Mapping[bytes, Sequence[bytes]], known: Collection[str]) -> None:
    """Refuse a query parameter that is not in `known`, or is given more than once."""
    for raw, values in args.items():
        name = raw.decode("utf-8", "replace")
        if name not in known:
            hint = (
                f"Known parameters: {', '.join(sorted(known))}."
                if known
                else "This address takes none; write a ? in a key as %3F."
            )
            raise Problem(400, f"unknown query parameter {name!r}", hint)
        if len(values) > 1:
            raise Problem(400, f"query parameter {name!r} is given more than once")


def entity_tags(value: str, header: str) -> list[str]:
    """
    Parse the comma-separated entity tags (ETags) in a header's `value`, and return them
    without their quotes.  `header` names the header in the error for an invalid tag.
    """
    tags = []
    for item in value.split(","):
        match = _ETAG.fullmatch(item)
        if match is None:
            raise Problem(
                400,
                f"{header} is not a valid entity tag",
                'Entity tags are quoted, as in the ETag of a GET: "17".',
            )
        tags.append(match[2])
    return tags


def asks_for_stale_data(request: ApiRequest) -> bool:
    """Whether a request is a read with `consistency=stale`, which needs no leader."""
    return request.method in READS and request.args.get(b"consistency") == [b"stale"]
