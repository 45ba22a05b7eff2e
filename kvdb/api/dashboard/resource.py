"""
Serves the files of the dashboard in `static/`.

Rules:

* An address is the exact name of a file; no path leads to any other file.
* All files are read once and served from memory.
* The page may load, run and request only what this server provides
  (`CONTENT_SECURITY_POLICY`).
* The files contain no data, so they are served without authentication.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from hashlib import sha256
from importlib.resources import files
from typing import Final

from attrs import field, frozen

from kvdb.api.http.checks import check_query, entity_tags
from kvdb.api.http.request import ApiRequest
from kvdb.api.http.responses import Problem, Response

UI_ADDRESS: Final = b"/_/ui/"
PAGE: Final = "index.html"
"""The file that is served for `/_/ui/` itself."""

CONTENT_SECURITY_POLICY: Final = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "img-src 'self'",
        "connect-src 'self'",
        "frame-ancestors 'none'",
        "base-uri 'none'",
        "form-action 'none'",
        # Inserting text as HTML is an error.
        "require-trusted-types-for 'script'",
        "trusted-types 'none'",
    )
)
"""
The dashboard's Content-Security-Policy header, which lets the page load, run and
request only what this server provides.  See https://www.w3.org/TR/CSP3/ and
https://www.w3.org/TR/trusted-types/.
"""

_HEADERS: Final = {
    b"cache-control": b"no-cache",  # cached, but validated: never mixes two releases
    b"content-security-policy": CONTENT_SECURITY_POLICY.encode(),
    b"cross-origin-opener-policy": b"same-origin",
    b"cross-origin-resource-policy": b"same-origin",
    b"referrer-policy": b"no-referrer",
}
_TYPES: Final = {
    "css": b"text/css; charset=utf-8",
    "html": b"text/html; charset=utf-8",
    "js": b"text/javascript; charset=utf-8",
    "svg": b"image/svg+xml",
    "txt": b"text/plain; charset=utf-8",
}


@frozen(slots=True)
class Asset:
    """
    A file of the dashboard.

    @ivar tag: its entity tag without quotes: a hash of the content.
    """

    content_type: bytes
    tag: str
    body: bytes = field(repr=False)


@cache
def assets() -> Mapping[str, Asset]:
    """Return the dashboard's static files, by name."""
    found = {}
    for entry in files("kvdb.api.dashboard").joinpath("static").iterdir():
        kind = _TYPES.get(entry.name.rpartition(".")[2])
        if kind is not None and entry.is_file():
            body = entry.read_bytes()
            tag = sha256(body).hexdigest()[:32]
            found[entry.name] = Asset(kind, tag, body)
    return found


@frozen(slots=True)
class Dashboard:
    """
    The HTTP resource that serves the dashboard's static files from memory.

    @ivar files: the served files by name.
    """

    files: Mapping[str, Asset] = field(factory=assets)

    def get(self, request: ApiRequest) -> Response:
        """Respond to `GET /_/ui/NAME` with the dashboard's file of that name."""
        check_query(request.args, ())
        if request.path == UI_ADDRESS[:-1]:
            # Addresses in the page are relative, which requires the slash.
            return Response(308, headers={b"location": UI_ADDRESS})
        name = request.path.removeprefix(UI_ADDRESS).decode("latin-1")
        found = self.files.get(name or PAGE)
        if found is None:
            raise Problem(404, "address not found")
        # Weak, as the response may be compressed (RFC 9110, section 8.8.1).
        headers = {**_HEADERS, b"etag": f'W/"{found.tag}"'.encode()}
        wanted = request.header("if-none-match")
        if wanted is not None and (
            wanted.strip() == "*" or found.tag in entity_tags(wanted, "If-None-Match")
        ):
            return Response(304, headers=headers)
        return Response(
            200, found.body, {**headers, b"content-type": found.content_type}
        )
