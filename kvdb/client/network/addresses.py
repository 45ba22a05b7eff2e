"""
Encoding of keys, endpoints and queries in URLs.

A key is any sequence of bytes that is not empty.  Everything except slashes and the
unreserved characters of RFC 3986 is percent-encoded.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from ipaddress import IPv6Address
from typing import Final
from urllib.parse import quote_from_bytes, urlsplit

from kvdb.client import arguments
from kvdb.client.arguments import Bytes, key_of
from kvdb.common.saved_text import unquoted

Key = Bytes | str
"""A key as callers pass it: bytes, or text that will be encoded as UTF-8."""

CLIENT_PORT: Final = 12380
"""
The port for an endpoint that is given as a bare host.  A URL without a port uses the
default port of its scheme instead.
"""

MAX_ENDPOINTS: Final = 64
"""The maximum number of endpoints of a client, more than any cluster has members."""

MAX_NAME_CHARACTERS: Final = 253
"""The longest host name (RFC 1035, without the length bytes and the root)."""

_LABEL: Final = r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?"
_NAME: Final = re.compile(rf"{_LABEL}(?:\.{_LABEL})*\.?")
"""Matches host names in lower case, and IPv4 addresses."""

_NUMBER: Final = re.compile(r"([0-9]+|0x[0-9a-f]+)\.?")
"""
Matches a bare number, which resolvers would take for an IPv4 address (inet_aton): the
port 12380 given as a host would mean 0.0.48.92.
"""

_OWN_NAMES: Final = frozenset({b"/health", b"/metrics", b"/version", b"/_", b"/v3"})
_ELSEWHERE: Final = (b"/_/", b"/v3/", b"/v3beta/", b"/v3alpha/")
_PROBES: Final = (b"/livez", b"/readyz")
"""
The prefixes of keys whose paths a member with `--etcd-probes` may treat as health
probes.
"""

_FRAGILE_SEGMENTS: Final = frozenset({b"", b".", b".."})
"""The segments of a path that a proxy may remove or resolve."""


def key_path(key: Key) -> str:
    """
    The URL path of a key.

    Most keys that begin with a slash are addressed at the root.  The explicit form
    below `/_/kv` is used for kvdb's reserved names, and for digits, which are member
    ids at the root.  Other keys are below `/_/key/`.

    If a key has an empty, `.` or `..` segment, its slashes are encoded, or a proxy that
    cleans paths would address another key.  The slashes of other keys are not, because
    some proxies refuse `%2F`.  A final slash begins no segment, since proxies keep it.

    @raise TypeError, ValueError: the key is invalid.
    """
    raw = key_of("key", key)
    rest = raw.removeprefix(b"/")
    if rest and not _FRAGILE_SEGMENTS.isdisjoint(rest.removesuffix(b"/").split(b"/")):
        # The keys `/.` and `/..` have no slash to encode but their first.
        if rest == raw or rest in _FRAGILE_SEGMENTS:
            return "/_/key/" + quote_from_bytes(raw, safe="")
        return "/_/kv/" + quote_from_bytes(rest, safe="")
    path = quote_from_bytes(raw, safe="/")
    if not raw.startswith(b"/"):
        return "/_/key/" + path
    if raw in _OWN_NAMES or raw.startswith(_ELSEWHERE + _PROBES) or raw[1:].isdigit():
        return "/_/kv" + path
    return path


def query(parameters: Mapping[str, bytes | str | int | None]) -> str:
    """
    Encode the parameters that are not None as a query string with a leading `?`.  The
    result is empty if there are none.
    """
    pairs = []
    for name, value in parameters.items():
        if value is None:
            continue
        raw = value if isinstance(value, bytes) else str(value).encode()
        pairs.append(f"{name}={quote_from_bytes(raw, safe='/')}")
    return "?" + "&".join(pairs) if pairs else ""


def endpoint_url(text: str, secure: bool = False) -> str:
    """
    The URL of an endpoint given as a URL, as `HOST:PORT` or as `HOST`.

    @param secure: whether `HOST:PORT` means `https`.
    @raise TypeError, ValueError: the endpoint is invalid.
    """
    wanted = arguments.text("an endpoint", text).strip()
    is_url = "://" in wanted
    if not is_url:
        wanted = ("https://" if secure else "http://") + wanted
    _no_user(wanted)
    wrong = ValueError(f"{text!r} is not a valid endpoint: use http://HOST:PORT")
    try:
        parts = urlsplit(wanted)
        host, port = parts.hostname or "", parts.port
    except ValueError:
        raise wrong from None
    if (
        parts.scheme not in ("http", "https")
        or not _is_host(host)
        or port == 0
        or not wanted.isascii()
        or any(character.isspace() for character in wanted)
        or parts.query
        or parts.fragment
        or parts.path.strip("/")
    ):
        raise wrong
    if _NUMBER.fullmatch(host):
        raise ValueError(
            f"{text!r} is not a valid endpoint, as a number is no host: use HOST:PORT,"
            f" such as 127.0.0.1:{port or host}"
        )
    labels = host.split(".")
    if len(labels) < 4 and labels[0] != "127" and all(map(_NUMBER.fullmatch, labels)):
        raise ValueError(
            f"{text!r} is not a valid endpoint: an address has four numbers"
        )
    if port is None and not is_url:
        port = CLIENT_PORT
    host = f"[{host}]" if ":" in host else host
    return f"{parts.scheme}://{host}" + (f":{port}" if port is not None else "")


def _is_host(host: str) -> bool:
    """Whether `host` is a valid host name or IP address."""
    if ":" in host:
        try:
            return IPv6Address(host).scope_id is None
        except ValueError:
            return False
    return len(host) <= MAX_NAME_CHARACTERS and _NAME.fullmatch(host) is not None


def _no_user(text: str) -> None:
    if "@" in text:  # the message must not contain the password
        raise ValueError(
            "an endpoint cannot contain credentials: use http://HOST:PORT, and pass"
            " user and password separately"
        )


def endpoint_urls(endpoints: str | Iterable[str], secure: bool = False) -> list[str]:
    """
    The URLs of several endpoints, without duplicates.

    @param endpoints: a list, or text with commas between them; spaces also separate
        endpoints if each has a port.
    @raise TypeError, ValueError: an endpoint is invalid, or there are none or too many.
    """
    if isinstance(endpoints, str):
        _no_user(endpoints)  # before splitting: a password may contain commas
        endpoints = re.split(r",|(?<=[0-9/]) +(?=[\w[][^ ,]*:)", unquoted(endpoints))
    elif isinstance(endpoints, (bytes, bytearray)) or not isinstance(
        endpoints, Iterable
    ):
        raise TypeError(f"endpoints: requires text, not {type(endpoints).__name__}")
    items = list(endpoints)
    urls = list(dict.fromkeys(endpoint_url(item, secure) for item in items))
    if not urls:
        raise ValueError("at least one endpoint is required: http://HOST:PORT")
    if len(urls) > MAX_ENDPOINTS:
        raise ValueError(f"too many endpoints: {len(urls)}, at most {MAX_ENDPOINTS}")
    return urls
