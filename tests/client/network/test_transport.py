"""Every transport over real sockets: TLS, names, failover, and what is no member."""

from __future__ import annotations

import datetime
import ipaddress
import os
import socket
import struct
from pathlib import Path
from ssl import SSLContext
from typing import Any
from unittest.mock import Mock

import pytest
from cryptography import x509
from twisted.internet import reactor, ssl
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import SSL4ServerEndpoint
from twisted.internet.protocol import Factory, Protocol

from kvdb.client import TLS, Client, NotTrusted, Unavailable, UnexpectedResponse
from kvdb.client.network import trust
from kvdb.tools.cli import main
from tests.client.network.transports import connect, over_all_transports
from tests.client.network.web_server import BACKUP, Handler, serving, serving_tls
from tests.support.certificates import Authority
from tests.support.identities import LONG_AGO, Identity, identity
from tests.support.processes import PATIENCE, free_ports
from tests.support.timeouts import timed

LOOPBACK = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
ADDRESS = x509.IPAddress(ipaddress.ip_address("192.0.2.1"))
URL = x509.UniformResourceIdentifier("https://x.test/")


@pytest.fixture(scope="module")
def authority() -> Identity:
    return identity("authority.test")


@pytest.fixture(autouse=True)
def no_system_cas(monkeypatch):
    """Keep the machine's CAs out of the tests, which are slow to load."""
    monkeypatch.setenv("SSL_CERT_FILE", "")
    monkeypatch.setenv("SSL_CERT_DIR", "")


@pytest.fixture
def secured(authority, tmp_path):
    with serving_tls(tmp_path, identity("localhost", authority, LOOPBACK)) as server:
        yield server


def assert_served(client):
    assert client.get("/k").value == b"/k"
    assert client.stream() == BACKUP


def refusal(client):
    """Return the error with which both a stream and a write fail."""
    with pytest.raises(NotTrusted) as of_stream:
        client.stream()
    with pytest.raises(NotTrusted) as of_write:
        client.put("/k", "secret")
    assert str(of_stream.value) == str(of_write.value)
    return of_write.value


@over_all_transports
def test_servers_are_verified_by_the_given_ca(kind, authority, secured):
    for host in ("localhost", "127.0.0.1"):
        url = f"{host}:{secured.server_port}"
        with connect(kind, url, tls=TLS(cacert=authority.cert)) as client:
            assert_served(client)
            # These go to one endpoint, and must use TLS although it has no scheme.
            for ask in (client.health, client.status):
                with pytest.raises(UnexpectedResponse, match="not valid JSON"):
                    ask(url)


@over_all_transports
def test_nothing_is_sent_to_untrusted_servers(kind, secured):
    for tls in (TLS(cacert=identity("another.test").cert), None):
        with connect(kind, f"https://{secured.url}", tls=tls) as client:
            error = refusal(client)
        assert "not signed by a trusted CA" in str(error)
        assert "cacert" in error.hint
    assert not secured.values


@pytest.mark.slow
@pytest.mark.parametrize(
    ("others", "more", "why"),
    [
        (
            [ADDRESS, URL],
            {},
            "is for another host name: elsewhere.test, not a host name, 192.0.2.1",
        ),
        ([], {"is_named": False}, "is for another host name: (none)"),
        ([], {"ends": LONG_AGO + datetime.timedelta(1)}, "has expired"),
    ],
)
@over_all_transports
def test_invalid_certificates_are_refused_with_the_reason(
    kind, authority, tmp_path, others, more, why
):
    own = identity("elsewhere.test", authority, *others, **more)
    with serving_tls(tmp_path, own) as server:
        for host in ("localhost", "127.0.0.1"):
            url = f"https://{host}:{server.server_port}"
            with connect(kind, url, tls=TLS(cacert=authority.cert)) as client:
                error = refusal(client)
            assert str(error) == f"{url}: its certificate {why}"
            line, is_expired = main.line_of(error), why == "has expired"
            assert ("Renew" in line) is is_expired
            assert ("--cacert" in line) is not is_expired
        assert not server.values


