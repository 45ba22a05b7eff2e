"""The TLS settings with which an application's client reaches its embedded member."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from kvdb.embed.reports import Listening


def client_settings(listening: Listening, given: dict[str, Any]) -> dict[str, Any]:
    """
    Return the keyword arguments `given` for a client, with `tls` added if the member
    serves HTTPS and the caller has not chosen it.
    """
    if given.get("tls") is not None or not listening.url.startswith("https:"):
        return given
    from kvdb.client import TLS

    trusted = b"\n".join(Path(path).read_bytes() for path in listening.ca_files)
    own = [Path(path).read_bytes() for path in listening.client_files]
    # The clients' CA need not have signed the member's own certificate.
    has_login = any(given.get(name) for name in ("user", "token"))
    is_needed = own and not (has_login and listening.login_suffices)
    cert, key = own if is_needed else (None, None)
    return {**given, "tls": TLS(cacert=trusted, cert=cert, key=key)}
