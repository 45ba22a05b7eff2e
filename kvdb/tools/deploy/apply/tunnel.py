"""
A TLS connection to a member, whose bytes the agent on the member's machine relays.

TLS ends on the administrator's machine, so no key or password is sent to the agent.
"""

from __future__ import annotations

import base64
import io
import ssl
from collections.abc import Callable
from typing import Any, TypeVar

from kvdb.tools.deploy.apply.agent import encoded
from kvdb.tools.deploy.apply.connection import Refusal, Remote

_T = TypeVar("_T")


class Tunnel(io.RawIOBase):
    """
    As much of an `SSLSocket` as `http.client` and `Probe` use.  An agent has one
    connection at a time, so a new tunnel ends the previous one.

    @raise OSError: the member cannot be reached from its machine, or TLS has failed.
    """

    def __init__(self, remote: Remote, host: str, context: ssl.SSLContext) -> None:
        self._remote, self._host = remote, host
        self._received, self._unsent = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._received, self._unsent, server_hostname=host)
        self._call("connect", host=host)
        self._complete(self._tls.do_handshake)

    def getpeercert(self, binary_form: bool) -> Any:
        return self._tls.getpeercert(binary_form)

    def sendall(self, data: bytes) -> None:
        self._tls.write(data)  # which is relayed when the response is awaited

    def makefile(self, mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._complete(lambda: self._tls.read(len(buffer)))
        buffer[: len(data)] = data
        return len(data)

    def close(self) -> None:
        """Do nothing, because `http.client` may close a socket that it still reads."""

    def _call(self, call: str, **arguments: object) -> Any:
        try:
            return self._remote.call(call, **arguments)
        except Refusal as error:
            raise OSError(str(error).removeprefix(f"{self._host}: ")) from None

    def _complete(self, operation: Callable[[], _T]) -> _T:
        while True:
            try:
                return operation()
            except ssl.SSLWantReadError:
                reply = self._call("relay", data=encoded(self._unsent.read()))
                if reply:
                    self._received.write(base64.b64decode(reply))
                else:
                    self._received.write_eof()
