"""
The client's HTTP requests and responses, the error for a missing response, and the
`Transport` interface that sends requests.

Rule: the calls of a client wait only through their `Transport`, and those for single
keys import neither Twisted nor attrs.  So the same calls run without a reactor, as in
`kvdbctl get`, which would spend most of its time on these imports.
"""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from typing import Any, Final, NamedTuple, Protocol

from kvdb.former_names import keep_former_names

CONNECT_SECONDS: Final = 2.0
"""The timeout for connecting to an endpoint, in seconds."""

IDLE_SECONDS: Final = 30.0
"""
Seconds after which the client closes an idle connection.  Members wait 620 seconds.
"""

REASONS: Final = {
    "ConnectionRefusedError": "connection refused",
    "ConnectionDone": "connection closed",
    "ConnectionLost": "connection lost",
    "ConnectionAborted": "connection lost",
    "DNSLookupError": "host not found",
    "NoRouteError": "no route to host",
    "ParseError": "the response is not valid HTTP",
    "PotentialDataLoss": "the response has no length",
    "ResponseNeverReceived": "connection closed before a response",
    "TimeoutError": f"no connection within {CONNECT_SECONDS:g} s",
}
"""Maps the names of Twisted's connection errors to the words used in error messages."""

MAX_RECEIVED_BYTES: Final = 64 << 20
"""The maximum size of a response that is not streamed: a page of keys with values of
8 MiB, in JSON."""


class NoResponse(Exception):
    """
    An endpoint did not respond.

    @ivar sent: whether the request may have reached it.
    @ivar hopeless: whether a retry would fail too: its certificate is not trusted.
    @ivar late: whether the attempt timed out.
    @ivar remedy: what to do about a certificate, if trusting a CA would not help.
    """

    def __init__(
        self,
        why: str,
        sent: bool,
        hopeless: bool = False,
        late: bool = False,
        remedy: str = "",
    ) -> None:
        super().__init__(why)
        self.sent = sent
        self.hopeless = hopeless
        self.late = late
        self.remedy = remedy

    @classmethod
    def within(cls, seconds: float, sent: bool) -> NoResponse:
        """Create the error for an attempt that timed out after `seconds`."""
        return cls(f"no response within {seconds:.2g} s", sent, late=True)


class TooLong(NoResponse):
    """A response is larger than `MAX_RECEIVED_BYTES`."""


class HTTPRequest(NamedTuple):
    """
    An HTTP request that can be sent to any endpoint.

    @ivar target: path and query, encoded.
    """

    method: str
    target: str
    body: bytes = b""
    headers: Mapping[str, str] = {}


class HTTPResponse(NamedTuple):
    """
    A complete response.

    @ivar headers: the last value of each header, by lower-case name.
    """

    endpoint: str
    status: int
    headers: Mapping[str, str]
    body: bytes


class Slots(Protocol):
    """A semaphore that limits how many requests a client has in flight."""

    async def acquire(self, seconds: float) -> bool:
        """
        Wait up to `seconds` for a free request slot, and return whether one was taken.
        """

    def release(self) -> None:
        """Free a request slot that `acquire` has taken."""


class Transport(Protocol):
    """Sends requests to single endpoints, without retries."""

    async def ask(
        self, endpoint: str, request: HTTPRequest, seconds: float
    ) -> HTTPResponse:
        """
        Send a request, and read the whole response.

        @raise NoResponse: no response arrived within `seconds`.
        """

    def slots(self, count: int) -> Slots:
        """Create a semaphore that allows `count` requests in flight."""

    async def sleep(self, seconds: float) -> None:
        """Wait for `seconds`."""

    def close(self) -> Awaitable[Any]:
        """Close the idle connections."""


keep_former_names(__name__)
