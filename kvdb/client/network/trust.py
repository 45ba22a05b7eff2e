"""
What the client's two implementations of TLS share: reading and following PEM files, and
the words for what is wrong with a certificate.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final, Generic, TypeVar

from kvdb.client.logs import logger
from kvdb.client.network.exchange import NoResponse
from kvdb.common.saved_text import pem_hint, typed_path

C = TypeVar("C")

MAX_PEM_BYTES: Final = 1 << 20
"""Maximum size of a file with certificates or a key.  A bundle of all public CAs has a
quarter of that."""

CERTIFICATE: Final = re.compile(
    rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL
)
"""Matches one certificate in PEM data."""

KEY_WITHOUT_CERT: Final = "key: requires cert, the certificate of the private key"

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
        self._problem = ""  # logged once, not for every connection

    def current(self) -> C:
        """Return the context of the files' last valid contents."""
        try:
            found = {name: read_pem(path) for name, path in self._files.items()}
            pems = {**self._seen, **found}
            if pems != self._seen:
                try:
                    self._context = self._make(**pems)
                finally:
                    # Not earlier, or another thread would use the old context.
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
        raise ValueError(f"{path} cannot be read: {error.strerror}") from None
    if len(data) > MAX_PEM_BYTES:
        raise ValueError(
            f"{path} is longer than {MAX_PEM_BYTES} bytes, the limit for a PEM file"
        )
    return data
