"""
What the client's two implementations of TLS share: reading and following PEM files,
finding the system's CAs, and the words for what is wrong with a certificate.

Rule: `Material` alone decides which certificates a client presents and trusts.  The
implementations only hand them to OpenSSL, so that all clients behave alike.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from pathlib import Path
from stat import S_ISREG
from typing import Final, Generic, NamedTuple, TypeVar

from kvdb.client.logs import logger
from kvdb.client.network.exchange import (
    CertificateRefused,
    NoResponse,
    raise_if_from_handler,
    why_tls_failed,
)
from kvdb.common.late_imports import late_imports
from kvdb.common.saved_text import pem_hint, plain_pem, typed_path

C = TypeVar("C")

MAX_PEM_BYTES: Final = 1 << 20
"""Maximum size of a file with certificates or a key.  A bundle of all public CAs has a
quarter of that."""

CERTIFICATE: Final = re.compile(
    rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL
)
"""Matches one certificate in PEM data."""

_KEY: Final = re.compile(
    rb"-----BEGIN [A-Z ]*PRIVATE KEY-----.+?-----END [A-Z ]*PRIVATE KEY-----", re.DOTALL
)

KEY_WITHOUT_CERT: Final = "key: requires cert, the certificate of the private key"

SYSTEM_BUNDLES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Alpine
    "/etc/pki/tls/certs/ca-bundle.crt",  # Fedora
    "/etc/ssl/ca-bundle.pem",  # openSUSE
    "/etc/pki/tls/cacert.pem",  # OpenELEC
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # RHEL
    "/opt/homebrew/etc/openssl@3/cert.pem",  # macOS
    "/usr/local/etc/openssl@3/cert.pem",
)
"""The files in which operating systems keep their CAs; the first that exists counts."""

SYSTEM_DIRECTORY: Final = "/etc/ssl/certs"
"""The directory in which operating systems keep their CAs under hashed names."""

_WHEEL_OPENSSL: Final = "/opt/pyca/cryptography/openssl"
"""The directory of the OpenSSL that the wheels of `cryptography` contain."""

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

_OTHER_CA: Final = (
    "it does not trust the CA of the client certificate",
    "Use a client certificate from a CA in the member's --trusted-ca-file, followed by"
    " any intermediate CAs in the same file.",
)
_NOT_ACCEPTED: Final = (
    "it refused the client certificate",
    "Use a client certificate that is valid now, allows clientAuth, and is from a CA in"
    " the member's --trusted-ca-file. The member's log has the reason.",
)
_ALERTS: Final = {
    "certificate required": (
        "it requires a client certificate",
        "Set cert and key to a client certificate and its private key.",
    ),
    # TLS 1.2 has no alert of its own for a missing certificate.
    "handshake failure": (
        "it requires a client certificate, or other ciphers",
        "Set cert and key to a client certificate and its private key. The member's log"
        " has the reason.",
    ),
    "certificate expired": (
        "the client certificate has expired",
        "Renew the client certificate, or its CA's if that has expired, and check the"
        " member's clock.",
    ),
    "unknown ca": _OTHER_CA,
    "decrypt error": _OTHER_CA,  # a trusted CA has the issuer's name, but another key
    "bad certificate": _NOT_ACCEPTED,
    "certificate revoked": _NOT_ACCEPTED,
    "certificate unknown": _NOT_ACCEPTED,
    "unsupported certificate": _NOT_ACCEPTED,
}
"""
The explanation and the remedy for each alert with which a server refuses a client's
certificate (RFC 8446, 6.2), by OpenSSL's name of the alert.
"""


def tls_failure(reason: str, is_sent: bool) -> NoResponse:
    """
    Return the outcome of a request whose TLS connection has failed.

    @param reason: OpenSSL's words, such as "tlsv1 alert unknown ca".
    """
    if (refusal := _ALERTS.get(reason.partition(" alert ")[2])) is None:
        return NoResponse(why_tls_failed(reason), is_sent)
    # With TLS 1.3 a client sends its request before it learns that it is refused.  But
    # these alerts end a handshake, so the server has not read that request.
    why, remedy = refusal
    return CertificateRefused(why, sent=False, hopeless=True, remedy=remedy)


class Untrusted(Exception):
    """
    A member's certificate was rejected.  The message completes a sentence about the
    certificate, for example "has expired".
    """

    @property
    def remedy(self) -> str:
        """What to do, as a sentence; empty if the CA or the host name is wrong."""
        return _REMEDIES.get(str(self), "")

    @classmethod
    def by_openssl(cls, code: int) -> Untrusted:
        """Create the error for one of OpenSSL's codes X509_V_ERR_*."""
        return cls(_WHY.get(code, _NOT_SIGNED))

    @classmethod
    def for_hosts(cls, names: Iterable[bytes]) -> Untrusted:
        """Create the error for a certificate that is valid only for other `names`."""
        shown = b", ".join(names).decode("ascii", "replace")
        return cls(f"is for another host name: {shown or '(none)'}")

    def no_response(self) -> NoResponse:
        """Return the outcome of a request to the member that has this certificate."""
        return NoResponse(f"its certificate {self}", False, True, remedy=self.remedy)


def bad_cacert(cacert: bytes) -> ValueError:
    """Return the error for CA certificates that cannot be loaded."""
    return ValueError("cacert: no PEM certificate found" + pem_hint(cacert))


def bad_pair(cert: bytes, key: bytes | None) -> ValueError:
    """Return the error for a client certificate and key that cannot be loaded."""
    return ValueError(
        "cert and key: requires a certificate and its private key, both in PEM"
        + (pem_hint(cert) or pem_hint(key or b""))
    )


