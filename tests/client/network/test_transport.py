"""Real sockets: TLS, invalid names, servers that are not members."""

from __future__ import annotations

import datetime
import ipaddress
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from twisted.internet import reactor, ssl
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import SSL4ServerEndpoint, TCP4ServerEndpoint
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import deferLater
from twisted.web.resource import Resource
from twisted.web.server import Site

from kvdb.cli import main
from kvdb.client import TLS, Client, NotTrusted, Unavailable, UnexpectedResponse
from tests.support.identities import LONG_AGO, Identity, identity
from tests.support.processes import PATIENCE, free_ports
from tests.support.timeouts import timed


class Answering(Resource):
    """Responds to a write like kvdb."""

    isLeaf = True

    def render(self, request: Any) -> bytes:
        """See `Resource`."""
        request.setHeader(b"etag", b'"1"')
        return b"value"


def patient(endpoint: str, **more: Any) -> Client:
    """A client that waits for the server, however slow the machine."""
    return Client(reactor, endpoint, timeout=PATIENCE, attempt_timeout=PATIENCE, **more)


@pytest.fixture(scope="module")
def authority() -> Identity:
    return identity("authority.test")


class OpenSite(Site):
    """Keeps track of its connections."""

    def __init__(self) -> None:
        super().__init__(Answering())
        self.open: set[Any] = set()

    def buildProtocol(self, addr: Any) -> Any:
        channel: Any = super().buildProtocol(addr)
        lost = channel.connectionLost

        def connection_lost(reason: Any) -> None:
            self.open.discard(channel)
            lost(reason)

        channel.connectionLost = connection_lost
        self.open.add(channel)
        return channel


@asynccontextmanager
async def serving(
    own: Identity | None, trusted: Identity | None = None
) -> AsyncIterator[int]:
    """The port of a server, which waits for its clients to disconnect."""
    endpoint: Any = TCP4ServerEndpoint(reactor, 0, interface="127.0.0.1")
    if own is not None:
        both = ssl.PrivateCertificate.loadPEM(own.cert + own.key)
        roots = [] if trusted is None else [ssl.Certificate.loadPEM(trusted.cert)]
        options = both.options(*roots)
        endpoint = SSL4ServerEndpoint(reactor, 0, options, interface="127.0.0.1")
    site = OpenSite()
    port = await endpoint.listen(site)
    try:
        yield port.getHost().port
    finally:
        await port.stopListening()
        while site.open:
            await deferLater(reactor, 0.01, lambda: None)


@timed
async def test_servers_are_verified_by_the_given_ca(
    authority: Identity,
) -> None:
    async with serving(identity("localhost", authority)) as port:
        tls = TLS(cacert=authority.cert)
        async with patient(f"localhost:{port}", tls=tls) as client:
            assert (await client.get("/k")).value == b"value"
            assert client.endpoints == (f"https://localhost:{port}",)


@timed
async def test_nothing_is_sent_to_untrusted_servers(
    authority: Identity,
) -> None:
    async with serving(identity("localhost", authority)) as port:
        other = TLS(cacert=identity("another.test").cert)
        for tls in (other, None):
            url = f"https://localhost:{port}"
            async with patient(url, tls=tls) as client:
                with pytest.raises(
                    Unavailable, match="not signed by a trusted CA"
                ) as caught:
                    await client.put("/k", b"secret")
                assert "cacert" in caught.value.hint


ADDRESS = x509.IPAddress(ipaddress.ip_address("192.0.2.1"))
URL = x509.UniformResourceIdentifier("https://x.test/")


@pytest.mark.parametrize(
    ("more", "why"),
    [
        (
            {"others": [ADDRESS, URL]},
            "is for another host name: elsewhere.test, not a host name, 192.0.2.1",
        ),
        ({"is_named": False}, "is for another host name: (none)"),
        ({"ends": LONG_AGO + datetime.timedelta(1)}, "has expired"),
    ],
)
@timed
async def test_invalid_certificates_are_refused_with_the_reason(
    authority: Identity, more: dict[str, Any], why: str
) -> None:
    others = more.pop("others", [])
    async with serving(identity("elsewhere.test", authority, *others, **more)) as port:
        tls = TLS(cacert=authority.cert)
        for host in ("localhost", "127.0.0.1"):
            url = f"https://{host}:{port}"
            async with patient(url, tls=tls) as client:
                with pytest.raises(NotTrusted) as caught:
                    await client.put("/k", b"secret")
                assert str(caught.value) == f"{url}: its certificate {why}"
                line = main.line_of(caught.value)
                is_expired = why == "has expired"
                assert ("Renew" in line) is is_expired
                assert ("--cacert" in line) is not is_expired


@timed
async def test_ip_addresses_in_certificates(authority: Identity) -> None:
    address = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
    async with serving(identity("elsewhere.test", authority, address)) as port:
        tls = TLS(cacert=authority.cert)
        async with patient(f"127.0.0.1:{port}", tls=tls) as client:
            assert (await client.get("/k")).value == b"value"


@timed
async def test_requests_to_one_endpoint_use_tls(authority: Identity) -> None:
    """With an endpoint without a scheme: the request contains credentials."""
    async with serving(identity("localhost", authority)) as port:
        tls, url = TLS(cacert=authority.cert), f"localhost:{port}"
        async with patient(url, tls=tls, token="secret") as client:
            for ask in (client.health, client.status):
                with pytest.raises(
                    UnexpectedResponse, match="not valid JSON"
                ):  # but "value"
                    await ask(url)


