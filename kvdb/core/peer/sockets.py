"""
The socket under a connection, and a bound on what the kernel buffers for it.

Linux grows a socket's buffer to megabytes (tcp(7), `tcp_wmem`).  Over a slow network a
heartbeat would wait behind so much data for longer than an election timeout.
"""

from __future__ import annotations

import socket
import sys
from typing import Any, Final

MAX_PEER_UNSENT_BYTES: Final = 128 << 10
"""
The unsent bytes that the kernel may buffer for one peer connection, in addition to
those in flight.  A small buffer keeps heartbeats from waiting behind entries.
"""

# A Python that was built against old headers lacks the name, but Linux has the option.
_OPTION: Final[int | None] = getattr(
    socket, "TCP_NOTSENT_LOWAT", 25 if sys.platform == "linux" else None
)


def socket_of(transport: Any) -> socket.socket | None:
    """The socket of a connection, also under TLS; None if there is none."""
    while (below := getattr(transport, "transport", None)) is not None:
        transport = below
    handle = getattr(transport, "getHandle", lambda: None)()
    return handle if isinstance(handle, socket.socket) else None


def bound_unsent(transport: Any) -> None:
    """
    Limit the unsent data in the kernel to `MAX_PEER_UNSENT_BYTES`, if the system
    supports it.
    """
    handle = socket_of(transport)
    if handle is not None and _OPTION is not None:
        handle.setsockopt(socket.IPPROTO_TCP, _OPTION, MAX_PEER_UNSENT_BYTES)
