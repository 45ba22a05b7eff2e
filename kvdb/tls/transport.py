"""
TLS connections, for both sides.

`Server` and `Dialler` add TLS to another protocol, with the `Reloadable` files that are
valid when a connection is made.  A `Secured` connection knows why it failed (`fault`),
as a message for users.

Rules:

* The time for a handshake is bounded.
* A client that sends plain text to a TLS port gets a response in plain text, and is
  disconnected.
* A requested certificate must be signed by the trusted CA; that of a server must also
  be valid for the host in its URL.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Final

from cryptography.x509.oid import NameOID
from OpenSSL import SSL, crypto
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IDelayedCall,
    IOpenSSLClientConnectionCreator,
    IOpenSSLServerConnectionCreator,
    IProtocol,
    IProtocolFactory,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import connectionDone
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from zope.interface import implementer

from kvdb.certificates import connection_to, shown_names, valid_for
from kvdb.telemetry.limits import Limit, LimitHits
from kvdb.telemetry.rate_limited_log import RateLimitedLog
from kvdb.tls import reasons
from kvdb.tls.files import Material
from kvdb.tls.reload import Reloadable

HANDSHAKE_SECONDS: Final = 10.0
"""How long a client may take to complete the TLS handshake."""

TLS_CLOSE_SECONDS: Final = 15.0
"""How long the other side may take to confirm the close of a TLS connection."""

_TLS_RECORD: Final = b"\x16"
"""The first byte of a TLS connection: that of a handshake record (RFC 8446, 5.1)."""


def names_of(certificate: crypto.X509) -> str:
    """Return the host names and addresses in a certificate, escaped for a message."""
    try:
        names = shown_names(certificate)
    except ValueError:
        names = []
    # The creator of the certificate chose the names freely: escape them for the log.
    return ", ".join(repr(name)[2:-1] for name in names) or "no host"


class Secured(TLSMemoryBIOProtocol):
    """
    One TLS connection, on either side, which can explain why it failed.

    Unlike in Twisted's own wrapper, writes are not collected until the next turn: whole
    responses and frames are written here.

    @ivar fault: why the connection failed, if that is known better than from OpenSSL's
        error.
    """

    factory: SecuredFactory
    fault = ""
    _closing: IDelayedCall | None = None

    @property
    def established(self) -> bool:
        """Whether the TLS handshake is complete."""
        connection = self.getHandle()
        return connection is not None and connection.get_peer_finished() is not None

    def peer_certificate(self) -> crypto.X509 | None:
        """The certificate of the other side, if it sent one."""
        found = self.getHandle().get_peer_certificate()
        return found if isinstance(found, crypto.X509) else None

    @cached_property
    def certificate_name(self) -> str | None:
        """The common name in the other side's certificate, if it sent one."""
        found = self.peer_certificate()
        if found is None:
            return None
        subject = found.to_cryptography().subject
        names = subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        return str(names[0].value) if names else None

    def loseConnection(self) -> None:
        """Close the connection; the other side has a limited time to confirm."""
        super().loseConnection()
        if self._closing is None and self.connected:
            clock = self.factory.clock
            self._closing = clock.callLater(
                TLS_CLOSE_SECONDS, self._abort_unconfirmed_close
            )

    def loseWriteConnection(self) -> None:
        """
        Close the connection.  Data that arrives until the other side confirms the close
        is still delivered to the wrapped protocol.
        """
        self.loseConnection()

    def _abort_unconfirmed_close(self) -> None:
        self._closing = None
        self.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._closing is not None:
            self._closing.cancel()
            self._closing = None
        super().connectionLost(reason)


class SecuredFactory(TLSMemoryBIOFactory):
    """A factory that wraps another factory's connections in TLS, as `Secured` ones."""

    protocol: Any = Secured

    def __init__(
        self,
        creator: Any,
        is_client: bool,
        wrapped: IProtocolFactory,
        clock: IReactorTime,
    ) -> None:
        super().__init__(creator, is_client, wrapped, clock)
        self.clock = clock


def _verify(protocol: Secured, host: str | None) -> Callable[..., bool]:
    """
    Return the callback with which OpenSSL verifies each certificate of the other side.
    The callback records the reason for a refusal in `protocol.fault`.

    @param host: the host for which the other side's own certificate must be valid; None
        to check no name.
    """

    def verify(_: Any, certificate: Any, number: int, depth: int, ok: int) -> bool:
        try:
            if not ok:
                who = names_of(certificate)
                problem = reasons.of_certificate(number)
                protocol.fault = f"TLS: the certificate for {who}: {problem}"
                return False
            if depth == 0 and host is not None and not valid_for(certificate, host):
                protocol.fault = (
                    f"TLS: the certificate is valid for {names_of(certificate)}, and"
                    f" not for {host}, the host in the URL"
                )
                return False
        except Exception as error:
            # OpenSSL would treat the exception as success, or lose it.
            protocol.fault = f"TLS: the certificate could not be read ({error})"
            return False
        return True

    return verify


# The side that connects.


@implementer(IOpenSSLClientConnectionCreator)
class Dialler:
    """
    Creates the OpenSSL connection for each outgoing TLS connection to `host`, with the
    currently loaded certificates.
    """

    def __init__(self, material: Reloadable[Material], host: str) -> None:
        self._material = material
        self._host = host

    def clientConnectionForTLS(self, protocol: Any) -> SSL.Connection:
        context = self._material.value.client
        return connection_to(self._host, context, _verify(protocol, self._host))


