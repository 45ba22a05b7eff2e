"""
Finds out whether the other side will accept this side's certificate.

Open connections outlive a renewal, so a bad certificate would go unnoticed until the
next restart.  A handshake with itself, in memory, lets OpenSSL apply the same rules
when the files are loaded.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from OpenSSL import SSL

from kvdb.tls import reasons
from kvdb.tls.settings import TLSFiles

_ROUNDS: Final = 4
"""The round trips of the trial handshake in memory; enough for any version of TLS."""

_FLIGHT_BYTES: Final = 1 << 20

# OpenSSL's numbers (X509_V_ERR_*).
_DATE_ERRORS: Final = frozenset({9, 10})
_TRUST_ERRORS: Final = frozenset({2, 18, 19, 20, 21, 27})
_WRONG_PURPOSE: Final = 26


def objections(server: SSL.Context, client: SSL.Context, named: TLSFiles) -> list[str]:
    """
    Return the reasons why clients or other members will refuse this member's
    certificate, apart from its names and dates.

    Members are assumed to have the same options as this one.  Which CAs clients trust
    is unknown.
    """
    is_peer = bool(named.prefix)
    ignored = (
        _DATE_ERRORS
        if is_peer and named.ca is not None
        else _DATE_ERRORS | _TRUST_ERRORS
    )
    found: dict[str, None] = {}

    def verify_for(usage: str) -> Any:
        def verify(_: Any, __: Any, number: int, depth: int, ok: int) -> bool:
            if ok or number in ignored:
                return True
            if number == _WRONG_PURPOSE:
                whose = "the key usage of its CA" if depth else "its key usage"
                found[f"{whose} does not allow {usage}"] = None
            elif number in _TRUST_ERRORS:
                option = f"--{named.prefix}trusted-ca-file"
                found[f"its chain does not lead to a CA in {option}"] = None
            else:
                found[reasons.of_certificate(number)] = None
            return True  # to find the other objections too

        return verify

    dialling, accepting = SSL.Connection(client, None), SSL.Connection(server, None)
    dialling.set_connect_state()
    accepting.set_accept_state()
    dialling.set_verify(SSL.VERIFY_PEER, verify_for("serverAuth"))
    if is_peer and named.client_cert_auth:
        accepting.set_verify(SSL.VERIFY_PEER, verify_for("clientAuth"))
    try:
        for sender, receiver in (
            (dialling, accepting),
            (accepting, dialling),
        ) * _ROUNDS:
            with suppress(SSL.WantReadError):
                sender.do_handshake()
            with suppress(SSL.WantReadError):
                receiver.bio_write(sender.bio_read(_FLIGHT_BYTES))
    except SSL.Error as error:
        found[f"no handshake is possible with it ({error})"] = None
    return list(found)
