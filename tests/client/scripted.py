"""A member that sends scripted bytes, to test responses that a real one never sends."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.protocol import Factory, Protocol

from kvdb.api.http.responses import Problem
from kvdb.client.testing import FakeCluster

Answer = bytes | None | Callable[[Any], None]
"""Bytes to send; None to send nothing; or a function that gets the transport."""


def answer(status: int, body: bytes = b"", **headers: str) -> bytes:
    """An HTTP response."""
    lines = [f"HTTP/1.1 {status} Words", f"Content-Length: {len(body)}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


def problem(status: int, detail: str = "why", hint: str = "what to do") -> bytes:
    """An error response as a member writes it."""
    return answer(status, Problem(status, detail, hint).response().body)


def stream(*pieces: bytes, whole: bool = True) -> bytes:
    """A chunked response; an incomplete one lacks the last chunk."""
    chunks = b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in pieces)
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    return head + chunks + (b"0\r\n\r\n" if whole else b"")


def backup(data: bytes) -> bytes:
    """`data` with the trailer of a backup."""
    return data + bytes(4) + hashlib.sha256(data).digest()


def cut(transport: Any) -> None:
    """Close the connection."""
    transport.abortConnection()


def then_cut(data: bytes) -> Callable[[Any], None]:
    """Send, and close the connection once the bytes have arrived."""

    def act(transport: Any) -> None:
        transport.write(data)
        transport.loseConnection()

    return act


class Script(Factory):
    """
    The responses of one member, one per request; the last one is repeated.

    @ivar requests: the received requests, as bytes.
    """

    noisy = False

    def __init__(self, answers: Iterable[Answer]) -> None:
        self.answers = list(answers)
        self.requests: list[bytes] = []

    def buildProtocol(self, addr: Any) -> Any:
        return Scripted(self)

    def next(self) -> Answer:
        if len(self.answers) > 1:
            return self.answers.pop(0)
        return self.answers[0]


class Scripted(Protocol):
    """A connection."""

    def __init__(self, script: Script) -> None:
        self.script = script
        self.data = b""

    def dataReceived(self, data: bytes) -> None:
        self.data += data
        while b"\r\n\r\n" in self.data:
            head, _, rest = self.data.partition(b"\r\n\r\n")
            length = 0
            for line in head.lower().split(b"\r\n"):
                if line.startswith(b"content-length:"):
                    length = int(line.split(b":")[1])
            if len(rest) < length:
                return
            self.data = rest[length:]
            self.script.requests.append(head + b"\r\n\r\n" + rest[:length])
            todo = self.script.next()
            transport: Any = self.transport
            if callable(todo):
                todo(transport)
            elif todo is not None:
                transport.write(todo)


def put_script(cluster: FakeCluster, node: int, *answers: Answer) -> Script:
    """Let `node` respond by a script."""
    script = Script(answers)
    cluster.members[node].site = script  # type: ignore[assignment]
    return script
