"""
Loading of certificates, keys and CAs for OpenSSL.

Rules: TLS 1.2 or later, and only ciphers with forward secrecy and authentication;
errors in a file are detected when it is read, and reported in one line that names the
option.
"""

from __future__ import annotations

import datetime
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from attrs import frozen
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from OpenSSL import SSL, crypto

from kvdb.saved_text import pem_hint, plain_pem
from kvdb.tls.fitness import objections
from kvdb.tls.reload import Files, InvalidFile, read_file
from kvdb.tls.settings import TLSFiles

CIPHERS: Final = b"ECDHE+AESGCM:ECDHE+CHACHA20"
"""
The cipher suites that are allowed with TLS 1.2.  All suites of TLS 1.3 are allowed.
"""

_OPTIONS: Final = (
    SSL.OP_NO_COMPRESSION
    | SSL.OP_NO_TICKET
    | SSL.OP_NO_RENEGOTIATION
    | SSL.OP_CIPHER_SERVER_PREFERENCE
)


@frozen(slots=True, eq=False)
class Material:
    """
    The certificates and key of one port, loaded into OpenSSL contexts.

    @ivar server: the context for accepted connections.
    @ivar client: the context for outgoing connections.
    @ivar expires: when the first certificate expires, among those presented and those
        trusted, in seconds since 1970.
    @ivar certificate: the certificate that is presented to the other side.
    @ivar begins: when the last of the presented certificates becomes valid.
    @ivar objections: why the other side will refuse the certificate, apart from its
        names and dates.
    """

    server: SSL.Context
    client: SSL.Context
    expires: float
    certificate: crypto.X509
    begins: float
    objections: Sequence[str]


def load(files: Files, named: TLSFiles) -> Material:
    """
    Read the certificate, key and CA files in `named`, and create the OpenSSL contexts.

    @raise InvalidFile: a file is unusable; the message names its option.
    """
    option = f"--{named.prefix}cert-file"
    chain = _certificates(files, named.cert, option)
    key = _key(files, named.key, f"--{named.prefix}key-file")
    trusted = []
    if named.ca is not None:
        trusted = _certificates(files, named.ca, f"--{named.prefix}trusted-ca-file")
    context = partial(_context, named, chain, key, trusted)
    return Material(
        context(),
        context(),
        min(one.not_valid_after_utc.timestamp() for one in (*chain, *trusted)),
        crypto.X509.from_cryptography(chain[0]),
        max(one.not_valid_before_utc.timestamp() for one in chain),
        # A context cannot be changed after its first use, so the trial gets its own.
        objections(context(), context(), named),
    )


def _context(
    named: TLSFiles,
    chain: Sequence[x509.Certificate],
    key: Any,
    trusted: Sequence[x509.Certificate],
) -> SSL.Context:
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_min_proto_version(SSL.TLS1_2_VERSION)
    context.set_cipher_list(CIPHERS)
    context.set_options(_OPTIONS)
    context.set_mode(SSL.MODE_RELEASE_BUFFERS)
    context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
    try:
        context.use_certificate(chain[0])
        context.use_privatekey(key)
        context.check_privatekey()
    except (SSL.Error, ValueError, TypeError):
        raise InvalidFile(
            f"--{named.prefix}key-file: {named.key} is not the key of the"
            f" certificate in {named.cert}"
        ) from None
    for extra in chain[1:]:
        context.add_extra_chain_cert(extra)
    store = context.get_cert_store()
    assert store is not None, "a context without a store"
    # Every certificate in the file is trusted, even if it is not a root.
    store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
    for one in trusted:
        store.add_cert(crypto.X509.from_cryptography(one))
    return context


def _certificates(files: Files, path: str, option: str) -> list[x509.Certificate]:
    data = read_file(files, path, option)
    try:
        return x509.load_pem_x509_certificates(plain_pem(data))
    except ValueError:
        raise InvalidFile(
            f"{option}: {path} has no certificate in PEM format (-----BEGIN"
            f" CERTIFICATE-----){pem_hint(data)}"
        ) from None


def _key(files: Files, path: str, option: str) -> Any:
    data = read_file(files, path, option)
    try:
        return load_pem_private_key(plain_pem(data), None)
    except (TypeError, ValueError, UnsupportedAlgorithm):
        raise InvalidFile(
            f"{option}: {path} has no private key in PEM format without a passphrase"
            + pem_hint(data)
        ) from None


def day(seconds: float) -> str:
    """Format `seconds` since 1970 as a date and time in UTC, for messages."""
    moment = datetime.datetime.fromtimestamp(seconds, datetime.UTC)
    return moment.strftime("%Y-%m-%d %H:%M UTC")
