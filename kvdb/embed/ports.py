"""The reservation of a TCP port for a member that does not listen yet."""

from __future__ import annotations

import socket


class _ReleasedPort(socket.socket):
    """A socket that is not bound, in place of one that had to give up its port."""

    def __init__(self, name: object) -> None:
        super().__init__()
        self._name = name

    def getsockname(self) -> object:
        """Return the address and the port that were given up."""
        return self._name


def reserve_port(address: str, port: int = 0) -> socket.socket:
    """
    Return a socket that is bound to `port` of the IP address `address`, or to a free
    port, but does not listen.

    While the socket is open, Linux gives the port to no program that asks for a free
    one, but a member can still listen there, because both set `SO_REUSEADDR`.  On
    macOS and BSD the socket would keep the member out too, so there the port is only
    found to be free, and is not held.

    @raise OSError: the port is in use.
    """
    reservation = _bind(address, port)
    name = reservation.getsockname()
    try:
        _bind(address, name[1]).close()  # as the member will
    except OSError:
        reservation.close()
        return _ReleasedPort(name)
    return reservation


def _bind(address: str, port: int) -> socket.socket:
    reservation = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind((address, port))
    except OSError:
        reservation.close()
        raise
    return reservation
