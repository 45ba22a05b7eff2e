"""
Loading of certificates, keys and CAs for OpenSSL.

Rules: errors in a file are detected when it is read, and reported in one line that
names the option.
"""

from __future__ import annotations

import datetime
import ssl
from collections.abc import Sequence
from typing import Any

from attrs import frozen
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from kvdb.common.saved_text import pem_hint, plain_pem
from kvdb.core.tls.contexts import new_context, present
from kvdb.core.tls.fitness import objections
from kvdb.core.tls.policy import DEFAULT_POLICY, TLSPolicy
from kvdb.core.tls.presented import observe
from kvdb.core.tls.reasons import text_of
from kvdb.core.tls.reload import Files, InvalidFile, read_file
from kvdb.core.tls.settings import TLSFiles


@frozen(slots=True, eq=False)
class Material:
    """
    The certificates and key of one port, loaded into OpenSSL contexts.

    @ivar server: the context for accepted connections.
    @ivar client: the context for outgoing connections.
    @ivar expires: when the first certificate expires that the port is known to need, in
        seconds since 1970: its own, a CA above that, or the last of the trusted CAs.
    @ivar certificate: the certificate that is presented to the other side.
    @ivar begins: when the last of the presented certificates becomes valid.
    @ivar objections: why the other side will refuse the certificate, apart from its
        names and dates.
    @ivar all_expiries: when each of the presented and trusted certificates expires.
    @ivar policy: the versions and cipher suites that both contexts allow.
    @ivar lifetimes: for each of `all_expiries`, the seconds for which that certificate
        was issued.
    """

    server: ssl.SSLContext
    client: ssl.SSLContext
    expires: float
    certificate: x509.Certificate
    begins: float
    objections: Sequence[str]
    all_expiries: Sequence[float] = ()
    policy: TLSPolicy = DEFAULT_POLICY
    lifetimes: Sequence[float] = ()

    def next_expiry(self, now: float) -> float:
        """
        Return the expiry that the operator must attend to at the time `now`.  Any CA
        may have signed a certificate of the other side, so each counts until it has
        expired.  After that it would only hide the next expiry, unless it is needed.
        """
        return min([self.expires, *(one for one in self.all_expiries if one > now)])

    def imminent_expiry(self, now: float, notice: float) -> float | None:
        """
        Return the first expiry that deserves a warning at the time `now`, if any.

        @param notice: how many seconds ahead to warn.  A short-lived certificate gets
            only the last quarter of its life: programs that renew such certificates
            usually do so in the last third, and should cause no warning.
        """
        imminent = (
            expiry
            for expiry, life in zip(self.all_expiries, self.lifetimes, strict=True)
            if now < expiry < now + min(notice, life / 4)
        )
        return self.expires if self.expires <= now else min(imminent, default=None)


def load(files: Files, named: TLSFiles) -> Material:
    """
    Read the certificate, key and CA files in `named`, and create the OpenSSL contexts.

    @raise InvalidFile: a file is unusable; the message names its option.
    """
    option = f"--{named.prefix}cert-file"
    chain = _certificates(files, named.cert, option)
    key = _key(files, named.key, f"--{named.prefix}key-file")
    trusted = []
    if named.ca is not None:
        trusted = _certificates(files, named.ca, f"--{named.prefix}trusted-ca-file")
    server = new_context(True, trusted, named.policy)
    client = new_context(False, trusted, named.policy)
    try:
        for context in (server, client):
            present(context, chain, key)
            observe(context)
        found = objections(chain, key, trusted, named)
    except ssl.SSLError as error:
        raise _refused(named, text_of(error)) from None
    except OSError as error:
        raise InvalidFile(
            f"{option}: {named.cert} cannot be passed to OpenSSL in a temporary file"
            f" ({error.strerror or error})"
        ) from None
    return Material(
        server,
        client,
        _needed_until(chain, trusted),
        chain[0],
        max(one.not_valid_before_utc.timestamp() for one in chain),
        found,
        [_expiry(one) for one in (*chain, *trusted)],
        named.policy,
        [
            _expiry(one) - one.not_valid_before_utc.timestamp()
            for one in (*chain, *trusted)
        ],
    )


def _expiry(certificate: x509.Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


def _needed_until(
    chain: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]
) -> float:
    """
    Return the first expiry on the path from a port's certificate to its root CA, or the
    time from which the port trusts no valid CA, if that is earlier.
    """
    path = [chain[0]]
    while issuers := [one for one in (*chain, *trusted) if _signed(one, path[-1])]:
        # A CA that was renewed with the same key may be there twice.
        issuer = max(issuers, key=_expiry)
        if issuer in path:
            break
        path.append(issuer)
    if trusted:
        path.append(max(trusted, key=_expiry))
    return min(map(_expiry, path))


def _signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    if certificate.issuer != issuer.subject:
        return False
    try:
        certificate.verify_directly_issued_by(issuer)
    except InvalidSignature:
        return False
    except (TypeError, ValueError, UnsupportedAlgorithm):
        pass  # OpenSSL knows more algorithms, so the names must decide
    return True


def _refused(named: TLSFiles, why: str) -> InvalidFile:
    """Return the error for a certificate and key that OpenSSL refuses to load."""
    if "too small" in why or "too weak" in why:
        return InvalidFile(
            f"--{named.prefix}cert-file: {named.cert} has a certificate whose key or"
            f" signature is too weak ({why})"
        )
    return InvalidFile(
        f"--{named.prefix}key-file: {named.key} is not the key of the"
        f" certificate in {named.cert}"
    )


def _certificates(files: Files, path: str, option: str) -> list[x509.Certificate]:
    data = read_file(files, path, option)
    try:
        return x509.load_pem_x509_certificates(plain_pem(data))
    except ValueError:
        raise InvalidFile(
            f"{option}: {path} has no certificate in PEM format (-----BEGIN"
            f" CERTIFICATE-----){pem_hint(data)}"
        ) from None


def _key(files: Files, path: str, option: str) -> Any:
    data = read_file(files, path, option)
    try:
        return load_pem_private_key(plain_pem(data), None)
    except (TypeError, ValueError, UnsupportedAlgorithm):
        raise InvalidFile(
            f"{option}: {path} has no private key in PEM format without a passphrase"
            + pem_hint(data)
        ) from None


def day(seconds: float) -> str:
    """Format `seconds` since 1970 as a date and time in UTC, for messages."""
    moment = datetime.datetime.fromtimestamp(seconds, datetime.UTC)
    return moment.strftime("%Y-%m-%d %H:%M UTC")