@timed
async def test_client_certificates(authority: Identity, tmp_path: Path) -> None:
    async with serving(identity("localhost", authority), authority) as port:
        mine = identity("me.test", authority)
        for name, data in (
            ("ca.pem", authority.cert),
            ("cert.pem", mine.cert),
            ("key.pem", mine.key),
            ("both.pem", mine.cert + mine.key),
        ):
            (tmp_path / name).write_bytes(data)
        cacert = str(tmp_path / "ca.pem")
        cert, key = str(tmp_path / "cert.pem"), str(tmp_path / "key.pem")
        for tls in (
            TLS.from_files(cacert, cert, key),
            TLS.from_files(cacert, str(tmp_path / "both.pem")),
        ):
            async with patient(f"localhost:{port}", tls=tls) as client:
                assert (await client.get("/k")).value == b"value"
        reader, writer = os.pipe()  # as the shell's <(cat cert.pem key.pem)
        os.write(writer, mine.cert + mine.key)
        os.close(writer)
        assert TLS.from_files(cacert, f"/dev/fd/{reader}").key == mine.cert + mine.key
        os.close(reader)
        without = TLS.from_files(cacert)
        url = f"localhost:{port}"
        async with Client(reactor, url, tls=without, timeout=0.5) as client:
            with pytest.raises(Unavailable):
                await client.get("/k")
        with pytest.raises(ValueError, match=r"private key.*cert\.pem"):
            TLS.from_files(cacert, cert)
        (tmp_path / "key.pem").write_bytes(identity("me.test").key)
        with pytest.raises(ValueError, match=r"private key.*cert\.pem.*key\.pem"):
            TLS.from_files(cacert, cert, key)
        with pytest.raises(ValueError, match="no PEM certificate"):
            TLS.from_files(key)
        assert "PRIVATE" not in repr(TLS(key=mine.key))


@timed
async def test_changed_files_are_used_for_new_connections(
    authority: Identity, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    old = identity("old.test")
    cacert, cert, key = (tmp_path / name for name in ("ca", "cert", "key"))
    cacert.write_bytes(old.cert)
    cert.write_bytes(old.cert)
    key.write_bytes(old.key)
    tls = TLS.from_files(cacert, cert, key)
    server, mine = identity("localhost", authority), identity("me.test", authority)
    async with serving(server, authority) as port:
        client = patient(f"localhost:{port}", tls=tls)
        async with client:
            with pytest.raises(NotTrusted):
                await client.get("/k")
            cacert.write_bytes(authority.cert)
            cert.write_bytes(mine.cert)
            key.write_bytes(mine.key)
            assert (await client.get("/k")).value == b"value"
        for spoil in (lambda: cert.write_bytes(old.cert), cacert.unlink):
            spoil()
            async with client:  # opens a new connection
                assert (await client.get("/k")).value == b"value"
    assert caplog.text.count("keeping the previous TLS settings") == 2


@timed
async def test_a_server_without_tls() -> None:
    async with serving(None) as port:
        url = f"https://127.0.0.1:{port}"
        async with Client(reactor, url, timeout=0.5) as client:
            with pytest.raises(Unavailable):
                await client.get("/k")


class FallingSilent(Protocol):
    """Responds once, and then ignores everything."""

    def connectionMade(self) -> None:
        self.lost: Deferred[None] = Deferred()

    def dataReceived(self, data: bytes) -> None:
        transport: Any = self.transport
        transport.write(b'HTTP/1.1 204 OK\r\nETag: "1"\r\n\r\n')
        transport.pauseProducing()

    def connectionLost(self, reason: Any = None) -> None:
        self.lost.callback(None)


@timed
async def test_close_does_not_wait_for_a_silent_server(
    authority: Identity, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvdb.client.network.transport.CLOSE_SECONDS", 0.05)
    own = identity("localhost", authority)
    both = ssl.PrivateCertificate.loadPEM(own.cert + own.key)
    member = FallingSilent()
    factory = Factory.forProtocol(lambda: member)
    endpoint = SSL4ServerEndpoint(reactor, 0, both.options(), interface="127.0.0.1")
    port = await endpoint.listen(factory)
    url = f"localhost:{port.getHost().port}"
    async with patient(url, tls=TLS(cacert=authority.cert)) as client:
        await client.put("/k", b"v")
    assert not member.lost.called, "it did not close"
    transport: Any = member.transport
    transport.abortConnection()
    await member.lost
    await port.stopListening()


@timed
async def test_connections_are_reused() -> None:
    async with serving(None) as port, patient(f"127.0.0.1:{port}") as client:
        for _ in range(3):
            await client.get("/k")
        [route] = client._calls.transport._routes.values()
        agent = route.http._agent
        assert len(agent._pool._connections) == 1  # type: ignore[attr-defined]


@timed
async def test_unresolvable_addresses() -> None:
    [port] = free_ports(1)
    for url, why in (
        ("http://no-such-host.invalid:1", "host not found"),
        (f"http://127.0.0.1:{port}", "connection refused"),
    ):
        async with patient(url) as client:
            with pytest.raises(Unavailable, match=why):
                await client.status(url)


# The outermost function of the command, without a separate process.


def test_help_needs_no_cluster(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for arguments, status in ((["--help"], 0), (["get"], 2)):
        monkeypatch.setattr("sys.argv", ["kvdbctl", *arguments])
        with pytest.raises(SystemExit) as caught:
            main.main()
        assert caught.value.code == status
    assert "Operate a kvdb cluster" in capsys.readouterr().out
