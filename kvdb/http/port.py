"""
A TCP port whose connections send immediately (`kvdb.immediate_write`), and end when
the client's machine is gone.
"""

from __future__ import annotations

import socket
from typing import Any, Final

from twisted.internet import tcp

from kvdb.immediate_write import send_now

BACKLOG: Final = 1024
"""The length of the queue of connections to accept, see listen(2)."""

QUIET_SECONDS: Final = 30
PROBE_SECONDS: Final = 15
DEAD_SECONDS: Final = 120
"""A quiet connection is probed from then on, so often.  It ends when a probe or data
is not acknowledged for so long; see `TCP_USER_TIMEOUT` in tcp(7)."""


class ImmediateWriteServer(tcp.Server):
    """An accepted connection."""

    def write(self, data: bytes) -> None:
        if rest := send_now(self, data):
            super().write(rest)

    def connectionLost(self, reason: Any) -> None:
        """
        Release the unsent data now, not when the garbage collector finds the
        connection.
        """
        super().connectionLost(reason)
        self._tempDataBuffer = []
        self._tempDataLen = 0
        self.dataBuffer = b""
        self.offset = 0


class ImmediateWritePort(tcp.Port):
    """A listening port for `ImmediateWriteServer`."""

    transport = ImmediateWriteServer

    def createInternetSocket(self) -> socket.socket:
        """Accepted connections inherit its options."""
        made: socket.socket = super().createInternetSocket()
        made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in (
            ("TCP_KEEPIDLE", QUIET_SECONDS),
            ("TCP_KEEPINTVL", PROBE_SECONDS),
            ("TCP_USER_TIMEOUT", DEAD_SECONDS * 1000),
        ):
            if hasattr(socket, name):  # Linux has them
                made.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
        return made
