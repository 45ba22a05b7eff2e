"""What the certificates of members and clients are accepted for."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
from cryptography.x509.oid import NameOID

from kvdb.common.certificates import valid_for
from kvdb.core.tls.contexts import new_context, present
from kvdb.tools.deploy.authority import issue_client, issue_member, new_authority
from kvdb.tools.deploy.errors import DeployError

NOW = datetime.now(UTC)


def shake_hands(authority, server_pair, client_pair, host):
    """Connect in memory, with strict verification on both sides."""
    sides = []
    for is_server, pair in ((False, client_pair), (True, server_pair)):
        context = new_context(is_server, [authority.certificate])
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.check_hostname = not is_server
        present(context, [pair.certificate], pair.key)
        sides.append(context)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = sides[0].wrap_bio(down, up, server_hostname=host)
    server = sides[1].wrap_bio(up, down, server_side=True)
    for side in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert client.getpeercert()
    assert server.getpeercert()


@pytest.mark.parametrize("host", ["10.0.0.1", "fd00::1", "db", "a." * 100 + "org"])
def test_strict_verification_passes_even_with_a_clock_that_is_behind(host):
    ahead = NOW + timedelta(hours=14)
    authority = new_authority(ahead, 10)
    member = issue_member(authority, host, ahead, 1)
    shake_hands(authority, member, member, host)
    shake_hands(authority, member, issue_client(authority, "ann", ahead, 1), host)


def test_a_client_named_like_a_host_is_no_member():
    authority = new_authority(NOW, 10)
    client = issue_client(authority, "db.example.org", NOW, 1)
    assert not valid_for(client.certificate, "db.example.org")
    with pytest.raises(ssl.SSLCertVerificationError, match="purpose"):
        shake_hands(authority, client, client, "db.example.org")


def test_a_member_named_like_a_user_has_no_common_name():
    member = issue_member(new_authority(NOW, 10), "root", NOW, 1)
    assert member.certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME) == []


def test_no_certificate_outlives_its_ca():
    authority = new_authority(NOW, 10)
    end = issue_client(authority, "ann", NOW, 99).certificate.not_valid_after_utc
    assert end == authority.certificate.not_valid_after_utc
    with pytest.raises(DeployError, match="the CA expired"):
        issue_client(authority, "ann", NOW + timedelta(days=11), 1)
