"""
The former blocking connection of `kvdbctl`, over `kvdb.client.network.blocking`.
"""

from __future__ import annotations

from collections.abc import Mapping

from kvdb.client.network.blocking import BlockingTransport, run
from kvdb.client.network.exchange import HTTPRequest, HTTPResponse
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


keep_former_names(__name__)