@implementer(IStreamClientEndpoint)
class SecuredEndpoint:
    """A client endpoint that adds TLS to the connections of another endpoint."""

    def __init__(
        self,
        inner: IStreamClientEndpoint,
        creator: Dialler,
        clock: IReactorTime,
    ) -> None:
        self._inner = inner
        self._creator = creator
        self._clock = clock

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        """
        Connect with TLS; the Deferred fires with the protocol of `protocolFactory`.
        """
        factory = SecuredFactory(self._creator, True, protocolFactory, self._clock)
        connecting: Deferred[Any] = self._inner.connect(factory)
        return connecting.addCallback(lambda secured: secured.wrappedProtocol)


# The side that listens.


class AcceptedTLS(Secured):
    """
    The server's side of a TLS connection.  It limits the time of the handshake, and
    responds in plain text to a client that does not use TLS.
    """

    factory: Server
    _handshake: IDelayedCall | None = None
    _has_received_data = False
    _is_plain = False

    def makeConnection(self, transport: Any) -> None:
        """Attach to `transport`, and start the time limit for the TLS handshake."""
        clock = self.factory.clock
        self._handshake = clock.callLater(HANDSHAKE_SECONDS, self._handshake_timed_out)
        super().makeConnection(transport)

    def dataReceived(self, data: bytes) -> None:
        """
        Pass `data` to TLS.  If the connection's first byte is not TLS, respond in plain
        text and close the connection.
        """
        if not self._has_received_data and data:
            self._has_received_data = True
            if not data.startswith(_TLS_RECORD):
                self._is_plain = True
                self._refuse_plain_text(data)
        if not self._is_plain:
            super().dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Clean up after the connection, and log the reason if its handshake failed."""
        if self._handshake is not None and self._handshake.active():
            self._handshake.cancel()
        self._handshake = None
        if self._has_received_data and not self.established:
            # Twisted keeps OpenSSL's error, and reports it to the wrapped protocol
            # only.
            why = self.fault or reasons.of_failure(self._reason or reason)
            kind = "plain text" if self._is_plain else "handshake"
            self.factory.warn(kind, f"handshake with {self.who} failed: {why}")
        super().connectionLost(reason)

    @property
    def who(self) -> str:
        """The client's address, for messages."""
        peer: Any = self.transport.getPeer() if self.transport is not None else None
        return str(getattr(peer, "host", peer))

    def _handshake_timed_out(self) -> None:
        if not self.established:
            self.fault = self.fault or f"not complete after {HANDSHAKE_SECONDS:g} s"
            if self.factory.limit_hits is not None:
                self.factory.limit_hits.hit(Limit.TLS_HANDSHAKE_TIME)
            self.abortConnection()

    def _refuse_plain_text(self, data: bytes) -> None:
        self.fault = f"it sent plain text to {self.factory.what}, which requires TLS"
        assert self.transport is not None, "bytes without a connection"
        self.transport.write(self.factory.plain_response(data))
        self.transport.loseConnection()


@implementer(IOpenSSLServerConnectionCreator)
class Server(SecuredFactory):
    """
    Accepts TLS connections for another factory.

    @ivar what: the name of the listening port, for the log.
    @ivar plain_response: makes the response to a client that begins with these bytes,
        which are not TLS.
    @ivar limit_hits: counts handshakes that take too long; None on the peer port.
    @param protocols: what is spoken over TLS, the preferred one first (ALPN, RFC 7301);
        clients that offer none of them are accepted.
    """

    protocol: Any = AcceptedTLS

    def __init__(
        self,
        material: Reloadable[Material],
        client_cert_auth: bool,
        wrapped: IProtocolFactory,
        clock: IReactorTime,
        warnings: RateLimitedLog,
        what: str,
        plain_response: Callable[[bytes], bytes],
        protocols: Sequence[bytes] = (),
        limit_hits: LimitHits | None = None,
    ) -> None:
        super().__init__(self, False, wrapped, clock)
        self.what = what
        self.limit_hits = limit_hits
        self.plain_response = plain_response
        self._material = material
        self._client_cert_auth = client_cert_auth
        self._warnings = warnings
        self._protocols = protocols
        self._context_with_alpn: SSL.Context | None = None

    def buildProtocol(self, addr: Any) -> Any:
        """
        Create the TLS protocol for a new connection.  Return None, so that no handshake
        takes place, if the wrapped factory refuses the connection.
        """
        wrapped = self.wrappedFactory.buildProtocol(addr)
        return None if wrapped is None else self.protocol(self, wrapped)

    def serverConnectionForTLS(self, protocol: Any) -> SSL.Connection:
        context = self._material.value.server
        if self._protocols and context is not self._context_with_alpn:
            context.set_alpn_select_callback(self._select_protocol)
            self._context_with_alpn = context
        connection = SSL.Connection(context, None)
        if self._client_cert_auth:
            connection.set_verify(
                SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT,
                _verify(protocol, None),
            )
        return connection

    def _select_protocol(self, _: SSL.Connection, offered: Sequence[bytes]) -> Any:
        """
        Select the most preferred application protocol that the client offers (ALPN).
        """
        for protocol in self._protocols:
            if protocol in offered:
                return protocol
        return SSL.NO_OVERLAPPING_PROTOCOLS

    def warn(self, kind: str, text: str) -> None:
        """Log a client's TLS error.  Warnings of the same `kind` share a rate limit."""
        self._warnings.warn(f"{self.what}: {kind}", f"{self.what}: {text}")
