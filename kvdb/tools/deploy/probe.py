"""
Finds out which certificate a running member presents, and which CAs it trusts.

A member uses the same files on both of its ports and reloads them together, so only its
client port is asked.  The calls block.
"""

from __future__ import annotations

import base64
import http.client
import json
import ssl
from contextlib import closing
from datetime import datetime
from typing import Any, Final, cast

from cryptography import x509

from kvdb.core.tls.contexts import new_context, present
from kvdb.tools.deploy.administrator import ADMIN_USER
from kvdb.tools.deploy.authority import KeyPair, issue_client

TLS_PROBE_SECONDS: Final = 5.0
"""How long a member may take to accept a connection, or to respond."""

MAX_MEMBER_LIST_BYTES: Final = 1 << 20
"""The most bytes that are read of a member's response."""

MAX_QUOTED_CHARACTERS: Final = 200
"""The most characters of a member's refusal that an error message repeats."""


class NoAnswer(Exception):
    """A member cannot be asked; the message says why."""


class Probe:
    """
    Asks members over TLS.

    @param trusted: the CAs that may have issued a member's certificate.
    @param now: the time of day from which the probe's own certificates are valid.
    @param password: root's, for members at which a certificate does not log in.
    """

    def __init__(
        self,
        trusted: list[x509.Certificate],
        now: datetime,
        password: str | None = None,
    ) -> None:
        self._password = password
        self._trusted = trusted
        self._now = now

    def presented(self, host: str, port: int) -> x509.Certificate:
        """
        Return the certificate that a member presents, even if it is no longer valid.

        @raise NoAnswer: no TLS connection is possible.
        """
        context = new_context(False, [])
        context.verify_mode = ssl.CERT_NONE  # nothing is sent over this connection
        try:
            with closing(self._connect(host, port, context)) as connection:
                data = cast(ssl.SSLSocket, connection.sock).getpeercert(True)
            return x509.load_der_x509_certificate(data or b"")
        except (OSError, ValueError) as error:
            raise NoAnswer(_reason(error)) from None

    def trusts(self, host: str, port: int, authority: KeyPair, known: KeyPair) -> bool:
        """
        Whether a member accepts a client certificate from `authority`.

        @param known: a CA that the member trusts in any case.
        @raise NoAnswer: the member does not respond to a client of `known` either.
        """
        try:
            self._get(host, port, "/_/live", authority)
        except NoAnswer:
            # A refusal may arrive as a TLS alert or as a reset.  It differs from an
            # outage in that the member serves another client.
            self._get(host, port, "/_/live", known)
            return False
        return True

    def peer_urls(self, host: str, port: int, authority: KeyPair) -> list[str]:
        """
        Return the peer URLs of all members, as one member knows them.

        @raise NoAnswer: the member does not list them for a client of `authority`.
        """
        body = self._get(host, port, "/_/members", authority)
        try:
            return [str(member["url"]) for member in json.loads(body)["members"]]
        except (ValueError, KeyError, TypeError):
            raise NoAnswer("its response is not a list of members") from None

    def _get(
        self,
        host: str,
        port: int,
        path: str,
        authority: KeyPair,
        body: str | None = None,
    ) -> bytes:
        """Return the response to a request as root; one with a body is a POST."""
        method = "GET" if body is None else "POST"
        request: dict[str, Any] = {"method": method, "url": path, "body": body}
        status, data = self._exchange(host, port, authority, request)
        if status in (400, 401, 403) and self._password is not None:
            # With --client-cert-auth, a certificate logs in only over gRPC.
            login = base64.b64encode(f"{ADMIN_USER}:{self._password}".encode()).decode()
            request["headers"] = {"Authorization": f"Basic {login}"}
            status, data = self._exchange(host, port, authority, request)
        if status not in (200, 201):
            text = data.decode(errors="replace").strip()[:MAX_QUOTED_CHARACTERS]
            raise NoAnswer(f"it responds to {path} with {status} {text}".rstrip())
        return data

    def _exchange(
        self, host: str, port: int, authority: KeyPair, request: dict[str, Any]
    ) -> tuple[int, bytes]:
        context = new_context(False, self._trusted)
        context.check_hostname = True
        pair = issue_client(authority, ADMIN_USER, self._now, 1)
        present(context, [pair.certificate], pair.key)
        try:
            with closing(self._connect(host, port, context)) as connection:
                connection.request(**request)
                response = connection.getresponse()
                return response.status, response.read(MAX_MEMBER_LIST_BYTES)
        except (OSError, http.client.HTTPException) as error:
            raise NoAnswer(_reason(error)) from None

    def _connect(
        self, host: str, port: int, context: ssl.SSLContext
    ) -> http.client.HTTPConnection:
        connection = http.client.HTTPSConnection(
            host, port, timeout=TLS_PROBE_SECONDS, context=context
        )
        connection.connect()
        return connection


def _reason(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is refused: {error.verify_message}"
    return str(getattr(error, "strerror", None) or error).lower()
