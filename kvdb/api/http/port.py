"""
A TCP port whose connections send immediately (`kvdb.common.immediate_write`), and end
when the client's machine is gone.
"""

from __future__ import annotations

import socket
from typing import Any, Final

from twisted.internet import tcp

from kvdb.api.http.accepting import BoundedAccepts
from kvdb.common.immediate_write import send_now

BACKLOG: Final = 1024
"""The length of the queue of connections to accept, see listen(2)."""

QUIET_SECONDS: Final = 30
PROBE_SECONDS: Final = 15
DEAD_SECONDS: Final = 120
"""Seconds after which TCP keep-alive closes a connection whose client has acknowledged
nothing.  Probes begin after `QUIET_SECONDS` of silence, and repeat every
`PROBE_SECONDS`.  With data in flight, the kernel's `tcp_retries2` applies instead; see
tcp(7).  `TCP_USER_TIMEOUT` would shorten that wait, but it also closes the connection
of a live client whose receive window stays zero, such as a paused process with a
watch."""


class ImmediateWriteServer(tcp.Server):
    """
    An accepted TCP connection that writes to its socket at once, whereas Twisted would
    buffer the data until the next iteration of its event loop.
    """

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


class ImmediateWritePort(BoundedAccepts):
    """
    A listening TCP port whose connections use TCP keep-alive, and write to their
    sockets at once instead of in the next iteration of the reactor's event loop.
    """

    transport = ImmediateWriteServer

    def createInternetSocket(self) -> socket.socket:
        """
        Create the listening socket with keep-alive, which its connections inherit.
        """
        listener: socket.socket = super().createInternetSocket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in (
            ("TCP_KEEPIDLE", QUIET_SECONDS),
            ("TCP_KEEPINTVL", PROBE_SECONDS),
            ("TCP_KEEPCNT", (DEAD_SECONDS - QUIET_SECONDS) // PROBE_SECONDS),
        ):
            if hasattr(socket, name):  # Linux has them
                listener.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
        return listener
