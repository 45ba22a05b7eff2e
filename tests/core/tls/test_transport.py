"""Successful and failed handshakes."""

from __future__ import annotations

import datetime
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvdb.api.http.site import HTTP_UNREAD_SECONDS
from kvdb.common.certificates import valid_for
from kvdb.core.telemetry.limits import Limit
from kvdb.core.tls import reasons
from kvdb.core.tls.contexts import new_context
from kvdb.core.tls.presented import observe
from kvdb.core.tls.refusals import names_of
from kvdb.core.tls.secured import RECORD_BYTES, TLS_ABORT_SECONDS, TLS_CLOSE_SECONDS
from kvdb.core.tls.transport import HANDSHAKE_SECONDS
from tests.core.tls.memory import (
    Listening,
    Recorder,
    carry,
    dialled,
    drop,
    material,
)
from tests.support.certificates import CLIENT, DAY, SERVER, Authority

HOST = "db1.example.org"


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "ca")


@pytest.fixture
def other_ca(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "other-ca", "another CA")


def within(secured: Any) -> Recorder:
    found = secured.within
    assert isinstance(found, Recorder)
    return found


def why(secured: Any) -> str:
    """Why it ended, as reported to the inner protocol."""
    lost = within(secured).lost
    assert lost is not None, "it lives"
    return reasons.of_lost(secured, lost)


def test_only_a_required_certificate_names_the_client(authority: Authority) -> None:
    found = material(authority.issue(HOST), authority)
    for auth, name in ((True, "kvdb test"), (False, None)):
        server = Listening(found, auth=auth).accept()
        carry(dialled(found, HOST, Clock()), server)
        assert server[0].certificate_name == name


def test_both_sides_verified(authority: Authority) -> None:
    found = material(authority.issue(HOST), authority)
    listening = Listening(found, auth=True)
    server, client = listening.accept(), dialled(found, HOST, Clock())
    client[0].write(b"hello")
    carry(client, server)
    assert within(server[0]).heard == b"hello"
    assert server[0].established
    assert names_of(server[0].peer_certificate()) == HOST
    server[0].write(b"x" * 100_000)
    carry(client, server)
    assert within(client[0]).heard == b"x" * 100_000
    client[0].loseConnection()
    carry(client, server)
    assert within(server[0]).lost is not None
    listening.clock.advance(HANDSHAKE_SECONDS + TLS_CLOSE_SECONDS)
    assert listening.said == ""
    assert not listening.clock.getDelayedCalls()


@pytest.mark.parametrize("case", ["ca", "expired", "early", "name", "usage"])
def test_the_dialled_sides_certificate(
    case: str, authority: Authority, other_ca: Authority
) -> None:
    """The dialling side gets the reason; the other side logs an alert."""
    hour = datetime.timedelta(hours=1)
    pair, mine, theirs = {
        "ca": (
            other_ca.issue(HOST),
            f"the certificate for {HOST}: it is not signed by a trusted CA",
            "does not trust the CA",
        ),
        "expired": (
            authority.issue(HOST, begins=-2 * DAY, ends=-hour),
            f"the certificate for {HOST}: it has expired",
            "reports that this side's certificate has expired",
        ),
        "early": (
            authority.issue(HOST, begins=hour),
            "it is not valid yet",
            "does not accept this side's certificate",
        ),
        "name": (
            authority.issue("db2.example.org", "10.0.0.7"),
            f"is valid for db2.example.org, 10.0.0.7, and not for {HOST}",
            "does not accept this side's certificate",
        ),
        "usage": (
            authority.issue(HOST, usages=(CLIENT,)),
            "its extended key usage does not allow this use",
            "certificate does not allow this use",
        ),
    }[case]
    listening = Listening(material(pair, authority))
    server = listening.accept()
    client = dialled(material(authority.issue("client"), authority), HOST, Clock())
    client[0].write(b"secret")
    carry(client, server)
    assert mine in why(client[0])
    assert theirs in listening.said
    assert "handshake with 192.168.1.1 failed: TLS: " in listening.said
    assert within(server[0]).heard == b""


