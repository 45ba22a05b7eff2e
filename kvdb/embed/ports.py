"""The reservation of a TCP port for a member that does not listen yet."""

from __future__ import annotations

import socket


def reserve_port(address: str, port: int = 0) -> socket.socket:
    """
    Return a socket that is bound to `port` of the IP address `address`, or to a free
    port, but does not listen.

    While the socket is open, Linux gives the port to no program that asks for a free
    one, but a member can still listen there, because both set `SO_REUSEADDR`.

    @raise OSError: the port is in use.
    """
    reservation = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind((address, port))
    except OSError:
        reservation.close()
        raise
    return reservation
