"""
Finds out whether the other side will accept this side's certificate.

Open connections outlive a renewal, so a bad certificate would go unnoticed until the
next restart.  Handshakes with itself, in memory, let OpenSSL apply the same rules when
the files are loaded.  A handshake ends at its first error, so there is one for each
question.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from kvdb.core.tls import reasons
from kvdb.core.tls.contexts import new_context, present
from kvdb.core.tls.settings import TLSFiles

_ROUNDS: Final = 4
"""The round trips of a trial handshake in memory; enough for any version of TLS."""

# OpenSSL's numbers (X509_V_ERR_* and X509_V_FLAG_NO_CHECK_TIME).
_TRUST_ERRORS: Final = frozenset({2, 18, 19, 20, 21, 27})
_WRONG_PURPOSE: Final = 26
_IGNORE_DATES: Final = 0x200000

Certificates = Sequence[x509.Certificate]


def objections(
    chain: Certificates, key: PrivateKeyTypes, trusted: Certificates, named: TLSFiles
) -> list[str]:
    """
    Return the reasons why clients or other members will refuse this member's
    certificate, apart from its names and dates.

    Members are assumed to have the same options as this one.  Which CAs clients trust
    is unknown.
    """
    found: list[str] = []
    try:
        found.extend(_objections(chain, key, trusted, named))
    except ssl.SSLError as error:
        found.append(f"no handshake is possible with it ({reasons.text_of(error)})")
    return list(dict.fromkeys(found))


def _objections(
    chain: Certificates, key: PrivateKeyTypes, trusted: Certificates, named: TLSFiles
) -> Iterator[str]:
    is_peer = bool(named.prefix)
    if is_peer and trusted and _trial(chain, key, trusted) in _TRUST_ERRORS:
        yield f"its chain does not lead to a CA in --{named.prefix}trusted-ca-file"
    usages = ["serverAuth"]
    if is_peer:
        usages.append("clientAuth")
    for usage in usages:
        # With the end of the chain trusted, the other objections come to light.
        number = _trial(chain, key, [*trusted, chain[-1]], usage)
        if number == _WRONG_PURPOSE:
            is_own = _trial(chain[:1], key, chain[:1], usage) == _WRONG_PURPOSE
            whose = "its key usage" if is_own else "the key usage of its CA"
            yield f"{whose} does not allow {usage}"
        elif number is not None and number not in _TRUST_ERRORS:
            yield reasons.of_certificate(number)


def _trial(
    chain: Certificates,
    key: PrivateKeyTypes,
    trusted: Certificates,
    usage: str = "serverAuth",
) -> int | None:
    """
    Present `chain` for `usage` to a side that trusts `trusted`.  Return the number of
    OpenSSL's verification error, or None if the chain is accepted.

    @raise ssl.SSLError: the handshake fails for another reason.
    """
    server, client = new_context(True, trusted), new_context(False, trusted)
    for context in (server, client):
        context.verify_flags |= _IGNORE_DATES
    present(server, chain, key)
    if usage == "clientAuth":
        present(client, chain, key)
        client.verify_mode = ssl.CERT_NONE
        server.verify_mode = ssl.CERT_REQUIRED
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    dialling = client.wrap_bio(to_client, to_server)
    accepting = server.wrap_bio(to_server, to_client, server_side=True)
    try:
        for side in (dialling, accepting) * _ROUNDS:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return error.verify_code
    return None
