"""
The round-trip time to a member, as measured by the kernel.

TCP keeps a smoothed time from each segment to its acknowledgement (RFC 6298), and Linux
exposes it (tcp(7), `TCP_INFO`).  So no probes are needed, and delays in a busy process
are not included.
"""

from __future__ import annotations

import socket
import struct
from typing import Any, Final

from kvdb.core.peer.sockets import socket_of

_ROUND_TRIP = struct.Struct("=68xI")
"""
Extracts the round-trip time in microseconds, `tcpi_rtt`, from Linux's `struct tcp_info`
(linux/tcp.h).
"""

_OPTION: Final[int | None] = getattr(socket, "TCP_INFO", None)


def round_trip_seconds(transport: Any) -> float | None:
    """The round-trip time of a connection, also under TLS; None if unknown."""
    handle = socket_of(transport)
    if handle is None or _OPTION is None:
        return None
    try:
        tcp_info = handle.getsockopt(socket.IPPROTO_TCP, _OPTION, _ROUND_TRIP.size)
    except OSError:
        return None  # the socket is closed
    if len(tcp_info) < _ROUND_TRIP.size:
        return None
    microseconds: int = _ROUND_TRIP.unpack(tcp_info)[0]
    return microseconds / 1e6 or None
