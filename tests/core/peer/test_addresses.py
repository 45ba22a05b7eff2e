"""Peer URLs."""

from __future__ import annotations

from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.interfaces import (
    IHostnameResolver,
    IReactorPluggableNameResolver,
)
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from kvdb.core.peer.addresses import parse_peer_url, tcp_dial, url_of
from kvdb.core.store.membership.peer_urls import MAX_URL_BYTES, url_problem


@implementer(IReactorPluggableNameResolver, IHostnameResolver)
class Names(MemoryReactorClock):
    """A reactor that resolves every name to the same address, and records the names."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[str] = []
        self.nameResolver = self

    def resolveHostName(
        self,
        resolutionReceiver: Any,
        hostName: str,
        portNumber: int = 0,
        addressTypes: Any = None,
        transportSemantics: str = "TCP",
    ) -> Any:
        """See `IHostnameResolver`."""
        self.asked.append(hostName)
        resolutionReceiver.resolutionBegan(self)
        found = IPv4Address("TCP", "10.0.0.1", portNumber)
        resolutionReceiver.addressResolved(found)
        resolutionReceiver.resolutionComplete()
        return self


GOOD = {
    "http://127.0.0.1:12379": ("127.0.0.1", 12379),
    "tcp://127.0.0.1:12379": ("127.0.0.1", 12379),
    "http://db1.example.org:1/": ("db1.example.org", 1),
    "http://[::1]:9021": ("::1", 9021),
    "https://[::1]:9021": ("::1", 9021),
    "http://DB1:9021": ("db1", 9021),
    # URLs that earlier releases accepted, and no release does any more.
    "http://[::1]foo:81": ("::1", 81),
    "http://0.0.0.0:0081/?": ("0.0.0.0", 81),
}

BAD = [
    "",
    "127.0.0.1:12379",
    "http://127.0.0.1",
    "http://127.0.0.1:0",
    "http://127.0.0.1:65536",
    "http://127.0.0.1:-1",
    "http://:12379",
    "gopher://127.0.0.1:12379",
    "http://127.0.0.1:12379\n",
    "http://127.0.0.1:12379 ",
    "http://127.0.0.1:1,http://127.0.0.1:2",
    "http://dé:9021",
    "http://\udcff:9021",
    "http://" + "a" * MAX_URL_BYTES + ":1",
]


class PeerURLs(SynchronousTestCase):
    def test_urls_round_trip(self) -> None:
        for url in ("http://127.0.0.1:12379", "https://[::1]:9021", "http://db1:1"):
            scheme = url.partition(":")[0]
            self.assertEqual(url_of(scheme, *parse_peer_url(url)), url)

    def test_host_and_port_are_parsed(self) -> None:
        for url, address in GOOD.items():
            self.assertEqual(parse_peer_url(url), address, url)

    def test_invalid_urls_are_refused(self) -> None:
        for url in BAD:
            with self.assertRaises(ValueError, msg=repr(url)):
                parse_peer_url(url)

    def test_every_valid_name_can_be_resolved(self) -> None:
        for name in ("db_1", "_db.example", "ab--cd", "xn--a", "db1.", "1a", "a" * 63):
            url = f"http://{name}:1"
            self.assertIsNone(url_problem(url))
            reactor = Names()
            connecting = tcp_dial(reactor)(url).connect(Factory.forProtocol(Protocol))
            self.assertEqual(reactor.asked, [name])
            reactor.advance(0)
            self.assertEqual(reactor.tcpClients[0][0], "10.0.0.1")
            connecting.addErrback(lambda _: None).cancel()

    def test_an_invalid_name_fails_immediately(self) -> None:
        for name in ("a..b", "a" * 64):  # which earlier releases accepted
            reactor = Names()
            dial = tcp_dial(reactor)(f"http://{name}:1")
            self.failureResultOf(dial.connect(Factory.forProtocol(Protocol)))
            self.assertEqual(reactor.asked, [])

    def test_dialling_uses_host_port_and_timeout(self) -> None:
        reactor: Any = MemoryReactorClock()
        factory = Factory.forProtocol(Protocol)
        tcp_dial(reactor, timeout=1.5)("http://10.1.2.3:77").connect(factory)
        reactor.advance(0)
        host, port, _, timeout, _ = reactor.tcpClients[0]
        self.assertEqual((host, port, timeout), ("10.1.2.3", 77, 1.5))
