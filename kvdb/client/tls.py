"""
TLS to the members: trusted CAs, and the client certificate.

Rules: a member's certificate is always verified, including its host name, and there is
no option to turn this off.  For a self-signed certificate or a private CA, pass that
certificate as `cacert`.

Settings that came from files are read again for each new connection, so that a CA or a
certificate can be replaced while the client runs.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from attrs import define, evolve, field, frozen
from OpenSSL import SSL, crypto
from twisted.internet.error import VerifyError
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator
from twisted.internet.ssl import (
    Certificate,
    CertificateOptions,
    PrivateCertificate,
    platformTrust,
    trustRootFromCertificates,
)
from twisted.python.failure import Failure
from twisted.web.iweb import IPolicyForHTTPS
from zope.interface import implementer

from kvdb.client.logs import logger
from kvdb.common.certificates import server_name, shown_names, valid_for
from kvdb.common.saved_text import pem_hint, plain_pem, typed_path
from kvdb.former_names import keep_former_names

MAX_PEM_BYTES: Final = 1 << 20
"""Maximum size of a file with certificates or a key.  A bundle of all public CAs has a
quarter of that."""

_PEM: Final = re.compile(
    rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL
)


def _pem(given: bytes | str | None) -> bytes | None:
    return given.encode() if isinstance(given, str) else given


@frozen(slots=True, kw_only=True)
class TLS:
    """
    The TLS settings of a client: the CAs that it trusts, and its own certificate.

    @ivar cacert: trusted CA certificates, PEM; None for those of the system.
    @ivar cert: the client certificate, PEM, if the members require one.
    @ivar key: the private key of `cert`, PEM.
    """

    cacert: bytes | None = field(default=None, converter=_pem)
    cert: bytes | None = field(default=None, converter=_pem)
    key: bytes | None = field(default=None, converter=_pem, repr=False)
    _files: Mapping[str, Path] = field(factory=dict, init=False, repr=False, eq=False)

    @classmethod
    def from_files(
        cls,
        cacert: str | os.PathLike[str] | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
    ) -> TLS:
        """
        Read the settings from PEM files.  A client reads the files again whenever it
        opens a connection, and keeps the last valid settings while they are invalid.

        @param key: the file of the private key; by default, `cert`.
        @raise ValueError: a file cannot be read, is too long, or is invalid.
        """
        own = _read(cert)  # only once: it may be a pipe
        made = cls(cacert=_read(cacert), cert=own, key=_read(key) if key else own)
        try:
            made.policy()
        except ValueError as error:
            files = ", ".join(str(name) for name in (cacert, cert, key) if name)
            raise ValueError(f"{error} ({files})") from None
        paths = {"cacert": cacert, "cert": cert, "key": key or cert}
        object.__setattr__(made, "_files", _rereadable(paths))
        return made

    def policy(self) -> Policy:
        """
        The HTTPS policy for Twisted's agent.

        @raise ValueError: a certificate or the key is invalid.
        """
        return Policy(self._context(), _Reloader(self, self._files))

    def _context(self) -> SSL.Context:
        own: dict[str, Any] = {}
        if (mine := _own(self.cert, self.key)) is not None:
            own["certificate"] = mine.original
            own["privateKey"] = mine.privateKey.original
        options = CertificateOptions(trustRoot=_trust(self.cacert), **own)
        context: SSL.Context = options.getContext()
        if self.cacert is not None and (store := context.get_cert_store()) is not None:
            # As in curl and Go, every given certificate is trusted, also one that is
            # not self-signed.  An embedded member's client may know only the member's.
            store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
        return context


def _rereadable(paths: Mapping[str, str | os.PathLike[str] | None]) -> dict[str, Path]:
    """
    Return those of `paths` that name regular files, since a pipe can be read only once.

    The results are absolute, because the program may change its directory.  Symbolic
    links are not resolved, because Kubernetes replaces a secret by changing a link.
    """
    named = {
        name: Path(typed_path(os.fspath(path))).absolute()
        for name, path in paths.items()
        if path is not None
    }
    return {name: path for name, path in named.items() if path.is_file()}


class _Reloader:
    """Follows the files from which a client's TLS settings were read."""

    def __init__(self, settings: TLS, files: Mapping[str, Path]) -> None:
        self._seen = settings
        self._files = files
        self._problem = ""  # logged once, not for every connection

    def changed_context(self) -> SSL.Context | None:
        """Return a new context if the files have changed and are valid, else None."""
        try:
            found = {name: _read(path) for name, path in self._files.items()}
            settings = evolve(self._seen, **found)
            if settings == self._seen:
                return None
            self._seen = settings
            context = settings._context()
        except ValueError as error:
            if str(error) != self._problem:
                self._problem = str(error)
                logger.warning("keeping the previous TLS settings: %s", error)
            return None
        self._problem = ""
        logger.info("reloaded the TLS files")
        return context


