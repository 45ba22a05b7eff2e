"""
A listening Unix socket and its file.

Rules: the only files that are ever removed are this process's own socket, and a socket
at which nothing listens, such as a crash leaves behind.
"""

from __future__ import annotations

import errno
import os
import socket
import stat
from contextlib import suppress
from typing import Any, Final

from twisted.internet import tcp, unix
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IProtocolFactory

from kvdb.api.http.accepting import BoundedAccepts
from kvdb.api.http.port import BACKLOG, ImmediateWriteServer

SOCKET_MODE: Final = 0o660
"""The file mode of a Unix socket: only the member's user and group may connect."""


def is_stale(path: str) -> bool:
    """
    Whether `path` is a socket at which nothing listens; False if there is no such file.

    @raise OSError: no socket can be created at `path`.
    """
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        os.stat(os.path.dirname(path))
        return False
    if not stat.S_ISSOCK(mode):
        raise OSError(errno.EEXIST, "the file exists, and is not a socket")
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            return True
        except BlockingIOError:
            pass  # the listener's queue is full
    raise OSError(errno.EADDRINUSE, "another process listens at this socket")


class _Connection(ImmediateWriteServer, unix.Server):
    """A connection accepted on a Unix socket, which sends its writes immediately."""


class UnixSocketPort(unix.Port, BoundedAccepts):
    """
    A listening Unix socket.  It replaces a stale socket file when it starts, and
    removes its own file when it stops.
    """

    transport = _Connection
    _file: os.stat_result

    def __init__(self, path: str, factory: IProtocolFactory, reactor: Any) -> None:
        super().__init__(os.fsencode(path), factory, BACKLOG, SOCKET_MODE, reactor)
        self._path = path

    def startListening(self) -> None:
        """
        Remove a stale socket file, if there is one, and start listening.

        @raise CannotListenError: the path is in use, or cannot be created.
        """
        try:
            if is_stale(self._path):
                os.unlink(self._path)
            super().startListening()
            self._file = os.lstat(self._path)
        except OSError as error:
            raise CannotListenError(None, self._path, error) from error

    def connectionLost(self, reason: Any) -> None:
        """
        Close the socket and remove its file.  Unlike Twisted's port, tolerate that
        another program has removed or replaced the file.
        """
        with suppress(OSError):
            if os.path.samestat(os.lstat(self._path), self._file):
                os.unlink(self._path)
        tcp.Port.connectionLost(self, reason)
