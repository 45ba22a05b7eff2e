"""
Keeps the certificate that the other side presents, so that a refusal can name it.

The `ssl` module returns a certificate only after it has accepted it.  So the messages
of the handshake are observed through `SSLContext._msg_callback`, which is private.
What is kept here is unverified: it serves messages only, and never a decision.
"""

from __future__ import annotations

import ssl
from functools import cache
from typing import Any, Final

_HANDSHAKE_RECORD: Final = 22
_CERTIFICATE_MESSAGE: Final = 11

_NO_CERTIFICATE_COMPRESSION: Final = 1 << 34
"""`SSL_OP_NO_RX_CERTIFICATE_COMPRESSION`, which OpenSSL before 3.2 ignores."""


class Observed(ssl.SSLObject):
    """
    A TLS connection whose handshake is observed.

    @ivar presented: the other side's own certificate in DER; empty if none has arrived.
    """

    presented = b""

    def stop_observing(self) -> None:
        """
        End the observation after the handshake.  OpenSSL would otherwise call into
        Python several times for every record.
        """
        self.context = _unobserved_context()
        self.presented = b""


def observe(context: ssl.SSLContext) -> None:
    """Make the connections of `context` `Observed` ones."""
    context.sslobject_class = Observed
    context.options |= _NO_CERTIFICATE_COMPRESSION
    context._msg_callback = _note_certificate  # type: ignore[attr-defined]


@cache
def _unobserved_context() -> ssl.SSLContext:
    """
    Return a context for established connections.  Its settings do not matter, because
    a connection keeps its keys and options, and refuses a second handshake.
    """
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def _note_certificate(
    connection: Any, direction: str, version: int, record: int, kind: int, data: bytes
) -> None:
    """Keep the first certificate of a Certificate message (RFC 8446, 4.4.2)."""
    if (direction, record, kind) != ("read", _HANDSHAKE_RECORD, _CERTIFICATE_MESSAGE):
        return
    body = data[4:]  # after the type and the length
    if version == ssl.TLSVersion.TLSv1_3:
        body = body[1 + int.from_bytes(body[:1]) :]  # after the request's context
    # The lengths of the list and of its first certificate take three bytes each.
    connection.presented = body[6 : 6 + int.from_bytes(body[3:6])]
