"""
TLS with pyOpenSSL, for the transport over Twisted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import define, frozen
from OpenSSL import SSL, crypto
from twisted.internet.error import VerifyError
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator
from twisted.internet.ssl import (
    Certificate,
    CertificateOptions,
    PrivateCertificate,
    platformTrust,
    trustRootFromCertificates,
)
from twisted.python.failure import Failure
from twisted.web.iweb import IPolicyForHTTPS
from zope.interface import implementer

from kvdb.client.network.trust import (
    CERTIFICATE,
    KEY_WITHOUT_CERT,
    Reloader,
    Untrusted,
    bad_cacert,
    bad_pair,
)
from kvdb.common.certificates import server_name, shown_names, valid_for
from kvdb.common.saved_text import plain_pem


def context_of(
    cacert: bytes | None, cert: bytes | None, key: bytes | None
) -> SSL.Context:
    """
    Create the context for a client's trusted CAs, certificate and key, all in PEM.

    @raise ValueError: a certificate or the key is invalid.
    """
    own: dict[str, Any] = {}
    if (mine := _own(cert, key)) is not None:
        own["certificate"] = mine.original
        own["privateKey"] = mine.privateKey.original
    options = CertificateOptions(trustRoot=_trust(cacert), **own)
    context: SSL.Context = options.getContext()
    if cacert is not None and (store := context.get_cert_store()) is not None:
        # As in curl and Go, every given certificate is trusted, also one that is
        # not self-signed.  An embedded member's client may know only the member's.
        store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
    return context


@implementer(IPolicyForHTTPS)
@define(slots=True, eq=False)
class Policy:
    """The HTTPS policy for Twisted's agent that verifies each member's certificate."""

    _contexts: Reloader[SSL.Context]

    def creatorForNetloc(self, hostname: bytes, port: int) -> Any:
        # The agent calls this for every request, also on a connection that it reuses,
        # so the files are not read before a connection is really opened.
        return _Verifying(self._contexts.current, hostname.decode("ascii"))


@implementer(IOpenSSLClientConnectionCreator)
@frozen(slots=True)
class _Verifying:
    """
    Creates the TLS connections to one host.  No request is sent unless the certificate
    is valid for that host.
    """

    _context: Callable[[], SSL.Context]
    _host: str

    def clientConnectionForTLS(self, protocol: Any) -> SSL.Connection:
        def verify(
            _: SSL.Connection, found: crypto.X509, error: int, depth: int, ok: int
        ) -> bool:
            # OpenSSL would swallow an exception raised here.
            try:
                why = None if ok else Untrusted.by_openssl(error)
                if (
                    why is None
                    and depth == 0
                    and not valid_for(found.to_cryptography(), self._host)
                ):
                    names = shown_names(found.to_cryptography(), b"not a host name")
                    why = Untrusted.for_hosts(names)
            except Exception:
                why = Untrusted("cannot be read")
            if why is not None:
                protocol.failVerification(Failure(why))
            return why is None

        connection = SSL.Connection(self._context(), None)
        if (name := server_name(self._host)) is not None:
            connection.set_tlsext_host_name(name.encode("ascii"))
        connection.set_verify(SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT, verify)
        return connection


def _trust(cacert: bytes | None) -> Any:
    if cacert is None:
        return platformTrust()
    try:
        found = [
            Certificate.loadPEM(pem) for pem in CERTIFICATE.findall(plain_pem(cacert))
        ]
    except (SSL.Error, crypto.Error, ValueError):
        found = []
    if not found:
        raise bad_cacert(cacert)
    return trustRootFromCertificates(found)


def _own(cert: bytes | None, key: bytes | None) -> PrivateCertificate | None:
    if cert is None:
        if key is not None:
            raise ValueError(KEY_WITHOUT_CERT)
        return None
    try:
        made: PrivateCertificate = PrivateCertificate.loadPEM(
            plain_pem(cert) + b"\n" + plain_pem(key or b"")
        )
    except (SSL.Error, crypto.Error, ValueError, VerifyError):
        raise bad_pair(cert, key) from None
    return made
