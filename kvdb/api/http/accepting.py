"""
How quickly a port for clients accepts connections.

A client of HTTP/1.1 opens a connection for each request that finds none idle, and
closes it at a timeout.  That costs a member more than the write does.  So while writes
wait and their clients give up, a member prefers the connections that it has, and the
others wait in the kernel, where they cost nothing.  Patient clients keep their
connections, so slowing them down would only shut out renewals and health checks.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable
from typing import Any, Final

from twisted.internet import tcp

from kvdb.common.unread_input import has_hung_up, is_readable

ACCEPTS_PER_TURN: Final = 32
"""The most connections that one port accepts in a turn of the reactor.  Each is read
and may be closed in a later turn, so this bounds those turns too.  Twisted would raise
the number while clients keep coming, until each step of Raft waits for a second."""

OVERLOADED_ACCEPTS_PER_TURN: Final = 2
"""The most connections accepted in a turn while handshakes wait, or while clients give
up on waiting writes."""

DISCARDS_PER_TURN: Final = 128
"""The most connections that an overloaded port closes unread in a turn, because their
clients have left while they waited."""


class _ListeningSocket(socket.socket):
    """
    A listening socket that can skip the connections whose clients have left.

    @ivar discards: how many it may still skip in this turn; None to accept them too.
    """

    discards: int | None = None

    def accept(self) -> tuple[socket.socket, Any]:
        while self.discards != 0:
            connection, address = super().accept()
            if self.discards is None or not has_hung_up(connection):
                return connection, address
            connection.close()
            self.discards -= 1
        raise BlockingIOError(errno.EAGAIN, "the others wait for the next turn")


class BoundedAccepts(tcp.Port):
    """A port that accepts a bounded number of connections in a turn of the reactor."""

    socket: Any
    _must_accept_slowly: Callable[[], bool] | None = None
    _has_waiting = False  # whether an overload has left connections unaccepted

    def slow_down_while(self, must_accept_slowly: Callable[[], bool]) -> None:
        """Accept few connections whenever `must_accept_slowly` returns true."""
        self._must_accept_slowly = must_accept_slowly

    def createInternetSocket(self) -> Any:
        listener = _ListeningSocket(fileno=super().createInternetSocket().detach())
        listener.setblocking(False)
        return listener

    def doRead(self) -> None:
        must_accept_slowly = (
            self._must_accept_slowly is not None and self._must_accept_slowly()
        )
        self.numberAccepts = (
            OVERLOADED_ACCEPTS_PER_TURN if must_accept_slowly else ACCEPTS_PER_TURN
        )
        # A write that did not have to wait is applied even if its client hangs up.
        self.socket.discards = DISCARDS_PER_TURN if self._has_waiting else None
        super().doRead()
        if must_accept_slowly or self._has_waiting:
            self._has_waiting = is_readable(self.socket)
