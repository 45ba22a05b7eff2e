"""
Dialling and accepting TLS connections.

`Server` and `SecuredEndpoint` add TLS to another protocol, with the `Reloadable` files
that are valid when a connection is made.  Their connections are `Secured` ones.

A member signs once for each new connection, in the reactor's thread.  By `openssl
speed` at 2 GHz, that takes 0.04 ms with P-256, 1.3 ms with RSA-2048 and 7 ms with
RSA-4096, which is why the manual recommends P-256.

Rules:

* The time for a handshake is bounded.  The handshakes of one port share a lane
  (`kvdb.common.lanes`), and the time that one waits there does not count.
* No handshake is computed for a client that has left.  After a pause, most of the
  waiting connections are such.
* A client that sends plain text to a TLS port gets a response in plain text, and is
  disconnected.
* A requested certificate must be signed by the trusted CA; that of a server must also
  be valid for the host in its URL.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IDelayedCall,
    IProtocol,
    IProtocolFactory,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.protocols.policies import WrappingFactory
from twisted.python.failure import Failure
from zope.interface import implementer

from kvdb.common.certificates import server_name, valid_for
from kvdb.common.lanes import Lane
from kvdb.common.unread_input import has_hung_up
from kvdb.core.telemetry.limits import Limit, LimitHits
from kvdb.core.telemetry.rate_limited_log import RateLimitedLog
from kvdb.core.tls import reasons
from kvdb.core.tls.contexts import new_context
from kvdb.core.tls.files import Material
from kvdb.core.tls.presented import observe
from kvdb.core.tls.refusals import names_of
from kvdb.core.tls.reload import Reloadable
from kvdb.core.tls.secured import Secured

log = Logger(namespace="kvdb.tls")

HANDSHAKE_SECONDS: Final = 10.0
"""How long a client may take to complete the TLS handshake."""

MAX_WAITING_HANDSHAKES: Final = 32
"""From this number of waiting handshakes on, the port for clients accepts few
connections.  One that waits in the kernel has no buffers of OpenSSL yet."""

_TLS_RECORD: Final = b"\x16"
"""The first byte of a TLS connection: that of a handshake record (RFC 8446, 5.1)."""


# The side that connects.


class DialledTLS(Secured):
    """The client's side of a TLS connection to `host`."""

    def __init__(
        self, wrapped: Any, context: ssl.SSLContext, clock: IReactorTime, host: str
    ) -> None:
        super().__init__(wrapped, context, clock, server_name(host))
        self._host = host

    def objection(self) -> str:
        """Refuse a server whose certificate is not valid for the dialled host."""
        certificate = self.peer_certificate()
        if certificate is None:
            return "TLS: the other side sent no certificate"
        if not valid_for(certificate, self._host):
            return (
                f"TLS: the certificate is valid for {names_of(certificate)}, and"
                f" not for {self._host}, the host in the URL"
            )
        return ""


class Dialler(WrappingFactory[Any]):
    """
    Adds TLS to another factory's outgoing connections to `host`, with the currently
    loaded certificates.
    """

    noisy = False

    def __init__(
        self,
        material: Reloadable[Material],
        host: str,
        wrapped: IProtocolFactory,
        clock: IReactorTime,
    ) -> None:
        super().__init__(wrapped)
        self._material = material
        self._host = host
        self._clock = clock

    def buildProtocol(self, addr: Any) -> Any:
        wrapped = self.wrappedFactory.buildProtocol(addr)
        if wrapped is None:
            return None
        return DialledTLS(wrapped, self._material.value.client, self._clock, self._host)


@implementer(IStreamClientEndpoint)
class SecuredEndpoint:
    """A client endpoint that adds TLS to another endpoint's connections to `host`."""

    def __init__(
        self,
        inner: IStreamClientEndpoint,
        material: Reloadable[Material],
        host: str,
        clock: IReactorTime,
    ) -> None:
        self._inner = inner
        self._material = material
        self._host = host
        self._clock = clock

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        """
        Connect with TLS; the Deferred fires with the protocol of `protocolFactory`.
        """
        factory = Dialler(self._material, self._host, protocolFactory, self._clock)
        connecting: Deferred[Any] = self._inner.connect(factory)
        return connecting.addCallback(lambda secured: secured.wrappedProtocol)


# The side that listens.