class Material(NamedTuple):
    """
    What a client presents and what it trusts.

    @ivar chain: its certificate and then any intermediate CAs, in PEM; may be empty.
    @ivar key: the private key of the first certificate in `chain`, in PEM.
    @ivar cas: the CAs of `cacert`, in PEM.  As in curl and Go, each is trusted even if
        it is not self-signed: an embedded member's client may know only the member's.
    @ivar ca_files: without `cacert`, the files with the system's CAs.
    @ivar ca_directories: without `cacert`, the directories with the system's CAs.
    """

    chain: list[bytes]
    key: bytes
    cas: list[bytes]
    ca_files: list[str]
    ca_directories: list[str]

    @classmethod
    def read(
        cls, cacert: bytes | None, cert: bytes | None, key: bytes | None
    ) -> Material:
        """
        Take apart the settings of `kvdb.client.tls.TLS`.

        @raise ValueError: a setting lacks its certificate or key.
        """
        chain: list[bytes] = []
        private = b""
        if cert is not None:
            chain = CERTIFICATE.findall(plain_pem(cert))
            # The key may be in the same data as the certificate.
            found = _KEY.search(plain_pem(key or b"")) or _KEY.search(plain_pem(cert))
            if not chain or found is None:
                raise bad_pair(cert, key)
            private = found[0]
        elif key is not None:
            raise ValueError(KEY_WITHOUT_CERT)
        if cacert is None:
            return cls(chain, private, [], *_system_cas())
        if not (cas := CERTIFICATE.findall(plain_pem(cacert))):
            raise bad_cacert(cacert)
        return cls(chain, private, cas, [], [])


def _system_cas() -> tuple[list[str], list[str]]:
    """
    Return the files and the directories with the system's CAs: all that either `ssl` or
    pyOpenSSL would use.  The OpenSSL of conda, for example, knows only its own.
    """
    own_file, own_directory = _openssl_defaults()
    files = [own_file, f"{_WHEEL_OPENSSL}/cert.pem"]
    directories = [own_directory, f"{_WHEEL_OPENSSL}/certs"]
    file, directory = os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR")
    if file is not None:
        files = [file]
    if directory is not None:
        directories = directory.split(os.pathsep)
    if file is None and directory is None:
        files += _existing(SYSTEM_BUNDLES)[:1]
        directories.append(SYSTEM_DIRECTORY)
    return _existing(files), _existing(directories)


@cache
def _openssl_defaults() -> tuple[str, str]:
    """Return the file and the directory of CAs that Python's OpenSSL was built with."""
    with late_imports:
        import ssl  # slow to import

    paths = ssl.get_default_verify_paths()
    return paths.openssl_cafile, paths.openssl_capath


def _existing(paths: Iterable[str]) -> list[str]:
    """Return the `paths` that exist, without aliases: a bundle is slow to load."""
    found: dict[tuple[int, int], str] = {}
    for path in paths:
        try:
            status = os.stat(path)
        except OSError as error:
            raise_if_from_handler(error)
        else:
            found.setdefault((status.st_dev, status.st_ino), path)
    return list(found.values())


class Reloader(Generic[C]):
    """A TLS context that follows the files from which its settings were read."""

    def __init__(
        self,
        make: Callable[..., C],
        pems: Mapping[str, bytes | None],
        files: Mapping[str, Path],
    ) -> None:
        """
        Create the first context.

        @param make: creates a context from `pems`, given as keyword arguments.
        @param files: the files of those `pems` that are read again.
        @raise ValueError: a certificate or the key is invalid.
        """
        self._make = make
        self._seen = pems
        self._files = files
        self._context = make(**pems)
        self._certificate = pems["cert"]  # that of the context
        self._problem = ""  # logged once, not for every connection

    def for_connection(self) -> tuple[C, Callable[[], bool]]:
        """
        Return the context for a new connection, and a function that reads the files
        again and returns whether the client certificate has been replaced since.
        """
        self.current()
        # In this order, a reload in another thread cannot hide a replacement.
        presented, context = self._certificate, self._context

        def is_outdated() -> bool:
            self.current()
            return self._certificate != presented

        return context, is_outdated

    def current(self) -> C:
        """Return the context of the files' last valid contents."""
        try:
            found = {name: read_pem(path) for name, path in self._files.items()}
            pems = {**self._seen, **found}
            if pems != self._seen:
                try:
                    self._context = self._make(**pems)
                except ValueError:
                    self._seen = pems  # invalid contents are not parsed again
                    raise
                self._certificate = pems["cert"]
                # Not earlier, or another thread would use the old context, and an
                # interrupted reload would not be repeated.
                self._seen = pems
                self._problem = ""
                logger.info("reloaded the TLS files")
        except ValueError as error:
            if str(error) != self._problem:
                self._problem = str(error)
                logger.warning("keeping the previous TLS settings: %s", error)
        return self._context


def read_pem(path: str | os.PathLike[str] | None) -> bytes | None:
    """
    Return the content of a PEM file; None without a `path`.

    @raise ValueError: the file cannot be read, or is too long.
    """
    if path is None:
        return None
    try:
        with Path(typed_path(os.fspath(path))).open("rb") as file:
            data = file.read(MAX_PEM_BYTES + 1)
    except OSError as error:
        raise_if_from_handler(error)
        raise ValueError(f"{path} cannot be read: {error.strerror}") from None
    if len(data) > MAX_PEM_BYTES:
        raise ValueError(
            f"{path} is longer than {MAX_PEM_BYTES} bytes, the limit for a PEM file"
        )
    return data


def is_regular_file(path: Path) -> bool:
    """As `Path.is_file`, which may swallow the `TimeoutError` of a signal handler."""
    try:
        return S_ISREG(os.stat(path).st_mode)
    except OSError as error:
        raise_if_from_handler(error)
        return False
