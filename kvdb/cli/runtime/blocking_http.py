"""
HTTP/1.1 over blocking sockets, for commands that run without a reactor.

`http.client` would add a quarter to such a command, as it imports `email` and `ssl`,
and its timeout is for each read, not for a response.

Rules: this module uses the error messages of `kvdb.client.network.transport`, and
likewise retries nothing and follows no redirect.  It does not support TLS.
"""

from __future__ import annotations

import errno
import os
import re
import select
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import urlsplit

from kvdb.client.network.exchange import (
    CONNECT_SECONDS,
    IDLE_SECONDS,
    MAX_RECEIVED_BYTES,
    REASONS,
    HTTPRequest,
    HTTPResponse,
    NoResponse,
    TooLong,
)
from kvdb.client.network.lookups import Lookups, TooManyLookups

SOCKET_READ_BYTES: Final = 256 << 10

MAX_LINE_BYTES: Final = 64 << 10  # the longest line in the head of a response
MAX_RESPONSE_HEADERS: Final = 1000
"""The maximum number of header fields in a response that `kvdbctl` accepts."""

_LOOKUPS: Final = Lookups()
"""
The name lookups in flight.  All connections share them, because each retry creates a
new connection.
"""


class Connection:
    """A blocking HTTP/1.1 connection to one endpoint, opened by the first request."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self._socket: socket.socket | None = None
        self._unread = bytearray()
        self._deadline = self._used = 0.0

    def close(self) -> None:
        """Close the connection.  The next request opens a new one."""
        if self._socket is not None:
            self._socket.close()
        self._socket = None
        self._unread.clear()

    def ask(
        self, request: HTTPRequest, headers: Mapping[str, str], seconds: float
    ) -> HTTPResponse:
        """
        Send a request, and read the whole response.

        @raise NoResponse: no response arrived within `seconds`.
        """
        now = time.monotonic()
        self._deadline = now + seconds
        if self._socket is not None and (
            self._unread or now - self._used > IDLE_SECONDS or self._poll(0)
        ):
            self.close()
        is_reusable = False
        try:
            self._socket = self._socket or self._connect()
            is_sent = self._send(self._head_of(request, headers) + request.body)
            response = self._response()
            is_reusable = is_sent and response.headers.get("connection") != "close"
            return response
        except TimeoutError:
            raise NoResponse.within(seconds, self._socket is not None) from None
        except OSError:
            raise NoResponse(REASONS["ConnectionLost"], True) from None
        finally:
            self._used = time.monotonic()
            if not is_reusable:
                self.close()

    def _left(self) -> float:
        left = self._deadline - time.monotonic()
        if left <= 0:
            raise TimeoutError
        return left

    def _poll(self, seconds: float, more: int = 0) -> int:
        """
        Wait up to `seconds` until the socket is readable or has one of the poll events
        `more`, and return the events that occurred.
        """
        assert self._socket is not None, "it is connected"
        poll = select.poll()
        poll.register(self._socket, select.POLLIN | more)
        return sum(events for _, events in poll.poll(seconds * 1000))

    # Connecting.

    def _connect(self) -> socket.socket:
        addresses = self._addresses()
        errors: list[OSError] = []
        for family, kind, protocol, _, address in addresses:
            # An address that is silent leaves time for the others.
            seconds = min(self._left(), CONNECT_SECONDS) / len(addresses)
            try:
                with socket.socket(family, kind, protocol) as made:
                    made.settimeout(seconds)
                    made.connect(address)
                    made.setblocking(False)
                    return made.dup()
            except OSError as error:
                errors.append(error)
        self._left()
        why = _reason(errors[0]) if errors else REASONS["DNSLookupError"]
        raise NoResponse(why, False)

    def _addresses(self) -> list[Any]:
        url = urlsplit(self._endpoint)
        host, port = (url.hostname or "").encode(), url.port or 80
        try:
            return _LOOKUPS.wait_for(host, port, self._left())
        except TooManyLookups as error:
            raise NoResponse(str(error), False) from None
        except OSError:
            return []  # the caller tells a timeout from an unknown name

    # The request.

    def _head_of(self, request: HTTPRequest, headers: Mapping[str, str]) -> bytes:
        host = urlsplit(self._endpoint).netloc.removesuffix(":80")
        fields = {"Host": host, "Accept-Encoding": "gzip", **headers, **request.headers}
        if request.body or request.method in ("PUT", "POST"):
            fields["Content-Length"] = str(len(request.body))
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        return f"{request.method} {request.target} HTTP/1.1\r\n{lines}\r\n".encode()

    def _send(self, data: bytes) -> bool:
        """
        Send `data`, and return whether all of it was sent.  Sending stops early if the
        server responds first, as it does when it refuses a request before the end of
        the body.
        """
        assert self._socket is not None, "it is connected"
        unsent = memoryview(data)
        while unsent:
            events = self._poll(self._left(), select.POLLOUT)
            if events & ~select.POLLOUT:
                return False
            if events:
                try:
                    unsent = unsent[self._socket.send(unsent) :]
                except ConnectionError:
                    return False
        return True

    # The response (RFC 9112, sections 4 to 7).

    def _response(self) -> HTTPResponse:
        status = 100
        while 100 <= status < 200:
            version, status = _status_of(self._line())
            headers = self._fields()
        if version != b"HTTP/1.1":
            headers["connection"] = "close"
        body = b"" if status in (204, 304) else self._body(headers)
        if headers.get("content-encoding") == "gzip":
            body = _inflated(body)
        return HTTPResponse(self._endpoint, status, headers, body)

    def _fields(self) -> dict[str, str]:
        fields: dict[str, str] = {}
        for _ in range(MAX_RESPONSE_HEADERS):
            name, _colon, value = self._line().decode("latin-1").partition(":")
            if not name:
                return fields
            fields[name.lower()] = value.strip()
        raise NoResponse(REASONS["ParseError"], True)

    def _body(self, headers: Mapping[str, str]) -> bytes:
        if headers.get("transfer-encoding", "").lower() == "chunked":
            body = bytearray()
            while size := _length(self._line().decode("latin-1").split(";")[0], 16):
                _bounded(len(body) + size)
                body += self._read(size)
                if self._line():
                    raise NoResponse(REASONS["ParseError"], True)
            self._fields()
            return bytes(body)
        if "content-length" in headers:
            return self._read(_bounded(_length(headers["content-length"], 10)))
        # The body's end could not be distinguished from a lost connection.
        raise NoResponse(REASONS["PotentialDataLoss"], True)

    def _line(self) -> bytes:
        while (end := self._unread.find(b"\n", 0, MAX_LINE_BYTES)) < 0:
            if len(self._unread) >= MAX_LINE_BYTES:
                raise NoResponse(REASONS["ParseError"], True)
            self._receive()
        return self._read(end + 1).rstrip(b"\r\n")

    def _read(self, size: int) -> bytes:
        while len(self._unread) < size:
            self._receive()
        data = bytes(self._unread[:size])
        del self._unread[:size]
        return data

    def _receive(self) -> None:
        assert self._socket is not None, "it is connected"
        if self._poll(self._left()):
            data = self._socket.recv(SOCKET_READ_BYTES)
            if not data:
                raise NoResponse(REASONS["ConnectionDone"], True)
            self._unread += data


def _reason(error: OSError) -> str:
    """Describe why a connection attempt failed, in the words of the Twisted client."""
    name = "NoRouteError" if error.errno == errno.ENETUNREACH else type(error).__name__
    why = f"{error.errno}: {os.strerror(error.errno or 0)}"
    return REASONS.get(name, f"An error occurred while connecting: {why}.")


def _status_of(line: bytes) -> tuple[bytes, int]:
    found = re.match(rb"(HTTP/\d\.\d) (\d{3})\b", line)
    if found is None:
        raise NoResponse(REASONS["ParseError"], True)
    return found[1], int(found[2])


def _length(text: str, base: int) -> int:
    if text.isalnum():
        with suppress(ValueError):
            return int(text, base)
    raise NoResponse(REASONS["ParseError"], True)


def _bounded(size: int) -> int:
    if size > MAX_RECEIVED_BYTES:
        raise TooLong(f"the response has more than {MAX_RECEIVED_BYTES} bytes", True)
    return size


def _inflated(body: bytes) -> bytes:
    import zlib

    gzip = zlib.decompressobj(16 + zlib.MAX_WBITS)
    with suppress(zlib.error):
        body = gzip.decompress(body, MAX_RECEIVED_BYTES + 1)
        _bounded(len(body))
    if not gzip.eof:
        raise NoResponse(REASONS["ParseError"], True)
    return body
