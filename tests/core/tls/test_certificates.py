"""Certificates as CAs issue them: their names, their usages and their chains."""

import subprocess
from pathlib import Path

import pytest
from cryptography import x509
from OpenSSL import crypto
from twisted.logger import capturedLogs, formatEvent

from kvdb.client.network.trust import MAX_PEM_BYTES
from kvdb.client.tls import TLS
from kvdb.common.certificates import server_name, shown_names, valid_for
from kvdb.core.tls.reload import RealFiles
from kvdb.core.tls.settings import TLSFiles
from tests.server.machine import Machine, security
from tests.support.certificates import CLIENT, DAY, NOW, SERVER, Authority

SCRIPT = Path(__file__).parents[3] / "scripts" / "certificates.sh"


def read(path):
    return x509.load_pem_x509_certificate(Path(path).read_bytes())


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path)


@pytest.fixture
def machine():
    found = Machine()
    found.files = RealFiles()
    yield found
    found.close()


def member(machine, pair, ca, scheme="https"):
    files = TLSFiles(
        prefix="peer-", cert=pair.cert, key=pair.key, ca=ca.path, client_cert_auth=True
    )
    found = security(machine, peer_tls=files)
    found.peer_url = f"{scheme}://127.0.0.1:1"
    return found


@pytest.mark.parametrize(
    "odd",
    [
        *map(x509.DNSName, ["10.0.0.1", "::1", "7", "*", "*.local", "a.*.b.c", ""]),
        x509.DNSName("evil.local\0.db.example"),
        x509.UniformResourceIdentifier("spiffe://example/*"),
        x509.UniformResourceIdentifier("evil.local"),
        x509.RFC822Name("ann@evil.local"),
    ],
)
def test_an_odd_name_matches_nothing_and_spoils_nothing(ca, odd):
    certificate = read(ca.issue(odd, "db.example", "127.0.0.1").cert)
    assert valid_for(certificate, "db.example")
    assert valid_for(certificate, "127.0.0.1")
    for host in ("10.0.0.1", "::1", "7", "evil.local", "a.x.b.c", "", "."):
        assert not valid_for(certificate, host)
    assert {b"db.example", b"127.0.0.1"} <= set(shown_names(certificate))


def test_an_address_as_a_dns_name_is_shown_as_invalid(ca):
    certificate = read(ca.issue(x509.DNSName("10.0.0.1")).cert)
    assert shown_names(certificate) == [b"the invalid DNS name 10.0.0.1"]


def test_other_spellings_of_a_host(ca):
    certificate = read(ca.issue("db.example", "*.store.example", "fe80::1").cert)
    for host in ("db.example.", "DB.example", "a.store.example.", "fe80::1%eth0"):
        assert valid_for(certificate, host)
    for host in ("db.example..", "store.example.", "a.b.store.example."):
        assert not valid_for(certificate, host)
    assert server_name("db.example.") == "db.example"
    assert server_name("fe80::1%eth0") is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("renewal", "reason"),
    [
        ({"usages": (SERVER,)}, "its key usage does not allow clientAuth"),
        ({"usages": (CLIENT,)}, "its key usage does not allow serverAuth"),
        ({"begins": DAY}, "it is not valid before"),
        ({}, "its chain does not lead to a CA in --peer-trusted-ca-file"),
    ],
)
def test_a_renewal_that_members_will_refuse(machine, ca, tmp_path, renewal, reason):
    pair = ca.issue("127.0.0.1")
    found = member(machine, pair, ca)
    assert list(found.warnings(())) == []
    issuer = ca if renewal else ca.delegate(tmp_path / "left out", "intermediate")
    pair.take(issuer.issue("127.0.0.1", **renewal))
    with capturedLogs() as events:
        machine.hang_up()
    [warning] = found.warnings(())
    assert warning.startswith("--peer-cert-file: members will refuse")
    assert reason in warning
    assert warning in map(formatEvent, events)
    pair.take(ca.issue("127.0.0.1"))
    machine.hang_up()
    assert list(found.warnings(())) == []


@pytest.mark.parametrize(("usage", "count"), [(SERVER, 0), (CLIENT, 1)])
def test_the_client_port_needs_server_auth_only(machine, ca, tmp_path, usage, count):
    pair = Authority(tmp_path / "public", "public").issue("a", usages=(usage,))
    files = TLSFiles(
        prefix="", cert=pair.cert, key=pair.key, ca=ca.path, client_cert_auth=True
    )
    assert len(list(security(machine, tls=files).warnings(()))) == count


def test_an_intermediate_ca_expires_first(machine, ca, tmp_path):
    middle = Authority(tmp_path / "middle", "middle", above=ca, ends=2 * DAY)
    pair = middle.issue("127.0.0.1")
    with open(pair.cert, "a") as file:
        file.write(Path(middle.path).read_text())
    found = member(machine, pair, ca)
    assert dict(found.expiries()) == {"peer": int((NOW + 2 * DAY).timestamp())}
    machine.now += (1.5 * DAY).total_seconds()
    [warning] = found.warnings(())
    assert "expires on" in warning


def test_peer_options_with_a_plain_url_on_the_loopback(machine, ca):
    [warning] = member(machine, ca.issue("127.0.0.1"), ca, "http").warnings(())
    assert "do not protect http://127.0.0.1:1" in warning


@pytest.mark.parametrize("which", ["cacert", "cert", "key"])
def test_the_client_reads_no_endless_file(which):
    with pytest.raises(ValueError, match=f"longer than {MAX_PEM_BYTES} bytes"):
        TLS.from_files(**{which: "/dev/zero"})


def test_the_script_satisfies_strict_verifiers(tmp_path):
    hosts = ["10.0.0.1", "fd00::a", "[fd00::b]", "db.example."]
    subprocess.run(["sh", SCRIPT, tmp_path, *hosts], check=True, capture_output=True)
    store = crypto.X509Store()
    store.add_cert(crypto.X509.from_cryptography(read(tmp_path / "ca.crt")))
    store.set_flags(crypto.X509StoreFlags.X509_STRICT)
    for host in hosts:
        certificate = read(tmp_path / f"{host.strip('[]')}.crt")
        converted = crypto.X509.from_cryptography(certificate)
        crypto.X509StoreContext(store, converted).verify_certificate()
        assert valid_for(certificate, host.strip("[]"))


def test_all_objections_are_reported_together(machine, ca, tmp_path):
    """Neither an unknown CA nor an expiry hides a missing usage."""
    other = Authority(tmp_path / "other", "other")
    pair = other.issue("127.0.0.1", begins=-2 * DAY, ends=-DAY, usages=(SERVER,))
    assert member(machine, pair, ca).peer_tls.value.objections == [
        "its chain does not lead to a CA in --peer-trusted-ca-file",
        "its key usage does not allow clientAuth",
    ]


def test_a_ca_that_restricts_the_usage(machine, ca, tmp_path):
    middle = Authority(tmp_path / "middle", "middle", above=ca, usages=(SERVER,))
    pair = middle.issue("127.0.0.1")
    with open(pair.cert, "a") as file:
        file.write(Path(middle.path).read_text())
    assert member(machine, pair, ca).peer_tls.value.objections == [
        "the key usage of its CA does not allow clientAuth"
    ]
