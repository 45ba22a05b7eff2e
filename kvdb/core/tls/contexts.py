"""
The settings of OpenSSL, as contexts of the standard library's `ssl` module.

Rules: TLS 1.2 or later, and only ciphers with forward secrecy and authentication; an
unencrypted private key is never written to a file.
"""

from __future__ import annotations

import os
import secrets
import ssl
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
)

from kvdb.core.tls.policy import DEFAULT_POLICY, TLS_12_SUITES, TLS_13, TLSPolicy

CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""
The cipher suites that are allowed with TLS 1.2, unless a `TLSPolicy` names fewer.
"""

_OPTIONS: Final = (
    ssl.OP_NO_COMPRESSION
    | ssl.OP_NO_TICKET
    | ssl.OP_NO_RENEGOTIATION
    | ssl.OP_CIPHER_SERVER_PREFERENCE
)

_OPEN_FILES: Final = "/proc/self/fd"


def new_context(
    is_server: bool,
    trusted: Sequence[x509.Certificate],
    policy: TLSPolicy = DEFAULT_POLICY,
) -> ssl.SSLContext:
    """
    Create a context that trusts only the certificates in `trusted`.  A client's context
    verifies the server's chain, but not its names: `kvdb.common.certificates` does
    that.
    """
    if is_server:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.num_tickets = 0
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
    if policy.min_version == TLS_13:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    else:
        context.minimum_version = ssl.TLSVersion.TLSv1_2
    chosen = ":".join(TLS_12_SUITES[name] for name in policy.cipher_suites)
    context.set_ciphers(chosen or CIPHERS)
    context.options |= _OPTIONS
    # Every certificate in `trusted` is trusted, even if it is not a root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if trusted:
        context.load_verify_locations(cadata=_pem(trusted).decode("ascii"))
    return context


def present(
    context: ssl.SSLContext, chain: Sequence[x509.Certificate], key: PrivateKeyTypes
) -> None:
    """
    Make `context` present `chain`, whose first certificate belongs to `key`.

    The `ssl` module loads these only from a path.  It gets a copy of what was checked,
    because the operator's files may have changed since they were read.

    @raise ssl.SSLError: OpenSSL refuses a certificate or the key.
    @raise OSError: the copy cannot be made.
    """
    password = secrets.token_hex().encode()
    encrypted = key.private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(password)
    )
    with _as_file(_pem(chain) + encrypted) as path:
        context.load_cert_chain(path, password=password)


def _pem(certificates: Sequence[x509.Certificate]) -> bytes:
    return b"".join(one.public_bytes(Encoding.PEM) for one in certificates)


@contextmanager
def _as_file(data: bytes) -> Iterator[str]:
    """
    Yield the path of a temporary file that contains `data`.  The file is in memory if
    the system allows it, as a container may have no writable directory for it.
    """
    if hasattr(os, "memfd_create") and os.path.isdir(_OPEN_FILES):
        with open(os.memfd_create("kvdb-tls"), "wb") as in_memory:
            in_memory.write(data)
            in_memory.flush()
            yield f"{_OPEN_FILES}/{in_memory.fileno()}"
    else:
        with tempfile.NamedTemporaryFile(prefix="kvdb-tls-") as on_disk:
            on_disk.write(data)
            on_disk.flush()
            yield on_disk.name