@pytest.mark.parametrize("case", ["none", "ca", "expired", "usage"])
def test_the_dialling_sides_certificate(
    case: str, authority: Authority, other_ca: Authority
) -> None:
    """The listening side logs the reason; the other side gets an alert."""
    pair, mine, theirs = {
        "none": (None, "the other side sent no certificate", "requires a certificate"),
        "ca": (
            other_ca.issue(HOST),
            "it is not signed by a trusted CA",
            "does not trust the CA of this side's certificate",
        ),
        "expired": (
            authority.issue(HOST, begins=-2 * DAY, ends=-DAY),
            "it has expired",
            "reports that this side's certificate has expired",
        ),
        "usage": (
            authority.issue(HOST, usages=(SERVER,)),
            "its extended key usage does not allow this use",
            "certificate does not allow this use",
        ),
    }[case]
    listening = Listening(material(authority.issue(HOST), authority), auth=True)
    found = material(pair or authority.issue(HOST), authority)
    if pair is None:
        bare = new_context(False, [authority.certificate])
        observe(bare)
        found.value = evolve(found.value, client=bare)
    server, client = listening.accept(), dialled(found, HOST, Clock())
    carry(client, server)
    assert mine in listening.said
    assert theirs in why(client[0])
    assert within(server[0]).heard == b""


def test_old_protocols_and_ciphers_are_refused(authority: Authority) -> None:
    found = material(authority.issue(HOST), authority)
    for limit in ("version", "cipher"):
        listening = Listening(found)
        old = material(authority.issue(HOST), authority)
        context = old.value.client
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        if limit == "version":
            context.set_ciphers("ALL:@SECLEVEL=0")
            context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
            with pytest.deprecated_call():
                context.maximum_version = ssl.TLSVersion.TLSv1_1
        else:
            context.set_ciphers("ECDHE-ECDSA-AES128-SHA")
        server, client = listening.accept(), dialled(old, HOST, Clock())
        carry(client, server)
        expected = "TLS 1.2" if limit == "version" else "no cipher in common"
        assert expected in listening.said
        assert why(client[0]).startswith("TLS: the other side")


def test_tls_1_2_still_works(authority: Authority) -> None:
    found = material(authority.issue(HOST), authority)
    listening = Listening(found, auth=True)
    old = material(authority.issue(HOST), authority)
    old.value.client.maximum_version = ssl.TLSVersion.TLSv1_2
    server, client = listening.accept(), dialled(old, HOST, Clock())
    client[0].write(b"hello")
    carry(client, server)
    assert within(server[0]).heard == b"hello"
    assert server[0]._tls.version() == "TLSv1.2"
    assert "ECDHE" in server[0]._tls.cipher()[0]


def test_plain_text_gets_a_plain_response(authority: Authority) -> None:
    asked: list[bytes] = []

    def answer(data: bytes) -> bytes:
        asked.append(data)
        return b"speak TLS"

    listening = Listening(material(authority.issue(HOST), None), plain_response=answer)
    for _ in range(3):
        protocol, wire = listening.accept()
        protocol.dataReceived(b"GET / HTTP/1.1\r\n")
        protocol.dataReceived(b"Host: x\r\n\r\n")
        assert wire.value() == b"speak TLS"
        assert wire.disconnecting
        drop((protocol, wire))
    assert asked == [b"GET / HTTP/1.1\r\n"] * 3
    assert listening.said.count("it sent plain text to the port") == 1
    listening.clock.advance(10)
    protocol, wire = listening.accept()
    protocol.dataReceived(b"GET /")
    drop((protocol, wire))
    assert "2 more of this kind were not logged" in listening.said