class Untrusted(Exception):
    """
    A member's certificate was rejected.  The message completes a sentence about the
    certificate, for example "has expired".
    """

    @property
    def remedy(self) -> str:
        """What to do, as a sentence; empty if the CA or the host name is wrong."""
        return _REMEDIES.get(str(self), "")


@implementer(IPolicyForHTTPS)
@define(slots=True, eq=False)
class Policy:
    """The HTTPS policy for Twisted's agent that verifies each member's certificate."""

    _context: SSL.Context
    _reloader: _Reloader | None = None

    def creatorForNetloc(self, hostname: bytes, port: int) -> Any:
        # The agent calls this for every request, also on a connection that it reuses,
        # so the files are not read before a connection is really opened.
        return _Verifying(self._current_context, hostname.decode("ascii"))

    def _current_context(self) -> SSL.Context:
        if self._reloader is not None:
            self._context = self._reloader.changed_context() or self._context
        return self._context


@implementer(IOpenSSLClientConnectionCreator)
@frozen(slots=True)
class _Verifying:
    """
    Creates the TLS connections to one host.  No request is sent unless the certificate
    is valid for that host.
    """

    _context: Callable[[], SSL.Context]
    _host: str

    def clientConnectionForTLS(self, protocol: Any) -> SSL.Connection:
        def verify(
            _: SSL.Connection, found: crypto.X509, error: int, depth: int, ok: int
        ) -> bool:
            # OpenSSL would swallow an exception raised here.
            try:
                why = None if ok else _WHY.get(error, _NOT_SIGNED)
                if (
                    why is None
                    and depth == 0
                    and not valid_for(found.to_cryptography(), self._host)
                ):
                    why = f"is for another host name: {_names(found)}"
            except Exception:
                why = "cannot be read"
            if why is not None:
                protocol.failVerification(Failure(Untrusted(why)))
            return why is None

        connection = SSL.Connection(self._context(), None)
        if (name := server_name(self._host)) is not None:
            connection.set_tlsext_host_name(name.encode("ascii"))
        connection.set_verify(SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT, verify)
        return connection


_NOT_SIGNED: Final = "is not signed by a trusted CA"
_WHY: Final = {
    9: "is not valid yet: check the clocks",
    10: "has expired",
    26: "has a key usage that does not allow serverAuth",
}
"""
Explanations of OpenSSL's certificate errors (X509_V_ERR_*) by number.  Errors that are
not listed are reported as a problem with the signature.
"""

_REMEDIES: Final = {
    _WHY[9]: "Correct the clock of this machine, or of the one that issued the"
    " certificate.",
    _WHY[10]: "Renew the member's certificate, or its CA's if that has expired, and"
    " check this machine's clock.",
    _WHY[26]: "Give the member a certificate that allows serverAuth.",
}
"""What to do about each certificate error that trusting another CA does not solve."""


def _names(certificate: crypto.X509) -> str:
    names = b", ".join(shown_names(certificate.to_cryptography(), b"not a host name"))
    return names.decode("ascii", "replace") or "(none)"


def _read(path: str | os.PathLike[str] | None) -> bytes | None:
    if path is None:
        return None
    try:
        with Path(typed_path(os.fspath(path))).open("rb") as file:
            data = file.read(MAX_PEM_BYTES + 1)
    except OSError as error:
        raise ValueError(f"{path} cannot be read: {error.strerror}") from None
    if len(data) > MAX_PEM_BYTES:
        raise ValueError(
            f"{path} is longer than {MAX_PEM_BYTES} bytes, the limit for a PEM file"
        )
    return data


def _trust(cacert: bytes | None) -> Any:
    if cacert is None:
        return platformTrust()
    try:
        found = [Certificate.loadPEM(pem) for pem in _PEM.findall(plain_pem(cacert))]
    except (SSL.Error, crypto.Error, ValueError):
        found = []
    if not found:
        raise ValueError("cacert: no PEM certificate found" + pem_hint(cacert))
    return trustRootFromCertificates(found)


def _own(cert: bytes | None, key: bytes | None) -> PrivateCertificate | None:
    if cert is None:
        if key is not None:
            raise ValueError("key: requires cert, the certificate of the private key")
        return None
    try:
        made: PrivateCertificate = PrivateCertificate.loadPEM(
            plain_pem(cert) + b"\n" + plain_pem(key or b"")
        )
    except (SSL.Error, crypto.Error, ValueError, VerifyError):
        raise ValueError(
            "cert and key: requires a certificate and its private key, both in PEM"
            + (pem_hint(cert) or pem_hint(key or b""))
        ) from None
    return made


keep_former_names(__name__)
