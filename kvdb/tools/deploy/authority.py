"""
A certificate authority (CA), and the certificates that it issues.

Members and clients share one CA, so the certificates themselves keep them apart:

* A member's certificate has the member's host among its alternative names, and has no
  common name.  It therefore never logs in as a user.
* A client's certificate has the user as its common name, has no alternative name, and
  does not allow `serverAuth`.  It therefore never passes for a member's.

Rule: all certificates have the extensions that `VERIFY_X509_STRICT` requires.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final

from attrs import field, frozen
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.hosts import address_of

CA_NAME_PREFIX: Final = "kvdb CA "
"""How the name of each CA that kvdb creates begins."""

CLOCK_SKEW: Final = timedelta(days=1)
"""
How long before its creation a certificate becomes valid.  This covers a machine whose
clock is behind, even by a wrong time zone.
"""


@frozen
class KeyPair:
    """A certificate with its private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey = field(repr=False)

    def has_expired(self, now: datetime) -> bool:
        """Whether the certificate's validity has ended at `now`."""
        return self.certificate.not_valid_after_utc <= now

    def outlasts(self, certificate: x509.Certificate) -> bool:
        """Whether this CA ends after `certificate`, so that a renewal can extend it."""
        return certificate.not_valid_after_utc < self.certificate.not_valid_after_utc

    @property
    def certificate_pem(self) -> str:
        """The certificate in PEM."""
        return certificates_pem([self.certificate])

    @property
    def key_pem(self) -> str:
        """The unencrypted private key in PEM."""
        return self.key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        ).decode()


def certificates_pem(certificates: Sequence[x509.Certificate]) -> str:
    """Return the text of a PEM file that holds `certificates`."""
    encoding = serialization.Encoding.PEM
    return "".join(one.public_bytes(encoding).decode() for one in certificates)


def read_certificates(path: Path) -> list[x509.Certificate]:
    """
    Return the certificates in a PEM file.

    @raise DeployError: the file holds no valid certificate.
    """
    try:
        return x509.load_pem_x509_certificates(path.read_bytes())
    except ValueError:
        raise DeployError(f"{path} is damaged: it holds no certificate") from None


def read_pair(certificate_path: Path, key_path: Path) -> KeyPair:
    """
    Return a private key, and the certificate of a PEM file that belongs to it.

    @raise DeployError: a file is damaged, or no certificate belongs to the key.
    """
    try:
        key = serialization.load_pem_private_key(key_path.read_bytes(), None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        key = None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise DeployError(f"{key_path} does not hold an unencrypted ECDSA key")
    for certificate in read_certificates(certificate_path):
        if certificate.public_key() == key.public_key():
            return KeyPair(certificate, key)
    raise DeployError(f"{key_path} belongs to no certificate in {certificate_path}")


def new_authority(now: datetime, days: int) -> KeyPair:
    """Create a CA that is valid for `days`."""
    key = ec.generate_private_key(ec.SECP256R1())
    # Two CAs are trusted at once during a rotation, and are told apart by their names.
    name = _subject(NameOID.COMMON_NAME, CA_NAME_PREFIX + secrets.token_hex(4))
    builder = (
        _builder(name, key, now, now + timedelta(days=days), is_authority=True)
        .issuer_name(name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    )
    return KeyPair(builder.sign(key, hashes.SHA256()), key)


def alternative_names(hosts: Sequence[str]) -> x509.SubjectAlternativeName:
    """Return the extension that makes a certificate valid for each of `hosts`."""
    return x509.SubjectAlternativeName(
        x509.DNSName(host)
        if (address := address_of(host)) is None
        else x509.IPAddress(address)
        for host in dict.fromkeys(hosts)
    )


def issue_member(
    authority: KeyPair,
    host: str,
    now: datetime,
    days: int,
    further_names: Sequence[str] = (),
) -> KeyPair:
    """
    Create the key and certificate of the member at `host`, for both of its ports.

    @param further_names: other hosts by which clients reach the member.
    @raise DeployError: the CA has expired.
    """
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    return _issue(
        authority,
        _subject(NameOID.ORGANIZATIONAL_UNIT_NAME, "members"),
        [x509.ExtendedKeyUsage(usages), alternative_names([host, *further_names])],
        now,
        days,
    )


def issue_client(authority: KeyPair, user: str, now: datetime, days: int) -> KeyPair:
    """
    Create a key and a certificate that log in as `user`.

    @raise DeployError: the CA has expired.
    """
    usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])
    return _issue(authority, _subject(NameOID.COMMON_NAME, user), [usage], now, days)


def _issue(
    authority: KeyPair,
    subject: x509.Name,
    extensions: Sequence[x509.ExtensionType],
    now: datetime,
    days: int,
) -> KeyPair:
    last = authority.certificate.not_valid_after_utc
    if authority.has_expired(now):
        raise DeployError(
            f"the CA expired on {last:%Y-%m-%d}: replace it with"
            ' "kvdbctl cert rotate-ca --force"'
        )
    key = ec.generate_private_key(ec.SECP256R1())
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(
        authority.key.public_key()
    )
    # A certificate is useless once its CA has expired, so it shows no later date.
    end = min(last, now + timedelta(days=days))
    builder = (
        _builder(subject, key, now, end, is_authority=False)
        .issuer_name(authority.certificate.subject)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    )
    for extension in (issuer, *extensions):
        builder = builder.add_extension(extension, critical=False)
    return KeyPair(builder.sign(authority.key, hashes.SHA256()), key)


def _subject(kind: x509.ObjectIdentifier, value: str) -> x509.Name:
    organization = x509.NameAttribute(NameOID.ORGANIZATION_NAME, "kvdb")
    return x509.Name([organization, x509.NameAttribute(kind, value)])


def _builder(
    subject: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    now: datetime,
    end: datetime,
    is_authority: bool,
) -> x509.CertificateBuilder:
    usage = x509.KeyUsage(
        digital_signature=not is_authority,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(end)
        .add_extension(usage, critical=True)
        .add_extension(identifier, critical=False)
    )