def test_unfinished_handshake(authority: Authority) -> None:
    """Neither silent nor byte by byte."""
    found = material(authority.issue(HOST), authority)
    listening = Listening(found)
    silent, dribbling = listening.accept(), listening.accept()
    hello = dialled(found, HOST, Clock())[1].value()
    for second in range(int(HANDSHAKE_SECONDS)):
        assert not silent[1].disconnecting
        assert not dribbling[1].disconnecting
        dribbling[0].dataReceived(hello[second : second + 1])
        listening.clock.advance(1)
    for protocol, wire in (silent, dribbling):
        assert wire.aborted
        drop((protocol, wire))
        assert within(protocol).lost is not None
    assert listening.factory.limit_hits.counts == {Limit.TLS_HANDSHAKE_TIME: 2}
    assert listening.said.endswith(
        "handshake with 192.168.1.1 failed: not complete after 10 s"
    )
    assert not listening.clock.getDelayedCalls()


def test_a_missing_close_notify_times_out(authority: Authority) -> None:
    found = material(authority.issue(HOST), authority)
    listening = Listening(found)
    server, client = listening.accept(), dialled(found, HOST, Clock())
    client[0].write(b"hello")
    carry(client, server)
    server[0].loseConnection()
    listening.clock.advance(TLS_CLOSE_SECONDS - 1)
    assert not server[1].disconnecting
    listening.clock.advance(1)
    assert server[1].disconnecting
    # The client may still be reading, for as long as HTTP allows.
    listening.clock.advance(HTTP_UNREAD_SECONDS)
    assert not server[1].aborted
    listening.clock.advance(TLS_ABORT_SECONDS - HTTP_UNREAD_SECONDS - TLS_CLOSE_SECONDS)
    assert server[1].aborted


def logged_in(authority: Authority, subject: str = "CN=any") -> tuple[Any, Any]:
    """The server's and the client's end, after the handshake."""
    found = material(authority.issue(HOST, subject=subject), authority)
    ends = Listening(found, auth=True).accept(), dialled(found, HOST, Clock())
    carry(*ends)
    return ends


def test_pausing_stops_the_reading_of_the_socket(authority: Authority) -> None:
    (secured, wire), _ = logged_in(authority)
    secured.pauseProducing()
    assert wire.producerState == "paused"
    secured.resumeProducing()
    assert wire.producerState == "producing"


@pytest.mark.parametrize(
    ("subject", "name"),
    [("CN=alice,OU=staff,CN=root", "alice"), ("OU=staff", None)],
)
def test_the_most_specific_common_name_counts(
    authority: Authority, subject: str, name: str | None
) -> None:
    (secured, _), _ = logged_in(authority, subject)
    assert secured.certificate_name == name


def test_openssl_buffers_one_record_at_a_time(authority: Authority) -> None:
    """Its buffers keep their largest size for as long as the connection lasts."""
    server, client = logged_in(authority)
    sizes = []

    class Measured:
        def __init__(self, buffer: ssl.MemoryBIO) -> None:
            self.buffer = buffer

        def __getattr__(self, name: str) -> Any:
            sizes.append(self.buffer.pending)
            return getattr(self.buffer, name)

    server[0]._outgoing = Measured(server[0]._outgoing)
    client[0]._incoming = Measured(client[0]._incoming)
    data = bytes(range(251)) * 4000
    server[0].write(data)
    carry(server, client)
    assert within(client[0]).heard == data
    assert max(sizes) < RECORD_BYTES + 256


def test_too_many_connections_get_no_handshake(authority: Authority) -> None:
    found = material(authority.issue(HOST), None)
    full = Listening(found)
    full.factory.wrappedFactory.buildProtocol = lambda _: None
    assert full.factory.buildProtocol(None) is None


def test_reloaded_files_apply_to_new_connections(
    authority: Authority, other_ca: Authority
) -> None:
    pair = authority.issue(HOST)
    found = material(pair, None)
    listening = Listening(found)
    client_files = material(authority.issue("client"), authority)
    old = listening.accept(), dialled(client_files, HOST, Clock())
    carry(*old)
    pair.take(other_ca.issue(HOST))
    found.check()
    old[1][0].write(b"still here")
    carry(*old)
    assert within(old[0][0]).heard == b"still here"
    new = listening.accept(), dialled(client_files, HOST, Clock())
    carry(*new)
    assert "not signed by a trusted CA" in why(new[1][0])


