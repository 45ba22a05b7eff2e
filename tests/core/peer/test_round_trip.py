"""The round-trip time of a connection, as measured by the kernel."""

from __future__ import annotations

import socket
import struct
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.peer import round_trip
from kvdb.core.peer.round_trip import round_trip_seconds
from tests.core.peer.transports import Over


class FakeSocket(socket.socket):
    """A socket that returns a given value."""

    told = b""

    def getsockopt(self, *_: Any) -> Any:
        return self.told


class RoundTripTests(SynchronousTestCase):
    """Of sockets, and of transports without one."""

    def connected(self) -> socket.socket:
        """A loopback connection with a few acknowledged bytes."""
        with socket.create_server(("127.0.0.1", 0)) as server:
            client = socket.create_connection(server.getsockname())
            self.addCleanup(client.close)
            other, _ = server.accept()
        self.addCleanup(other.close)
        client.sendall(b"word")
        self.assertEqual(other.recv(4), b"word")
        return client

    def test_a_real_connection(self) -> None:
        client = self.connected()
        found = round_trip_seconds(Over(client))
        assert found is not None
        self.assertTrue(0 < found < 1, found)
        self.assertIsNotNone(round_trip_seconds(Over("TLS", Over(client))))

    def test_closed_socket(self) -> None:
        client = self.connected()
        client.close()
        self.assertIsNone(round_trip_seconds(Over(client)))

    def test_transport_without_a_socket(self) -> None:
        self.assertIsNone(round_trip_seconds(object()))
        self.assertIsNone(round_trip_seconds(Over("no socket")))

    def test_value_from_the_kernel(self) -> None:
        handle = FakeSocket()
        self.addCleanup(handle.close)
        for told, seconds in (
            (bytes(68) + struct.pack("=I", 1500), 0.0015),
            (bytes(72), None),  # nothing was acknowledged yet
            (bytes(60), None),  # another kernel
        ):
            handle.told = told
            self.assertEqual(round_trip_seconds(Over(handle)), seconds)

    def test_unsupported_system(self) -> None:
        client = self.connected()
        self.patch(round_trip, "_OPTION", None)
        self.assertIsNone(round_trip_seconds(Over(client)))
