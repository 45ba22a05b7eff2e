"""
The HTTP interfaces of the measured systems: kvdb, and etcd's JSON gateway.
"""

from __future__ import annotations

import base64
import http.client
import json
import ssl
from abc import ABC, abstractmethod
from typing import Any, ClassVar, Final

from attrs import define, field, frozen

ASK_SECONDS: Final = 2.0
"""Timeout of a single request."""


@frozen(slots=True)
class Request:
    """An HTTP request."""

    method: str
    path: str
    body: bytes = b""
    headers: dict[str, str] = field(factory=dict)

    def encode(self, address: str) -> bytes:
        """The request as bytes, for the server at `address`."""
        headers = {"Host": address, **self.headers}
        if self.method in ("PUT", "POST"):
            headers["Content-Length"] = str(len(self.body))
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return f"{self.method} {self.path} HTTP/1.1\r\n{lines}\r\n".encode() + self.body


@frozen(slots=True)
class Answer:
    """An HTTP response."""

    status: int
    body: bytes

    @property
    def done(self) -> bool:
        """Whether the request succeeded."""
        return 200 <= self.status < 300

    def json(self) -> Any:
        """
        The decoded body.

        @raise ValueError: it is not JSON.
        """
        return json.loads(self.body)


def ask(
    address: str,
    request: Request,
    seconds: float = ASK_SECONDS,
    *,
    tls: ssl.SSLContext | None = None,
) -> Answer | None:
    """Send a request over a new connection; None if there is no response."""
    connection = (
        http.client.HTTPConnection(address, timeout=seconds)
        if tls is None
        else http.client.HTTPSConnection(address, timeout=seconds, context=tls)
    )
    try:
        connection.request(
            request.method, request.path, request.body or None, request.headers
        )
        answer = connection.getresponse()
        return Answer(answer.status, answer.read())
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


class Dialect(ABC):
    """
    @cvar root: begins all keys in the store.
    """

    root: ClassVar[str] = ""

    @abstractmethod
    def put(self, key: str, value: bytes) -> Request:
        """A request to write a key."""


@define(slots=True)
class Kvdb(Dialect):
    """The API of kvdb."""

    root: ClassVar[str] = "/"

    def put(self, key: str, value: bytes) -> Request:
        """A request to write a key."""
        return Request("PUT", f"/{key}", value)


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


@define(slots=True)
class EtcdGateway(Dialect):
    """The JSON gateway of etcd 3.4."""

    def put(self, key: str, value: bytes) -> Request:
        """A request to write a key."""
        body = f'{{"key":"{_base64(key.encode())}","value":"{_base64(value)}"}}'
        return Request("POST", "/v3/kv/put", body.encode())