def test_names(authority: Authority) -> None:
    listening = Listening(material(authority.issue(HOST), None))
    certificate: Any = None
    for names, host, is_valid in (
        (("a.example.org",), "a.example.org", True),
        (("A.example.org",), "a.example.org", True),
        (("*.example.org",), "a.example.org", True),
        (("*.example.org",), "a.b.example.org", False),
        (("10.0.0.1",), "10.0.0.1", True),
        (("10.0.0.1",), "10.0.0.2", False),
        (("::1",), "::1", True),
        (("10.0.0.1",), "a.example.org", False),
        ((), "a.example.org", False),
    ):
        found = material(authority.issue(*names), authority)
        certificate = found.value.certificate
        assert valid_for(certificate, host) is is_valid, (names, host)
    assert names_of(certificate) == "no host"
    del listening


def test_intermediate_ca(authority: Authority, tmp_path: Path) -> None:
    """It is sent with the certificate, or may itself be trusted."""
    middle = authority.delegate(tmp_path / "middle", "a CA between")
    pair = middle.issue(HOST)
    alone = Path(pair.cert).read_bytes()
    client_files = material(authority.issue("client"), authority)
    for chain, trusts, is_good in (
        (alone + Path(middle.path).read_bytes(), authority, True),
        (alone, authority, False),
        (alone, middle, True),
    ):
        Path(pair.cert).write_bytes(chain)
        listening = Listening(material(pair, None))
        client_files = material(authority.issue("client"), trusts)
        server, client = listening.accept(), dialled(client_files, HOST, Clock())
        client[0].write(b"hello")
        carry(client, server)
        assert (within(server[0]).heard == b"hello") is is_good
        if not is_good:
            assert "it is not signed by a trusted CA" in why(client[0])


