"""
Verification of a member that dials, by its certificate.

A member's certificate must be valid for the host in its URL, both where the member is
dialled and where it dials.  So a stolen key can impersonate the members on its own host
only.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvdb.core.peer.handshake import Refusal, RefusalCode
from kvdb.core.store.membership.peer_urls import read_url

Authenticator = Callable[[Any, int, str], Refusal | None]
"""
A function that checks a dialling peer's identity.  Given the transport, the claimed
member id and that member's URL, it returns a `Refusal`, or None to accept the peer.
"""


def accept_any(transport: Any, node_id: int, url: str) -> Refusal | None:
    """
    Accept every peer's claimed id: the `Authenticator` for a trusted network without
    certificates.
    """
    return None


def verify_certificate(transport: Any, node_id: int, url: str) -> Refusal | None:
    """
    Refuse a dialling peer unless its TLS certificate is valid for the host in `url`,
    the URL of the member that it claims to be.
    """
    from kvdb.common.certificates import valid_for
    from kvdb.core.tls.refusals import names_of

    host = read_url(url)[1]
    certificate = transport.peer_certificate()
    if certificate is not None and valid_for(certificate, host):
        return None
    names = "nothing" if certificate is None else names_of(certificate)
    return Refusal(
        RefusalCode.WRONG_CERTIFICATE,
        f"member {node_id} is at {url}, and the certificate that was shown is valid"
        f" for {names}: use one (--peer-cert-file) with {host} among its subject"
        " alternative names",
    )
