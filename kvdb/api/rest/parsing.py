"""
Parsing of paths, query parameters and headers.

Pure functions that return the parsed value or raise a `Problem`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import unquote_to_bytes

from kvdb.api.etcd.transports.gateway import ETCD_PREFIXES, PATHS
from kvdb.api.http.checks import entity_tags
from kvdb.api.http.responses import Problem
from kvdb.core.store.commands import (
    ALWAYS,
    MAX_IDEMPOTENCY_KEY_BYTES,
    Condition,
    ConditionKind,
)
from kvdb.core.telemetry.limits import Limit

KV_PREFIX: Final = b"/_/kv/"
"""The URL prefix for keys that begin with a slash.  The prefix's last slash is part of
the key, so `/_/kv/a` names the key `/a`."""

KEY_PREFIX: Final = b"/_/key/"
"""The URL prefix for arbitrary keys.  Everything after it is the key."""

UI_PREFIX: Final = b"/_/ui/"
RESERVED_NAMES: Final = frozenset({b"/health", b"/metrics", b"/version", b"/_"})
RESERVED_PREFIXES: Final = (b"/_/", b"/v3/")
_ETCD_CALLS: Final = frozenset(
    prefix + call.encode()
    for prefix in ETCD_PREFIXES
    for call in PATHS.keys() - {"maintenance/hashkv"}
)
"""The URL paths of etcd's JSON API that kvdb reserves, so that they do not name keys.
The set must not grow, because users may already have keys at other paths below etcd's
older prefixes, such as `/v3beta/`.  Calls that were added later are recognized by their
method, POST."""

_RESERVED_PATHS: Final = RESERVED_NAMES | _ETCD_CALLS

PERCENT: Final = ord("%")
"""A number, because `in` finds one among bytes several times faster than `b"%"`."""

_BAD_PERCENT = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_LEASE_ID = re.compile(rb"[0-9A-Fa-f]{1,16}")
MAX_DIGITS: Final = 19
"""The most decimal digits accepted in a number: enough for any number below 2^63."""


_IMPOSSIBLE_REVISION = 2**64 - 1


def target_path(uri: bytes) -> bytes:
    """
    The path of a request's target, without the query.

    It is returned as it was sent, except that the paths of kvdb's own endpoints and of
    members' ids (such as `/3`) are percent-decoded: HTTP libraries and proxies may
    decode or encode characters on the way (RFC 3986, section 6.2.2), so all spellings
    of a path must mean the same.  The paths of the dashboard's files are not decoded.

    A target in absolute form means its path (RFC 9112, section 3.2.2).
    """
    path = uri.partition(b"?")[0]
    if path.startswith(b"/"):
        return _canonical_path(path)
    scheme, separator, rest = path.partition(b"://")
    if separator and scheme.lower() in (b"http", b"https"):
        return _canonical_path(b"/" + rest.partition(b"/")[2])
    raise Problem(400, "invalid request target: neither a path nor a URL")


def _canonical_path(path: bytes) -> bytes:
    """
    Percent-decode a URL path if it is one of kvdb's own endpoints or a member's id,
    such as `/3`.  Return other paths, which name keys or dashboard files, unchanged.
    """
    if PERCENT not in path or path.startswith(UI_PREFIX) or _BAD_PERCENT.search(path):
        return path
    decoded = unquote_to_bytes(path)
    if is_reserved(decoded) or decoded[1:].isdigit():
        return decoded.replace(b"%", b"%25")
    return path


def query_args(query: bytes) -> dict[bytes, list[bytes]]:
    """
    Map the name of each parameter in a URL's query to its decoded values.  Unlike in
    Twisted's own parser, a parameter without `=` counts, and has an empty value.
    """
    args: dict[bytes, list[bytes]] = {}
    for pair in query.replace(b"+", b" ").split(b"&"):
        if pair:
            name, _, value = pair.partition(b"=")
            args.setdefault(_decoded(name), []).append(_decoded(value))
    return args


def _decoded(text: bytes) -> bytes:
    return unquote_to_bytes(text) if PERCENT in text else text


def is_reserved(path: bytes) -> bool:
    """
    Whether kvdb reserves the URL path `path` for its own endpoints, such as `/health`
    or anything below `/_/`.  Any other path names a key.
    """
    return path in _RESERVED_PATHS or path.startswith(RESERVED_PREFIXES)


def key_of(path: bytes, max_bytes: int) -> bytes:
    """
    Return the key that the URL path `path` names, percent-decoded: `/a` and `/_/kv/a`
    name the key `/a`, and `/_/key/a` names the key `a`.  Refuse a key longer than
    `max_bytes`.
    """
    key = path
    if path[:3] == b"/_/":
        if path.startswith(KV_PREFIX):
            key = path[len(KV_PREFIX) - 1 :]
        elif path.startswith(KEY_PREFIX):
            key = path[len(KEY_PREFIX) :]
            if not key:
                raise Problem(400, "the key is empty")
    if PERCENT in key:
        if _BAD_PERCENT.search(key):
            raise Problem(400, "invalid path: % requires two hexadecimal digits")
        key = unquote_to_bytes(key)
    if len(key) > max_bytes:
        raise key_too_long("the key", key, max_bytes)
    return key


def key_too_long(what: str, key: bytes, max_bytes: int) -> Problem:
    """Return the 414 error for a key or a prefix that is longer than `max_bytes`."""
    return Problem(
        414,
        f"{what} has {len(key)} bytes, the limit is {max_bytes}",
        "The limit is the server's --max-key-bytes.",
        limit=Limit.KEY_SIZE,
    )


def parameter_of(
    args: Mapping[bytes, Sequence[bytes]], name: str, max_bytes: int
) -> bytes | None:
    """Return the key or prefix in query parameter `name`, or None; check its length."""
    value = args.get(name.encode(), [None])[0]
    if value is None:
        return None
    if len(value) > max_bytes:
        raise key_too_long(name, value, max_bytes)
    return value


def number_of(
    args: Mapping[bytes, Sequence[bytes]], name: str, low: int, high: int
) -> int | None:
    """Return the query parameter `name` as a number from `low` to `high`, or None."""
    value = args.get(name.encode(), [None])[0]
    if value is None:
        return None
    if not value.isdigit() or len(value) > MAX_DIGITS or not low <= int(value) <= high:
        raise Problem(400, f"{name} must be a number from {low} to {high}")
    return int(value)


def lease_id_of(text: bytes) -> int:
    """Parse the id of a lease: hexadecimal, as `format_lease_id` returns it."""
    if _LEASE_ID.fullmatch(text) is None or not int(text, 16):
        raise Problem(
            400,
            f"{text[:40].decode('utf-8', 'replace')!r} is not a valid lease id, which"
            " has 1 to 16 hexadecimal digits",
        )
    return int(text, 16)


def format_lease_id(lease_id: int) -> str:
    """Format a lease's id as 16 hexadecimal digits, as `etcdctl` does."""
    return f"{lease_id:016x}"


