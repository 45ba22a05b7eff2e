"""How many unsent bytes the kernel accepts on connections between members."""

from __future__ import annotations

import socket
from unittest.mock import Mock

import pytest
from twisted.internet.interfaces import ITCPTransport
from zope.interface import directlyProvides

from kvdb.core.peer import sockets
from kvdb.core.peer.connection import PeerConnection
from kvdb.core.peer.sockets import bound_unsent, socket_of
from tests.core.peer.transports import Over


def taken(bounded: bool) -> int:
    """Bytes accepted by a connection whose peer does not read."""
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        other, _ = server.accept()
        if bounded:
            owner = Mock()
            owner.now.return_value = owner.settings.handshake_seconds = 1.0
            transport = Mock(transport=Over(client))
            directlyProvides(transport, ITCPTransport)
            PeerConnection(owner).makeConnection(transport)
        client.setblocking(False)
        sent = 0
        with other, pytest.raises(BlockingIOError):
            while True:
                sent += client.send(bytes(1 << 14))
        return sent


@pytest.mark.skipif(sockets._OPTION is None, reason="the system has no such bound")
def test_the_kernel_buffer_is_small() -> None:
    assert taken(bounded=True) < taken(bounded=False) / 2


def test_transport_without_a_socket() -> None:
    for transport in (object(), Over("no socket")):
        assert socket_of(transport) is None
        bound_unsent(transport)
