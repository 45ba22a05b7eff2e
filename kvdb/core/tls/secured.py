"""
One TLS connection: the protocol of a TCP transport, and the transport of another
protocol.

OpenSSL works on buffers in memory, and Twisted's transport keeps the socket, the unsent
bytes and the producer.  So flow control is the same as without TLS, and one system call
moves several records.

Rules:

* What is written is encrypted and sent at once.  Only what is written during the
  handshake waits, until the other side is verified.
* The complete records of one read are delivered in one call.  No decrypted data stays
  behind, so none is stranded while reading is paused.
* Closing discards no unsent data before the wrapped protocol's own time limits have
  passed, but its time is bounded.  An aborted connection sends no `close_notify`, which
  would make a truncated response look whole.
* OpenSSL's buffers never shrink, so they get one record at a time.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from functools import cached_property
from typing import Any, Final, cast

from cryptography import x509
from twisted.internet.interfaces import (
    IConsumer,
    IDelayedCall,
    IPushProducer,
    IReactorTime,
    ITCPTransport,
    ITransport,
)
from twisted.internet.main import CONNECTION_LOST
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import alsoProvides, implementer

from kvdb.common import immediate_write
from kvdb.common.certificates import common_name
from kvdb.core.tls import reasons
from kvdb.core.tls.presented import Observed
from kvdb.core.tls.refusals import of_refused

TLS_CLOSE_SECONDS: Final = 15.0
"""
How long a closing TLS connection waits for the other side to confirm.  It then closes
like a connection without TLS: as soon as the written data has been sent.
"""

TLS_ABORT_SECONDS: Final = 150.0
"""
How long after its close a TLS connection is aborted with data still unsent.  This is a
last resort, and exceeds every limit that a protocol over TLS sets for slow readers.
"""

RECORD_BYTES: Final = 1 << 14
"""The most plain text in one TLS record (RFC 8446, 5.1)."""

PIECE_BYTES: Final = 4 * RECORD_BYTES
"""
The most plain text that is encrypted before it is sent, which lets the other side
decrypt in parallel.
"""

_BAD_CERTIFICATE_ALERT: Final = bytes.fromhex("15 0303 0002 02 2a")
"""An unencrypted record with the fatal alert `bad_certificate` (RFC 8446, 6)."""


@implementer(ITransport, IConsumer, IPushProducer)
class Secured(Protocol):
    """
    One TLS connection, on either side, which can explain why it failed.

    @ivar wrappedProtocol: the protocol that is spoken over TLS; None after the end.
    @ivar established: whether the TLS handshake is complete.
    @ivar disconnecting: whether the wrapped protocol has closed the connection.
    @ivar fault: why the connection failed, if that is known better than from OpenSSL's
        error.
    @param context: an observed context (`kvdb.core.tls.presented`), which decides
        whether this is the server's side.
    @param server_name: the name that a client asks for (SNI).
    """

    transport: Any

    def __init__(
        self,
        wrapped: Any,
        context: ssl.SSLContext,
        clock: IReactorTime,
        server_name: str | None = None,
    ) -> None:
        self.wrappedProtocol = wrapped
        self.established = False
        self.disconnecting = False
        self.fault = ""
        self._clock = clock
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self._tls = cast(
            Observed,
            context.wrap_bio(self._incoming, self._outgoing, is_server, server_name),
        )
        self._peer_certificate: bytes | None = None
        self._early_writes: list[bytes] = []
        self._has_producer = False
        self._can_read = True
        self._can_write = True
        self._reason: Failure | None = None
        self._close_timeout: IDelayedCall | None = None

    # The other side's identity.

    def peer_certificate(self) -> x509.Certificate | None:
        """
        Return the verified certificate of the other side, if it sent one.

        @raise ValueError: the certificate cannot be read.
        """
        found = self._peer_certificate
        return None if found is None else x509.load_der_x509_certificate(found)

    @property
    def has_certificate(self) -> bool:
        """Whether the other side has sent a certificate, which is then verified."""
        return self._peer_certificate is not None

    @cached_property
    def certificate_name(self) -> str | None:
        """The common name in the other side's certificate, if it sent one."""
        found = self.peer_certificate()
        return None if found is None else common_name(found)

    def objection(self) -> str:
        """
        Return why the other side is refused although OpenSSL has accepted it, or an
        empty string.  Subclasses add their checks here.
        """
        return ""

    # Receiving.

    def makeConnection(self, transport: Any) -> None:
        """Attach to `transport`, connect the wrapped protocol, and start TLS."""
        if ITCPTransport.providedBy(transport):
            alsoProvides(self, ITCPTransport)
        super().makeConnection(transport)
        self.wrappedProtocol.makeConnection(self)
        self.dataReceived(b"")  # a client speaks first

    def dataReceived(self, data: bytes) -> None:
        """Continue the handshake with `data`, or decrypt and deliver it."""
        if not self._can_read:
            return
        if not self.established:
            self._incoming.write(data)
            if not self._shake_hands():
                return
            data = b""
        records: list[bytes] = []
        ending = None
        try:
            if len(data) <= RECORD_BYTES:
                self._decrypt(data, records)
            else:
                whole = memoryview(data)
                for start in range(0, len(whole), RECORD_BYTES):
                    self._decrypt(whole[start : start + RECORD_BYTES], records)
        except ssl.SSLError as error:
            ending = error.with_traceback(None)
        if ending is None and (self._early_writes or self._outgoing.pending):
            self._send_backlog()
        if records:
            self.wrappedProtocol.dataReceived(b"".join(records))
        if ending is not None:
            self._end(ending)

    def _decrypt(self, data: bytes | memoryview, records: list[bytes]) -> None:
        """
        Append to `records` the plain text of the records that `data` completes.

        @raise ssl.SSLError: the other side has closed TLS, or TLS has failed.
        """
        incoming = self._incoming
        incoming.write(data)
        try:
            # OpenSSL takes one record at a time from the buffer.  Testing the buffer
            # saves the exception that a read without data would raise.
            while incoming.pending:
                record = self._tls.read(RECORD_BYTES)
                if not record:
                    raise ssl.SSLZeroReturnError
                records.append(record)
        except ssl.SSLWantReadError:
            pass  # the rest of a record is still to come

    def _shake_hands(self) -> bool:
        """Continue the handshake, and return whether it has succeeded."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
            return False
        except ssl.SSLError as error:
            if isinstance(error, ssl.SSLCertVerificationError):
                self.fault = of_refused(self._tls.presented, error.verify_code)
            self._end(error.with_traceback(None))
            return False
        self._peer_certificate = self._tls.getpeercert(binary_form=True)
        try:
            self.fault = self.objection()
        except Exception as error:
            self.fault = f"TLS: the certificate could not be read ({error})"
        if self.fault:
            # The alert replaces this side's last messages, so that the handshake fails
            # on the other side too.
            self._outgoing.read()
            self._outgoing.write(_BAD_CERTIFICATE_ALERT)
            self._end(ssl.SSLError(ssl.SSL_ERROR_SSL, "certificate verify failed"))
            return False
        self._tls.stop_observing()
        self.established = True
        return True

    # Sending.

    def write(self, data: bytes) -> None:
        """Encrypt `data` and send it, or keep it until the handshake is complete."""
        if not self._can_write:
            return
        if not self.established:
            self._early_writes.append(data)
            return
        try:
            if len(data) <= RECORD_BYTES:
                self._tls.write(data)
                immediate_write.write(self.transport, self._outgoing.read())
                return
            rest = memoryview(data)
            while rest:
                piece, rest = rest[:PIECE_BYTES], rest[PIECE_BYTES:]
                records = []
                while piece:
                    piece = piece[self._tls.write(piece[:RECORD_BYTES]) :]
                    records.append(self._outgoing.read())
                immediate_write.write(self.transport, b"".join(records))
        except ssl.SSLError as error:
            self._end(error.with_traceback(None))

    def writeSequence(self, data: Any) -> None:
        self.write(b"".join(data))

    def _send_backlog(self) -> None:
        """Send OpenSSL's own messages, and what was written during the handshake."""
        early, self._early_writes = self._early_writes, []
        if early:
            self.write(b"".join(early))
            self._notify_close_if_due()
        self._flush()

    def _flush(self) -> None:
        if self._outgoing.pending:
            immediate_write.write(self.transport, self._outgoing.read())

    # Closing.

    def loseConnection(self) -> None:
        """
        Close the connection once no producer is registered.  The other side has a
        limited time to confirm, and what it sends until then is still delivered.
        """
        if self.disconnecting or not self.connected:
            return
        if not (self.established or self._early_writes):
            self.abortConnection()
            return
        self.disconnecting = True
        self._limit_closing()
        self._notify_close_if_due()

    def loseWriteConnection(self) -> None:
        """Close the connection; `loseConnection` already keeps reading."""
        self.loseConnection()

    def abortConnection(self) -> None:
        """Close the connection at once, and discard unsent data."""
        self.disconnecting = True
        self._can_read = self._can_write = False
        self.transport.abortConnection()

    def _notify_close_if_due(self) -> None:
        if self.disconnecting and self.established and not self._has_producer:
            self._notify_close()

    def _notify_close(self) -> None:
        """Send `close_notify`, after which nothing more can be written."""
        if self._can_write:
            self._can_write = False
            with suppress(ssl.SSLError):  # raised until the other side has confirmed
                self._tls.unwrap()
            self._flush()

    def _end(self, error: ssl.SSLError) -> None:
        """Close the transport, because the other side has closed TLS or TLS failed."""
        if not self._can_read:
            return
        if isinstance(error, ssl.SSLZeroReturnError):
            self._reason = connectionDone
            self._notify_close()
        else:
            self._reason = Failure(error)
            if self.established:
                self.fault = reasons.of_established(error)
            self._flush()  # the alert
        self._can_read = self._can_write = False
        self._limit_closing()
        self.transport.loseConnection()

    def _limit_closing(self) -> None:
        if self._close_timeout is None and self.connected:
            self._close_timeout = self._clock.callLater(
                TLS_CLOSE_SECONDS, self._close_unconfirmed
            )

    def _close_unconfirmed(self) -> None:
        # The other side may still be reading, and an abort would discard what waits
        # for it, also in the kernel's buffer.
        self._close_timeout = self._clock.callLater(
            TLS_ABORT_SECONDS - TLS_CLOSE_SECONDS, self.abortConnection
        )
        self.transport.loseConnection()

    def why_lost(self, reason: Failure) -> Failure:
        """
        Return why the connection ended, given the `reason` of its transport.  An end
        without `close_notify` is not clean, because data may be missing.
        """
        if self._reason is not None:
            return self._reason
        return Failure(CONNECTION_LOST) if self._can_read else reason

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Free the buffers, and tell the wrapped protocol why the connection ended."""
        if self._close_timeout is not None and self._close_timeout.active():
            self._close_timeout.cancel()
        reason = self.why_lost(reason)
        self.connected = self._can_read = self._can_write = False
        wrapped, self.wrappedProtocol = self.wrappedProtocol, None
        # Reference cycles may keep this object until the next garbage collection.
        del self._tls, self._incoming, self._outgoing
        self._early_writes.clear()
        wrapped.connectionLost(reason)

    # Flow control and addresses are those of the transport.

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self._has_producer = True
        self.transport.registerProducer(producer, streaming)

    def unregisterProducer(self) -> None:
        if self._has_producer:
            self._has_producer = False
            self.transport.unregisterProducer()
            self._notify_close_if_due()

    def pauseProducing(self) -> None:
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        self.transport.resumeProducing()

    def stopProducing(self) -> None:
        self.loseConnection()

    def getHandle(self) -> Any:
        """Return the socket, on which the data is still encrypted."""
        return self.transport.getHandle()

    def getPeer(self) -> Any:
        return self.transport.getPeer()

    def getHost(self) -> Any:
        return self.transport.getHost()

    def getTcpNoDelay(self) -> bool:
        return bool(self.transport.getTcpNoDelay())

    def setTcpNoDelay(self, enabled: bool) -> None:
        self.transport.setTcpNoDelay(enabled)

    def getTcpKeepAlive(self) -> bool:
        return bool(self.transport.getTcpKeepAlive())

    def setTcpKeepAlive(self, enabled: bool) -> None:
        self.transport.setTcpKeepAlive(enabled)
