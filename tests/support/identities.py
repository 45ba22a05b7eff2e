"""Certificates with their keys, for the tests of clients."""

from __future__ import annotations

import datetime

from attrs import frozen
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

LONG_AGO = datetime.datetime(2020, 1, 1)
FAR_OFF = datetime.datetime(2120, 1, 1)


@frozen
class Identity:
    """A certificate and its key, in PEM."""

    certificate: x509.Certificate
    private: ec.EllipticCurvePrivateKey

    @property
    def cert(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def key(self) -> bytes:
        return self.private.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )


def identity(
    name: str,
    signer: Identity | None = None,
    *others: x509.GeneralName,
    is_named: bool = True,
    ends: datetime.datetime = FAR_OFF,
) -> Identity:
    """Create a certificate, self-signed without an issuer."""
    private = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    issuer = subject if signer is None else signer.certificate.subject
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(private.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(LONG_AGO)
        .not_valid_after(ends)
        .add_extension(x509.BasicConstraints(signer is None, None), critical=True)
    )
    if is_named:
        names = x509.SubjectAlternativeName([x509.DNSName(name), *others])
        builder = builder.add_extension(names, False)
    signing = private if signer is None else signer.private
    certificate = builder.sign(signing, hashes.SHA256())
    return Identity(certificate, private)