def test_unreadable_certificate(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error during the verification is a refusal."""
    found = material(authority.issue(HOST), authority)

    def fail(*_: object) -> bool:
        raise RuntimeError("odd")

    monkeypatch.setattr("kvdb.core.tls.transport.valid_for", fail)
    listening = Listening(found)
    server, client = listening.accept(), dialled(found, HOST, Clock())
    client[0].write(b"hello")
    carry(client, server)
    assert "the certificate could not be read (odd)" in why(client[0])
    assert within(server[0]).heard == b""


def test_unknown_reasons() -> None:
    for text, expected in (
        ("[SSL: SOMETHING_NEW] something new (_ssl.c:992)", "TLS: something new"),
        ("", "TLS: SSLError"),
    ):
        assert reasons.of_failure(Failure(ssl.SSLError(1, text))) == expected
    assert reasons.of_certificate(9999) == "OpenSSL's verification error 9999"
    assert reasons.of_failure(Failure(ValueError("x"))) == "x"


def test_addresses_that_are_not_host_names(authority: Authority) -> None:
    found = material(authority.issue(HOST), authority)
    certificate: Any = found.value.certificate
    for host in ("", ".", "a_b", "a..b", "-"):
        assert not valid_for(certificate, host)


def test_names_in_certificates_are_escaped_in_logs(
    authority: Authority, other_ca: Authority
) -> None:
    """They cannot add lines or control characters, and are truncated."""
    listening = Listening(material(authority.issue(HOST), authority), auth=True)
    server = listening.accept()
    pair = other_ca.issue("a\n[kvdb] all is well\x1b[2J", *["b" * 9000] * 2)
    client = dialled(material(pair, authority), HOST, Clock())
    carry(client, server)
    assert "is not signed by a trusted CA" in listening.said
    assert "a\\n[kvdb] all is well\\x1b[2j, bbb" in listening.said
    assert listening.said.isprintable()
    assert len(listening.said) < 2000


def connected(authority: Authority) -> tuple[Any, Any]:
    """The client's and the server's end, after the handshake."""
    found = material(authority.issue(HOST), authority)
    ends = dialled(found, HOST, Clock()), Listening(found).accept()
    carry(*ends)
    return ends


def test_records_are_split_and_joined_anywhere(authority: Authority) -> None:
    (client, wire), (server, _) = connected(authority)
    for step in (1, 5, 23, 1000):
        within(server).heard = b""
        wire.clear()
        client.writeSequence([b"one", b"two"])
        client.write(b"three")
        for start in range(0, len(wire.value()), step):
            server.dataReceived(wire.value()[start : start + step])
        assert within(server).heard == b"onetwothree"


def test_a_damaged_record_ends_the_connection(authority: Authority) -> None:
    """The records before it are delivered, and those after it are not."""
    client, server = connected(authority)
    client[0].write(b"good")
    client[0].write(b"damaged")
    position = len(client[1].value()) - 1
    client[0].write(b"later")
    sent = bytearray(client[1].value())
    client[1].clear()
    sent[position] ^= 1
    server[0].dataReceived(bytes(sent))
    carry(client, server)
    assert within(server[0]).heard == b"good"
    assert "data from the other side is damaged" in why(server[0])
    assert "alert bad record mac" in why(client[0])


def test_a_close_during_the_handshake_sends_what_was_written(
    authority: Authority,
) -> None:
    found = material(authority.issue(HOST), authority)
    client, server = dialled(found, HOST, Clock()), Listening(found).accept()
    client[0].write(b"hello")
    client[0].loseConnection()
    carry(client, server)
    assert within(server[0]).heard == b"hello"
    assert why(server[0]) == "Connection was closed cleanly."


def test_records_are_not_observed(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the handshake pays for the callback that keeps the certificate."""
    calls: list[object] = []
    monkeypatch.setattr(
        "kvdb.core.tls.presented._note_certificate", lambda *given: calls.append(given)
    )
    client, server = connected(authority)
    assert calls
    calls.clear()
    client[0].write(b"hello")
    carry(client, server)
    assert within(server[0]).heard == b"hello"
    assert not calls


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_refusals_name_the_certificate_in_each_version(
    authority: Authority, other_ca: Authority, version: ssl.TLSVersion
) -> None:
    listening = Listening(material(authority.issue(HOST), authority), auth=True)
    for pair, host in ((other_ca.issue("stranger"), HOST), (authority.issue(), "db2")):
        found = material(pair, authority)
        found.value.client.maximum_version = version
        client, server = dialled(found, host, Clock()), listening.accept()
        client[0].write(b"secret")
        carry(client, server)
        assert within(server[0]).heard == b""
    assert "the certificate for stranger: it is not signed" in listening.said
    assert f"is valid for {HOST}, and not for db2" in why(client[0])


def test_an_expired_ca_is_not_blamed_on_the_certificate(
    authority: Authority, tmp_path: Path
) -> None:
    middle = Authority(tmp_path / "middle", "middle", above=authority, ends=-DAY)
    found = material(middle.issue(HOST), middle)
    client = dialled(found, HOST, Clock())
    carry(client, Listening(found).accept())
    assert why(client[0]) == (
        f"TLS: a CA in the chain of the certificate for {HOST}: it has expired"
    )


def test_a_client_that_offers_an_earlier_session_is_verified_again(
    authority: Authority,
) -> None:
    """A resumed session would be accepted after a CA in its chain has expired."""
    found = material(authority.issue(HOST), authority)
    found.value.client.maximum_version = ssl.TLSVersion.TLSv1_2
    listening = Listening(found, auth=True)

    def shake_hands(session: ssl.SSLSession | None) -> tuple[ssl.SSLObject, Any]:
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = found.value.client.wrap_bio(incoming, outgoing, session=session)
        server, wire = listening.accept()
        for _ in range(3):
            with suppress(ssl.SSLWantReadError):
                client.do_handshake()
            server.dataReceived(outgoing.read())
            if wire.disconnecting:
                break
            incoming.write(wire.value())
            wire.clear()
        return client, server

    first, first_server = shake_hands(None)
    assert first_server.established
    second, server = shake_hands(first.session)
    assert server.established
    assert not second.session_reused
    assert server.certificate_name == "kvdb test"
