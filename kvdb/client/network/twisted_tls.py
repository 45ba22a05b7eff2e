"""
TLS with pyOpenSSL, for the transport over Twisted.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from attrs import define
from OpenSSL import SSL, crypto
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator
from twisted.internet.ssl import (
    Certificate,
    CertificateOptions,
    trustRootFromCertificates,
)
from twisted.python.failure import Failure
from twisted.web.iweb import IPolicyForHTTPS
from zope.interface import implementer

from kvdb.client.network.exchange import never
from kvdb.client.network.trust import (
    Material,
    Reloader,
    Untrusted,
    bad_cacert,
    bad_pair,
)
from kvdb.common.certificates import server_name, shown_names, valid_for


def context_of(
    cacert: bytes | None, cert: bytes | None, key: bytes | None
) -> SSL.Context:
    """
    Create the context for a client's trusted CAs, certificate and key, all in PEM.

    @raise ValueError: a certificate or the key is invalid.
    """
    material = Material.read(cacert, cert, key)
    try:
        trusted = trustRootFromCertificates(map(Certificate.loadPEM, material.cas))
    except (SSL.Error, crypto.Error, ValueError):
        raise bad_cacert(cacert or b"") from None
    try:
        options = CertificateOptions(trustRoot=trusted, **_own(material))
        context: SSL.Context = options.getContext()
    except (SSL.Error, crypto.Error, ValueError):
        raise bad_pair(cert or b"", key) from None
    if material.cas and (store := context.get_cert_store()) is not None:
        store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
    for file in material.ca_files:
        with suppress(SSL.Error):  # OpenSSL too ignores a default that it cannot load
            context.load_verify_locations(file)
    for directory in material.ca_directories:
        context.load_verify_locations(None, directory)
    return context


def _own(material: Material) -> dict[str, Any]:
    """Return the arguments of `CertificateOptions` for the client's certificate."""
    if not material.chain:
        return {}
    first, *others = (Certificate.loadPEM(pem).original for pem in material.chain)
    # Without a password, OpenSSL would ask for one on the terminal.
    key = crypto.load_privatekey(crypto.FILETYPE_PEM, material.key, b"")
    return {"certificate": first, "extraCertChain": others, "privateKey": key}


@implementer(IPolicyForHTTPS)
@define(slots=True, eq=False)
class Policy:
    """The HTTPS policy for Twisted's agent that verifies each member's certificate."""

    _contexts: Reloader[SSL.Context]

    def creatorForNetloc(self, hostname: bytes, port: int) -> Any:
        # The agent calls this for every request, also on a connection that it reuses,
        # so the files are not read before a connection is really opened.
        return _Verifying(self._contexts, hostname.decode("ascii"))


@implementer(IOpenSSLClientConnectionCreator)
@define(slots=True, eq=False)
class _Verifying:
    """
    Creates the TLS connections to one host.  No request is sent unless the certificate
    is valid for that host.

    @ivar is_outdated: whether the certificate of its latest connection was replaced.
    """

    _contexts: Reloader[SSL.Context]
    _host: str
    is_outdated: Callable[[], bool] = never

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

        context, self.is_outdated = self._contexts.for_connection()
        connection = SSL.Connection(context, None)
        if (name := server_name(self._host)) is not None:
            connection.set_tlsext_host_name(name.encode("ascii"))
        connection.set_verify(SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT, verify)
        return connection
