"""
What `kvdbctl` had before it shared the transport of `kvdb.client.network.blocking`.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from kvdb.cli.runtime.options import profile_in_use
from kvdb.client.network.blocking import BlockingTransport, run
from kvdb.client.network.exchange import HTTPRequest, HTTPResponse
from kvdb.client.profile import Environment
from kvdb.former_names import keep_former_names


class NeedsReactor(Exception):
    """Never raised, because the blocking transport supports TLS."""


class Connection:
    """A blocking HTTP/1.1 connection to one endpoint, opened by the first request."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self._transport = BlockingTransport({})

    def close(self) -> None:
        """Close the connection.  The next request opens a new one."""
        run(self._transport.close())

    def ask(
        self, request: HTTPRequest, headers: Mapping[str, str], seconds: float
    ) -> HTTPResponse:
        """
        Send a request, and read the whole response.

        @raise NoResponse: no response arrived within `seconds`.
        """
        request = request._replace(headers={**headers, **request.headers})
        return run(self._transport.ask(self._endpoint, request, seconds))


def uses_tls(kept: dict[str, Any], environment: Environment = os.environ.get) -> bool:
    """Whether the common options or the profile ask for TLS."""
    if (
        any(map(kept.get, ("cacert", "cert", "key")))
        or "https:" in kept.get("endpoints", "").lower()
    ):
        return True
    try:
        return profile_in_use(kept, environment).uses_tls
    except ValueError:
        return False  # `make_client` reports it


keep_former_names(__name__)
