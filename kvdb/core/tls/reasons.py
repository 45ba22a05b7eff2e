"""
Explanations of failed TLS connections.

The `ssl` module's errors look like
`[SSL: TLSV1_ALERT_UNKNOWN_CA] tlsv1 alert unknown ca (_ssl.c:992)`.
"""

from __future__ import annotations

import re
import ssl
from typing import Final

from twisted.python.failure import Failure

_VERIFICATION_ERRORS: Final = {
    2: "it is not signed by a trusted CA",
    9: "it is not valid yet: check the clocks",
    10: "it has expired",
    18: "it is self-signed, and not signed by a trusted CA",
    19: "it is not signed by a trusted CA",
    20: "it is not signed by a trusted CA",
    21: "it is not signed by a trusted CA",
    24: "its issuer is not a CA",
    26: "its extended key usage does not allow this use",
    66: "its key is too small",
    68: "it is signed with a hash that is too weak",
}
"""What is wrong with a certificate, by OpenSSL's error number (X509_V_ERR_*)."""

DATE_ERRORS: Final = frozenset({9, 10})
"""The numbers of OpenSSL's errors for a certificate that is not valid at this time."""

_DECORATION: Final = re.compile(r"^\[[^]]*\] | \(_ssl\.c:\d+\)$")

_HANDSHAKE_ERRORS: Final = (
    (
        "alert certificate expired",
        "the other side reports that this side's certificate has expired",
    ),
    (
        "alert certificate required",
        "the other side requires a certificate, and none was sent",
    ),
    (
        "alert unknown ca",
        "the other side does not trust the CA of this side's certificate",
    ),
    (
        "alert certificate unknown",
        "the other side does not accept this side's certificate",
    ),
    ("alert bad certificate", "the other side does not accept this side's certificate"),
    (
        "alert unsupported certificate",
        "this side's certificate does not allow this use (extended key usage)",
    ),
    (
        "alert handshake failure",
        "the other side has no TLS settings in common with this one, or requires a"
        " certificate",
    ),
    (
        "alert protocol version",
        "the other side accepts none of this side's versions of TLS",
    ),
    (
        "unsupported protocol",
        "the other side does not support TLS 1.2 or later, or not the version in"
        " --tls-min-version",
    ),
    ("no shared cipher", "the other side has no cipher in common with this one"),
    (
        "peer did not return a certificate",
        "the other side sent no certificate, and one is required",
    ),
    ("wrong version number", "the other side does not use TLS on this port"),
    ("http request", "the other side does not use TLS on this port"),
    ("packet length too long", "the other side does not use TLS on this port"),
    ("record layer failure", "the other side does not use TLS on this port"),
    ("bad record type", "the other side does not use TLS on this port"),
)


def of_certificate(number: int) -> str:
    """
    Explain what is wrong with a certificate that OpenSSL refused with error `number`.
    """
    return _VERIFICATION_ERRORS.get(number, f"OpenSSL's verification error {number}")


def text_of(error: ssl.SSLError) -> str:
    """Return OpenSSL's own words for `error`, without codes and line numbers."""
    return _DECORATION.sub("", error.strerror or "") or type(error).__name__


def of_failure(reason: Failure) -> str:
    """Explain why a connection ended, and put an error of OpenSSL into plain words."""
    if not isinstance(reason.value, ssl.SSLError):
        return reason.getErrorMessage()
    text = text_of(reason.value)
    for sign, meaning in _HANDSHAKE_ERRORS:
        if sign in text:
            return f"TLS: {meaning} ({text})"
    return f"TLS: {text}"


def of_established(error: ssl.SSLError) -> str:
    """
    Explain an error that has another meaning after the handshake than during it.
    Return an empty string for other errors.
    """
    text = text_of(error)
    if text in ("record layer failure", "decryption failed or bad record mac"):
        return f"TLS: data from the other side is damaged ({text})"
    return ""


def of_lost(transport: object, reason: Failure) -> str:
    """
    Explain why a connection ended: by the `fault` that its TLS transport has recorded,
    or else by `reason`.
    """
    return getattr(transport, "fault", "") or of_failure(reason)
