"""
TLS with the standard library, for the transports over plain sockets.

Rule: OpenSSL verifies a member's chain of certificates, and `kvdb.common.certificates`
decides about its host name, as for the Twisted client.  No request is sent before both
have passed.
"""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from select import POLLIN, POLLOUT
from typing import Any, Final

from kvdb.client.network.exchange import raise_if_from_handler
from kvdb.client.network.trust import (
    Material,
    Reloader,
    Untrusted,
    bad_cacert,
    bad_pair,
)
from kvdb.common.late_imports import late_imports

NOT_READY: Final = (ssl.SSLWantReadError, ssl.SSLWantWriteError)
"""The errors with which a TLS socket says that it would block."""

Contexts = Reloader[ssl.SSLContext]
"""The source of the context for each new connection."""


def system_contexts() -> Contexts:
    """Return the contexts of a client that trusts the system's CAs."""
    return Reloader(context_of, {"cacert": None, "cert": None, "key": None}, {})


def context_of(
    cacert: bytes | None, cert: bytes | None, key: bytes | None
) -> ssl.SSLContext:
    """
    Create the context for a client's trusted CAs, certificate and key, all in PEM.

    @raise ValueError: a certificate or the key is invalid.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # `shake_hands` does, and can say which names it saw
    context.verify_mode = ssl.CERT_REQUIRED
    material = Material.read(cacert, cert, key)
    if cert is not None:
        chain = b"\n".join(material.chain)
        try:
            with _as_file(chain) as certfile, _as_file(material.key) as keyfile:
                # Without a password, OpenSSL would ask for one on the terminal.
                context.load_cert_chain(certfile, keyfile, password=b"")
        except OSError as error:
            raise_if_from_handler(error)
            raise bad_pair(cert, key) from None
    if cacert is not None:
        try:
            context.load_verify_locations(cadata=b"\n".join(material.cas).decode())
        except (ssl.SSLError, TypeError, ValueError):  # the last two: it is not ASCII
            raise bad_cacert(cacert) from None
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    for file in material.ca_files:
        try:
            context.load_verify_locations(cafile=file)
        except OSError as error:  # OpenSSL too ignores a default that it cannot load
            raise_if_from_handler(error)
    for directory in material.ca_directories:
        context.load_verify_locations(capath=directory)
    return context


@contextmanager
def _as_file(pem: bytes) -> Iterator[str]:
    """
    Yield a path from which `pem` can be read once.  `ssl` loads a key only by its path,
    and a pipe keeps the key off the disk.
    """
    reader, writer = os.pipe()
    try:
        try:
            os.set_blocking(writer, False)
            if os.write(writer, pem + b"\n") <= len(pem):
                raise ValueError(
                    "cert and key: longer than a pipe of this system holds"
                )
        finally:
            os.close(writer)
        yield f"/dev/fd/{reader}"
    finally:
        os.close(reader)


def wrap(context: ssl.SSLContext, plain: socket.socket, host: str) -> ssl.SSLSocket:
    """Turn a connected socket into a TLS socket, which must then `shake_hands`."""
    return context.wrap_socket(
        plain, server_hostname=host.removesuffix("."), do_handshake_on_connect=False
    )


def shake_hands(secured: ssl.SSLSocket, host: str) -> int:
    """
    Continue the handshake, and return the `poll` events that it waits for; 0 once the
    member is verified.

    @raise NoResponse: the member's certificate is not trusted.
    @raise OSError: the handshake has failed for another reason.
    """
    try:
        secured.do_handshake()
    except ssl.SSLWantReadError:
        return POLLIN
    except ssl.SSLWantWriteError:
        return POLLOUT
    except ssl.SSLCertVerificationError as error:
        raise Untrusted.by_openssl(error.verify_code).no_response() from None
    try:
        certificate: dict[str, Any] = secured.getpeercert() or {}
    except (ValueError, ssl.SSLError):
        raise Untrusted("cannot be read").no_response() from None
    names = certificate.get("subjectAltName", ())
    if not _names_exactly(names, host):
        # Only wildcards and errors need this module, which is slow to import.
        with late_imports:
            from kvdb.common.certificates import shown_names, valid_for

        if not valid_for(names, host):
            shown = shown_names(names, b"not a host name")
            raise Untrusted.for_hosts(shown).no_response()
    return 0


def _names_exactly(names: Sequence[tuple[str, str]], host: str) -> bool:
    """Whether `host` itself is one of the alternative `names` of a certificate."""
    try:
        address = ip_address(host)
    except ValueError:
        return ("DNS", host.removesuffix(".")) in names
    with suppress(ValueError):
        addresses = (name.strip() for kind, name in names if kind == "IP Address")
        return address in map(ip_address, addresses)
    return False