@over_all_transports
def test_a_wildcard(kind, authority, tmp_path, monkeypatch):
    def addresses(_, port, *__, **___):
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    with serving_tls(tmp_path, identity("*.db.kvdb.test", authority)) as server:
        monkeypatch.setattr(socket, "getaddrinfo", addresses)
        url = f"a.db.kvdb.test:{server.server_port}"
        with connect(kind, url, tls=TLS(cacert=authority.cert)) as client:
            assert_served(client)


@pytest.mark.slow
@pytest.mark.parametrize("place", ["bundle", "Python's own", "SSL_CERT_FILE"])
@over_all_transports
def test_the_cas_of_the_system_are_trusted_by_default(
    kind, authority, secured, tmp_path, monkeypatch, place
):
    ca, absent = str(tmp_path / "ca"), str(tmp_path / "absent")
    Path(ca).write_bytes(authority.cert)
    monkeypatch.delenv("SSL_CERT_FILE")
    monkeypatch.delenv("SSL_CERT_DIR")
    own = ca if place == "Python's own" else __file__  # which has no certificate
    monkeypatch.setattr(trust, "_openssl_defaults", lambda: (own, absent))
    bundle = ca if place == "bundle" else absent
    monkeypatch.setattr(trust, "SYSTEM_BUNDLES", (absent, bundle))
    if place == "SSL_CERT_FILE":
        monkeypatch.setenv(place, ca)
    with connect(kind, f"https://{secured.url}") as client:
        assert_served(client)
    monkeypatch.setenv("SSL_CERT_FILE", absent)  # replaces all of them
    with connect(kind, f"https://{secured.url}") as client:
        refusal(client)


@pytest.mark.slow
@over_all_transports
def test_a_large_value_with_a_certificate_from_an_intermediate_ca(
    kind, authority, tmp_path
):
    root = Authority(tmp_path / "root")
    middle = root.delegate(tmp_path / "middle", "middle")
    pair = middle.issue()
    chain = Path(pair.cert).read_bytes() + Path(middle.path).read_bytes()
    tls = TLS(cacert=authority.cert, cert=chain, key=Path(pair.key).read_bytes())
    own, value = identity("localhost", authority, LOOPBACK), os.urandom(4 << 20)
    with (
        serving_tls(tmp_path, own, Identity(root.certificate, root.key)) as server,
        connect(kind, server.url, tls=tls) as client,
    ):
        assert_served(client)
        client.put("/k", value)
        assert client.get("/k").value == value


def test_the_files_of_a_client_certificate(authority, tmp_path):
    mine = identity("me.test", authority)
    cert, key, both = (tmp_path / f"{name}.pem" for name in ("cert", "key", "both"))
    cert.write_bytes(mine.cert)
    key.write_bytes(mine.key)
    both.write_bytes(mine.cert + mine.key)
    assert TLS.from_files(cert=both).policy()
    reader, writer = os.pipe()  # as the shell's <(cat cert.pem key.pem)
    os.write(writer, mine.cert + mine.key)
    os.close(writer)
    assert TLS.from_files(cert=f"/dev/fd/{reader}").key == mine.cert + mine.key
    os.close(reader)
    with pytest.raises(ValueError, match=r"private key.*cert\.pem"):
        TLS.from_files(cert=cert)
    key.write_bytes(identity("me.test").key)
    with pytest.raises(ValueError, match=r"private key.*cert\.pem.*key\.pem"):
        TLS.from_files(cert=cert, key=key)
    with pytest.raises(ValueError, match="private key"):
        TLS(cert=mine.cert, key=key.read_bytes()).policy()
    with pytest.raises(ValueError, match="no PEM certificate"):
        TLS.from_files(key)
    assert "PRIVATE" not in repr(TLS(key=mine.key))