def flag_of(args: Mapping[bytes, Sequence[bytes]], name: str) -> bool:
    """
    Return the query parameter `name` as a boolean, which is false if it is absent.
    """
    value = args.get(name.encode(), [b"false"])[0]
    if value not in (b"true", b"false"):
        raise Problem(400, f"{name} must be true or false")
    return value == b"true"


def consistency_of(args: Mapping[bytes, Sequence[bytes]]) -> bool:
    """Return true if the query asks for a linearizable read, false for a stale one."""
    value = args.get(b"consistency", [b"linearizable"])[0]
    if value not in (b"linearizable", b"stale"):
        raise Problem(400, "consistency must be linearizable or stale")
    return value == b"linearizable"


def revision_of(args: Mapping[bytes, Sequence[bytes]]) -> int | None:
    """Return the past revision that the query asks to read, or None for the newest."""
    value = args.get(b"revision", [None])[0]
    if value is None:
        return None
    if not value.isdigit() or len(value) > MAX_DIGITS or int(value) == 0:
        raise Problem(400, "revision must be a number of at least 1")
    return int(value)


def condition_of(if_match: str | None, if_none_match: str | None) -> Condition:
    """Convert If-Match or If-None-Match to a write's condition (RFC 9110, 13)."""
    if if_match is not None and if_none_match is not None:
        raise Problem(400, "If-Match and If-None-Match cannot be combined")
    if if_none_match is not None:
        if if_none_match.strip() != "*":
            raise Problem(
                400,
                "If-None-Match on a write must be * (the key must be absent)",
                'Use If-Match: "REVISION" to require an unchanged key.',
            )
        return Condition(ConditionKind.ABSENT)
    if if_match is None:
        return ALWAYS
    if if_match.strip() == "*":
        return Condition(ConditionKind.EXISTS)
    tags = entity_tags(if_match, "If-Match")
    if len(tags) != 1:
        raise Problem(400, "If-Match must have exactly one entity tag")
    text = tags[0]
    is_number = text.isascii() and text.isdigit() and len(text) <= MAX_DIGITS
    revision = int(text) if is_number else _IMPOSSIBLE_REVISION
    return Condition(ConditionKind.REVISION, min(revision, _IMPOSSIBLE_REVISION))


def not_modified(if_none_match: str | None, revision: int) -> bool:
    """
    Whether the If-None-Match header shows that the client already has the value that
    was written at `revision`, so that 304 is the response.
    """
    if if_none_match is None:
        return False
    if if_none_match.strip() == "*":
        return True
    return str(revision) in entity_tags(if_none_match, "If-None-Match")


def is_expected(if_match: str | None, revision: int) -> bool:
    """
    Whether a read's If-Match header is absent, is `*`, or names `revision`, the
    revision at which the key was last changed.
    """
    if if_match is None or if_match.strip() == "*":
        return True
    return str(revision) in entity_tags(if_match, "If-Match")


def idempotency_key_of(value: str | None) -> bytes:
    """
    Return the Idempotency-Key header's value without quotes; empty if it is absent.
    """
    if value is None:
        return b""
    token = value.strip()
    if len(token) >= 2 and token[0] == token[-1] == '"':
        token = token[1:-1]
    encoded = token.encode("latin-1", "replace")
    if not 0 < len(encoded) <= MAX_IDEMPOTENCY_KEY_BYTES:
        raise Problem(
            400,
            f"an Idempotency-Key must have 1 to {MAX_IDEMPOTENCY_KEY_BYTES} bytes, not"
            f" {len(encoded)}",
            limit=Limit.IDEMPOTENCY_KEY_SIZE if encoded else None,
        )
    return encoded


def member_id_of(text: bytes) -> int:
    """Parse a member's decimal id, or raise a 400 `Problem` if it is invalid."""
    digits = text.lstrip(b"0")
    if not text.isdigit() or not 0 < len(digits) <= MAX_DIGITS or int(digits) >= 2**63:
        raise Problem(
            400,
            f"{text[:40].decode('utf-8', 'replace')!r} is not a valid member id, which"
            " must be a number from 1 to 2^63 - 1",
        )
    return int(digits)
