"""The addresses of a host, in turn."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.error import (
    ConnectingCancelledError,
    ConnectionRefusedError,
    DNSLookupError,
)
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure

from kvdb.common.host_endpoint import ADDRESS_DELAY, HostEndpoint

HOST = "a_name"
FOUND = [IPv6Address("TCP", "::1", 7), IPv4Address("TCP", "127.0.0.1", 7)]


class Reactor(MemoryReactorClock):
    """Resolves one name."""

    nameResolver: Any

    def __init__(self, *addresses: Any) -> None:
        super().__init__()
        self.nameResolver = self
        self.addresses = addresses

    def resolveHostName(self, receiver: Any, name: str, port: int) -> None:
        assert (name, port) == (HOST, 7)
        receiver.resolutionBegan(None)
        for address in self.addresses:
            receiver.addressResolved(address)
        receiver.resolutionComplete()

    def tried(self) -> list[str]:
        return [host for host, *_ in self.tcpClients]

    def refuse(self, attempt: int) -> None:
        factory, connector = self.tcpClients[attempt][2], self.connectors[attempt]
        factory.clientConnectionFailed(connector, Failure(ConnectionRefusedError()))


def connect(reactor: Reactor, host: str = HOST) -> tuple[Deferred[Any], list[Any]]:
    connecting = HostEndpoint(reactor, host, 7, 2.0).connect(
        Factory.forProtocol(Protocol)
    )
    results: list[Any] = []
    connecting.addBoth(results.append)
    return connecting, results


def test_the_next_address_is_tried_in_parallel() -> None:
    reactor = Reactor(*FOUND)
    _, results = connect(reactor)
    reactor.advance(0)
    assert reactor.tried() == ["::1"]
    reactor.advance(ADDRESS_DELAY)
    assert reactor.tried() == ["::1", "127.0.0.1"]
    protocol: Any = reactor.tcpClients[1][2].buildProtocol(None)
    protocol.makeConnection(None)
    assert isinstance(results[0], Protocol)
    assert reactor.connectors[0].stoppedConnecting


def test_a_cancelled_attempt_cancels_its_lookup() -> None:
    resolution = Mock()

    class Silent(Reactor):
        def resolveHostName(self, receiver: Any, name: str, port: int) -> None:
            receiver.resolutionBegan(resolution)

    connecting, results = connect(Silent())
    connecting.cancel()
    assert results[0].check(ConnectingCancelledError)
    resolution.cancel.assert_called_once_with()


def test_all_addresses_refuse() -> None:
    reactor = Reactor(*FOUND)
    _, results = connect(reactor)
    reactor.advance(0)
    reactor.refuse(0)
    reactor.advance(ADDRESS_DELAY)
    assert not results
    reactor.refuse(1)
    assert results[0].check(ConnectionRefusedError)


@pytest.mark.parametrize("host", [HOST, "a..b", "a" * 64])
def test_a_name_without_addresses(host: str) -> None:
    """Names that cannot be resolved are not looked up."""
    _, results = connect(Reactor(), host)
    assert results[0].check(DNSLookupError)


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_an_address_needs_no_resolution(host: str) -> None:
    reactor = Reactor()
    connect(reactor, host)
    reactor.advance(0)
    assert reactor.tried() == [host]


@pytest.mark.parametrize("seconds", [0, ADDRESS_DELAY])
def test_a_cancelled_attempt_has_sent_nothing(seconds: float) -> None:
    reactor = Reactor(*FOUND)
    connecting, results = connect(reactor)
    reactor.advance(seconds)
    connecting.cancel()
    assert results[0].check(ConnectingCancelledError)
    assert all(one.stoppedConnecting for one in reactor.connectors)
    assert not reactor.getDelayedCalls()
