"""
Sends what is written to a TCP connection immediately, as far as its socket accepts it.

Twisted collects what is written, and sends it after the reactor has polled.  That suits
streams, but delays a short message, and costs three more system calls for it.
"""

from __future__ import annotations

from typing import Any

from twisted.internet import tcp


def send_now(connection: tcp.Connection, data: bytes) -> bytes:
    """
    Send as much of `data` as the connection's socket accepts now, bypassing Twisted's
    buffer.  Nothing is sent if earlier data is still buffered.

    @return: the rest, which must be passed to Twisted's `write`.
    """
    if connection._tempDataBuffer or connection.dataBuffer or connection.TLS:
        return data
    if connection.producer is not None and not connection.streamingProducer:
        return data  # Twisted asks it for more once it has sent what was written
    if not connection.connected or connection._writeDisconnected:
        return data
    if connection._aborting:
        return data  # the end of a response would make it look whole
    try:
        return data[connection.socket.send(data) :]
    except OSError:
        return data  # the socket is full, or the reactor will notice that it is lost


def write(transport: Any, data: bytes) -> None:
    """
    Write `data` to any transport.  On a plain TCP connection, send it at once instead
    of after the reactor's next poll.
    """
    if isinstance(transport, tcp.Connection):
        data = send_now(transport, data)
    if data:
        transport.write(data)