@over_all_transports
def test_changed_files_are_used_for_new_connections(kind, authority, tmp_path, caplog):
    old, mine = identity("old.test"), identity("me.test", authority)
    cacert, cert, key = (tmp_path / name for name in ("ca", "cert", "key"))
    cacert.write_bytes(old.cert)
    cert.write_bytes(old.cert)
    key.write_bytes(old.key)
    tls = TLS.from_files(cacert, cert, key)
    own = identity("localhost", authority, LOOPBACK)
    with (
        serving_tls(tmp_path, own, authority) as server,
        connect(kind, server.url, tls=tls) as client,
    ):
        refusal(client)
        cacert.write_bytes(authority.cert)
        cert.write_bytes(mine.cert)
        key.write_bytes(mine.key)
        assert_served(client)
        for spoil in (lambda: cert.write_bytes(old.cert), cacert.unlink):
            spoil()
            assert client.stream() == BACKUP  # on a new connection
    assert caplog.text.count("keeping the previous TLS settings") == 2


@pytest.mark.parametrize(
    "interrupted",
    [
        (os, "lstat"),
        (Path, "open"),
        (SSLContext, "load_cert_chain"),
        (SSLContext, "load_verify_locations"),
    ],
)
def test_a_signal_handler_can_interrupt_a_reload(tmp_path, monkeypatch, interrupted):
    def alarm(*_, **__):
        raise TimeoutError

    both, old, new = tmp_path / "both", identity("old.test"), identity("new.test")
    both.write_bytes(old.cert + old.key)
    contexts = TLS.from_files(both, both).contexts()
    before = contexts.current()
    both.write_bytes(new.cert + new.key)
    with monkeypatch.context() as patch:
        patch.setattr(*interrupted, alarm)
        with pytest.raises(TimeoutError):
            contexts.current()
    assert contexts.current() is not before


@pytest.mark.parametrize("interrupted", ["stat", "lstat"])
def test_a_signal_handler_can_interrupt_the_first_read(
    authority, tmp_path, monkeypatch, interrupted
):
    (tmp_path / "ca").write_bytes(authority.cert)
    TLS.from_files(tmp_path / "ca")  # imports what it needs
    with monkeypatch.context() as patch:
        patch.setattr(os, interrupted, Mock(side_effect=TimeoutError))
        with pytest.raises(TimeoutError):
            TLS.from_files(tmp_path / "ca")


@over_all_transports
def test_a_reset_connection_is_retried(kind, authority, secured, monkeypatch):
    def reset_once(handler):
        monkeypatch.undo()
        linger = struct.pack("ii", 1, 0)
        handler.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        handler.close_connection = True
        handler.connection.close()

    with connect(kind, secured.url, tls=TLS(cacert=authority.cert)) as client:
        monkeypatch.setattr(Handler, "do_PUT", reset_once)
        client.put("/k", "v")
    assert secured.values == {"/k": b"v"}


@over_all_transports
def test_endpoints_that_fail_are_named_and_left(kind, authority, secured):
    [port] = free_ports(1)
    tls = TLS(cacert=authority.cert)
    with serving() as plain:
        # A handshake need not contain a line end, for which the server would wait.
        plain.finish_request = lambda one, _: (
            one.recv(9999),
            one.send(b"HTTP/1.1 400"),
        )
        bad = {
            "https://no-such-host.invalid:1": "host not found",
            f"https://127.0.0.1:{port}": "connection refused",
            f"https://{plain.url}": "it does not use TLS",
        }
        for call in (lambda one: one.get("/k"), lambda one: one.stream()):
            with connect(kind, [*bad, secured.url], tls=tls, spread=False) as client:
                assert call(client)
        with connect(kind, secured.url, tls=tls) as client:
            for url, why in bad.items():
                with pytest.raises(Unavailable, match=why):
                    client.status(url)


@over_all_transports
def test_connections_are_reused(kind):
    with serving() as server, connect(kind, server.url) as client:
        assert len({client.get("/k").revision for _ in range(3)}) == 1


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
    patient = {"timeout": PATIENCE, "attempt_timeout": PATIENCE}
    async with Client(
        reactor, url, tls=TLS(cacert=authority.cert), **patient
    ) as client:
        await client.put("/k", b"v")
    assert not member.lost.called, "it did not close"
    transport: Any = member.transport
    transport.abortConnection()
    await member.lost
    await port.stopListening()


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