class AcceptedTLS(Secured):
    """
    The server's side of a TLS connection.  It limits the time of the handshake, and
    responds in plain text to a client that does not use TLS.

    @param initial: the context that decides whether a certificate is required, and in
        which OpenSSL caches the session.
    @param context: the context with the certificates, the CAs and the ALPN protocols.
    """

    def __init__(
        self,
        wrapped: Any,
        initial: ssl.SSLContext,
        context: ssl.SSLContext,
        server: Server,
    ) -> None:
        super().__init__(wrapped, initial, server.clock)
        self._tls.context = context
        self._server = server
        self._handshake: IDelayedCall | None = None
        self._has_received_data = False
        self._has_begun = False
        self._is_plain = False
        self._postponed: list[bytes] = []
        self._seconds_left = HANDSHAKE_SECONDS
        if not server.certificate_is_login:
            self.certificate_name = None

    def makeConnection(self, transport: Any) -> None:
        """Attach to `transport`, and start the time limit for the TLS handshake."""
        self._handshake = self._clock.callLater(
            HANDSHAKE_SECONDS, self._handshake_timed_out
        )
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
        if self._is_plain:
            return
        if self.established or not data:
            super().dataReceived(data)
        elif self._postponed or self._server.handshakes.is_over():
            self._postpone(data)
        else:
            self._continue_handshake(data)

    def _continue_handshake(self, data: bytes) -> None:
        # Only the first message is dear.  A request may come along with a later one.
        is_first, self._has_begun = not self._has_begun, True
        handle = getattr(self.transport, "getHandle", lambda: None)()
        if is_first and isinstance(handle, socket.socket) and has_hung_up(handle):
            self.fault = "the client has closed the connection"
            self.abortConnection()
        else:
            super().dataReceived(data)

    def _postpone(self, data: bytes) -> None:
        """Keep a message of the handshake for a later turn, and stop its time limit."""
        self._postponed.append(data)
        self.transport.pauseProducing()
        self._server.handshakes.wait(self)
        if self._handshake is not None and self._handshake.active():
            self._seconds_left = self._handshake.getTime() - self._clock.seconds()
            self._handshake.cancel()

    def next_turn(self) -> None:
        """Continue the handshake with the data that had to wait for a turn."""
        data, self._postponed = b"".join(self._postponed), []
        self._handshake = self._clock.callLater(
            max(0.0, self._seconds_left), self._handshake_timed_out
        )
        try:
            self.transport.resumeProducing()
            self._continue_handshake(data)
        except Exception:
            # As Twisted does if a protocol raises an exception.
            log.failure("a connection failed unexpectedly")
            self.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Clean up after the connection, and log the reason if its handshake failed."""
        if self._handshake is not None and self._handshake.active():
            self._handshake.cancel()
        self._handshake = None
        self._server.handshakes.forget(self)
        if self._has_received_data and not self.established:
            why = self.fault or reasons.of_failure(self.why_lost(reason))
            kind = "plain text" if self._is_plain else "handshake"
            self._server.warn(kind, f"handshake with {self.who} failed: {why}")
        super().connectionLost(reason)

    @property
    def who(self) -> str:
        """The client's address, for messages."""
        peer: Any = self.transport.getPeer() if self.transport is not None else None
        return str(getattr(peer, "host", peer))

    def _handshake_timed_out(self) -> None:
        if not self.established:
            self.fault = self.fault or f"not complete after {HANDSHAKE_SECONDS:g} s"
            if self._server.limit_hits is not None:
                self._server.limit_hits.hit(Limit.TLS_HANDSHAKE_TIME)
            self.abortConnection()

    def _refuse_plain_text(self, data: bytes) -> None:
        self.fault = f"it sent plain text to {self._server.what}, which requires TLS"
        self.transport.write(self._server.plain_response(data))
        self.transport.loseConnection()


class Server(WrappingFactory[Any]):
    """
    Accepts TLS connections for another factory.

    @ivar handshakes: the lane in which the port's handshakes are computed.
    @ivar what: the name of the listening port, for the log.
    @ivar plain_response: makes the response to a client that begins with these bytes,
        which are not TLS.
    @ivar limit_hits: counts handshakes that take too long; None on the peer port.
    @ivar certificate_is_login: whether connections report a client's common name.
    @param protocols: what is spoken over TLS, the preferred one first (ALPN, RFC 7301);
        clients that offer none of them are accepted.
    @param requests_certificate: whether clients may present a certificate although
        `client_cert_auth` does not require one.  One that is presented must be valid.
    """

    noisy = False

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
        *,
        requests_certificate: bool = False,
        certificate_is_login: bool = True,
    ) -> None:
        super().__init__(wrapped)
        self.clock = clock
        self.handshakes = Lane(clock)
        self.what = what
        self.limit_hits = limit_hits
        self.plain_response = plain_response
        self.certificate_is_login = certificate_is_login
        self._material = material
        self._client_cert_auth = client_cert_auth
        self._requests_certificate = requests_certificate
        self._warnings = warnings
        self._protocols = protocols
        self._configured: ssl.SSLContext | None = None
        self._initial: ssl.SSLContext | None = None

    def buildProtocol(self, addr: Any) -> Any:
        """
        Create the TLS protocol for a new connection.  Return None, so that no handshake
        takes place, if the wrapped factory refuses the connection.
        """
        wrapped = self.wrappedFactory.buildProtocol(addr)
        if wrapped is None:
            return None
        context = self._context()
        return AcceptedTLS(wrapped, self._initial_context(), context, self)

    @property
    def is_behind(self) -> bool:
        """Whether so many handshakes wait that further connections should wait too."""
        return self.handshakes.count_waiting() >= MAX_WAITING_HANDSHAKES

    def _context(self) -> ssl.SSLContext:
        """Return the currently loaded context, with the settings of this port."""
        context = self._material.value.server
        if context is not self._configured:
            self._initial = None  # handshakes with the former CAs may still fill it
            if self._protocols:
                context.set_alpn_protocols([one.decode() for one in self._protocols])
            self._configured = context
        return context

    def _initial_context(self) -> ssl.SSLContext:
        """
        Return a context without cached sessions, from which to create a connection.

        OpenSSL verifies no certificate when it resumes a session of TLS 1.2, and `ssl`
        cannot turn the cache off.  But a connection uses the cache of the context that
        created it, so that context is replaced once it contains a session.
        """
        if self._initial is None or self._initial.session_stats()["number"]:
            # A connection keeps the range of versions of the context that created it.
            self._initial = new_context(True, (), self._material.value.policy)
            observe(self._initial)
            if self._client_cert_auth:
                self._initial.verify_mode = ssl.CERT_REQUIRED
            elif self._requests_certificate:
                self._initial.verify_mode = ssl.CERT_OPTIONAL
        return self._initial

    def warn(self, kind: str, text: str) -> None:
        """Log a client's TLS error.  Warnings of the same `kind` share a rate limit."""
        self._warnings.warn(f"{self.what}: {kind}", f"{self.what}: {text}")
