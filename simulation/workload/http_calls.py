"""
A small HTTP client for simulated machines: one request at a time on a connection.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import define, field, frozen
from twisted.internet.protocol import Protocol
from twisted.python.failure import Failure


@frozen(slots=True)
class Reply:
    """An HTTP response as a simulated client receives it."""

    status: int
    headers: dict[bytes, bytes]
    body: bytes


@define(slots=True, eq=False)
class Conversation(Protocol):
    """
    An HTTP connection, for one request at a time.

    @ivar told: called with the response, or with None when the connection is lost.
    @ivar authorization: the header `Authorization` of each request; empty for none.
    """

    told: Callable[[Reply | None], None]
    _data: bytearray = field(factory=bytearray)
    is_open: bool = True
    authorization: str = ""

    def ask(self, method: str, path: str, body: bytes, headers: Any) -> None:
        """Send an HTTP/1.1 request, whose response goes to the callback `told`."""
        lines = [f"{method} {path} HTTP/1.1", "Host: kvdb"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        if self.authorization:
            lines.append(f"Authorization: {self.authorization}")
        if method in ("PUT", "POST"):
            lines.append(f"Content-Length: {len(body)}")
        self.transport.write("\r\n".join(lines).encode() + b"\r\n\r\n" + body)  # type: ignore[union-attr]

    def dataReceived(self, data: bytes) -> None:
        """Parse the response once it is complete."""
        self._data += data
        end = self._data.find(b"\r\n\r\n")
        if end < 0:
            return
        first, *lines = bytes(self._data[:end]).split(b"\r\n")
        headers = dict(line.lower().split(b": ", 1) for line in lines)
        length = int(headers.get(b"content-length", b"0"))
        if len(self._data) < end + 4 + length:
            return
        body = bytes(self._data[end + 4 : end + 4 + length])
        del self._data[: end + 4 + length]
        assert not self._data, "more than one response to a request"
        self.told(Reply(int(first.split()[1]), headers, body))

    def connectionLost(self, reason: Failure | None = None) -> None:
        """Mark the connection as closed, and report None in place of a response."""
        self.is_open = False
        self.told(None)
