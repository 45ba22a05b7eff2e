"""Messages about a certificate of the other side that this side refuses."""

from __future__ import annotations

import datetime

from cryptography import x509

from kvdb.common.certificates import shown_names
from kvdb.core.tls import reasons


def names_of(certificate: x509.Certificate) -> str:
    """Return the host names and addresses in a certificate, escaped for a message."""
    try:
        names = shown_names(certificate)
    except ValueError:
        names = []
    # The creator of the certificate chose the names freely: escape them for the log.
    return ", ".join(repr(name)[2:-1] for name in names) or "no host"


def of_refused(presented: bytes, number: int) -> str:
    """
    Explain why OpenSSL refused the certificate `presented` (in DER) or its chain, with
    the verification error `number`.
    """
    problem = reasons.of_certificate(number)
    try:
        certificate = x509.load_der_x509_certificate(presented)
        subject = f"the certificate for {names_of(certificate)}"
        if number in reasons.DATE_ERRORS and is_current(certificate):
            subject = f"a CA in the chain of {subject}"
    except Exception:  # the parser has several kinds of errors
        subject = "the other side's certificate"
    return f"TLS: {subject}: {problem}"


def is_current(certificate: x509.Certificate) -> bool:
    """Whether a certificate is valid now, by the system's clock, which OpenSSL uses."""
    now = datetime.datetime.now(datetime.UTC)
    return certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc
