"""
The versions of TLS and the cipher suites that a member allows, on all of its ports.

Rules: an operator can only narrow the default.  The suites of TLS 1.3 are all strong,
and as in Go they cannot be chosen.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from attrs import frozen

TLS_12: Final = "TLS1.2"
TLS_13: Final = "TLS1.3"

TLS_12_SUITES: Final = {
    f"TLS_ECDHE_{key}_WITH_{standard}": f"ECDHE-{key}-{openssl}"
    for key in ("ECDSA", "RSA")
    for standard, openssl in (
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
    )
}
"""OpenSSL's name for each suite of TLS 1.2 that kvdb has, by its standard name."""

TLS_13_SUITES: Final = frozenset(
    ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256")
)
"""The standard names of the suites of TLS 1.3."""


@frozen(kw_only=True)
class TLSPolicy:
    """
    What a handshake may agree on, both when a member accepts and when it connects.

    @ivar min_version: `TLS_12` or `TLS_13`.
    @ivar cipher_suites: keys of `TLS_12_SUITES`, the preferred one first; empty for all
        of them.
    """

    min_version: str = TLS_12
    cipher_suites: Sequence[str] = ()


DEFAULT_POLICY: Final = TLSPolicy()


def parse_tls_version(text: str) -> str:
    """
    Parse a version of TLS, such as `TLS1.3` or `1.3`.

    @raise ValueError: kvdb does not have that version.
    """
    version = "TLS" + text.upper().removeprefix("TLS").removeprefix("V")
    if version not in (TLS_12, TLS_13):
        raise ValueError(f"{text!r} is not {TLS_12} or {TLS_13}")
    return version


def standard_name(suite: str) -> str:
    """Return the standard name of a suite, which may have Go's or OpenSSL's name."""
    name = suite.strip().upper()
    for standard, openssl in TLS_12_SUITES.items():
        # Go also has a shorter name for the suites with ChaCha20.
        if name == openssl or (name.endswith("1305") and f"{name}_SHA256" == standard):
            return standard
    return name


def parse_cipher_suite(text: str) -> str:
    """
    Parse the name of a suite of TLS 1.2, and return its standard name.

    @raise ValueError: kvdb does not have that suite, or it belongs to TLS 1.3.
    """
    name = standard_name(text)
    if name in TLS_13_SUITES:
        raise ValueError(f"{name} belongs to TLS 1.3, whose suites are always allowed")
    if name not in TLS_12_SUITES:
        raise ValueError(f"{text!r} is not one of {', '.join(TLS_12_SUITES)}")
    return name
