"""
Verification of the other side's certificate, for members and for the client.

Rules:

* Host names are checked here, because Twisted's own check accepts a certificate without
  any name: it does not handle `CertificateError`.
* Each name in a certificate is checked alone: an invalid one matches nothing, and does
  not affect the others.
* A host name with a trailing dot is the same name as without it.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

from cryptography import x509
from cryptography.x509.oid import NameOID
from service_identity import CertificateError
from service_identity.hazmat import DNS_ID, DNSPattern

MAX_SHOWN_NAMES: Final = 10
"""Maximum number of a certificate's names in a message."""

MAX_SHOWN_BYTES: Final = 255
"""
The maximum length of a certificate's name in a message, which is the maximum length of
a host name (RFC 1035, 2.3.4).
"""


def common_name(certificate: x509.Certificate) -> str | None:
    """
    Return the common name of a certificate's subject; None if it has none.

    Of several, this is the last one in the certificate, as in etcd (Go's `pkix.Name`).
    That is the most specific one, and the first in the notation of RFC 4514: `alice` in
    `CN=alice,CN=Users,DC=example`.
    """
    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[-1].value) if names else None


def valid_for(certificate: x509.Certificate, host: str) -> bool:
    """Whether a certificate's subject alternative names hold `host` (RFC 9525)."""
    try:
        names = _alternative_names(certificate)
        if _is_address(host):
            # The zone of an IPv6 address means something on this machine only.
            return x509.IPAddress(ip_address(host.partition("%")[0])) in names
        wanted = DNS_ID(host.removesuffix("."))
    except ValueError:
        return False
    patterns = (_pattern(name) for name in names if isinstance(name, x509.DNSName))
    return any(one is not None and wanted.verify(one) for one in patterns)


def shown_names(certificate: x509.Certificate, other: bytes = b"") -> list[bytes]:
    """
    Return the first `MAX_SHOWN_NAMES` alternative names of a certificate, unescaped,
    for a message.  A DNS name that can match no host, such as an IP address, is marked
    as invalid.

    @param other: the text to show for a name that is neither a DNS name nor an address.
    @raise ValueError: the certificate's names cannot be read.
    """
    names = []
    ordered = sorted(  # host names first, and addresses last
        _alternative_names(certificate),
        key=lambda one: isinstance(one, x509.IPAddress) - isinstance(one, x509.DNSName),
    )
    for name in ordered[:MAX_SHOWN_NAMES]:
        shown = other
        if isinstance(name, x509.DNSName | x509.IPAddress):
            shown = str(name.value).encode().lower()
        if isinstance(name, x509.DNSName) and _pattern(name) is None:
            shown = b"the invalid DNS name " + shown
        if shown:
            names.append(shown[:MAX_SHOWN_BYTES])
    return names


def _alternative_names(certificate: x509.Certificate) -> list[x509.GeneralName]:
    """
    Return the subject alternative names of a certificate.

    @raise ValueError: the certificate's names cannot be read.
    """
    try:
        extensions = certificate.extensions
        found = extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return []
    except (x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        raise ValueError(str(error)) from None
    return list(found.value)


def _pattern(name: x509.DNSName) -> DNSPattern | None:
    """
    Return the pattern of hosts that a certificate's DNS name matches; None if the name
    is invalid.
    """
    try:
        return DNSPattern.from_bytes(name.value.removesuffix(".").encode())
    except CertificateError:
        return None


def server_name(host: str) -> str | None:
    """
    Return the name that a TLS client sends to ask for `host`: none for an address, and
    otherwise the name without a trailing dot (RFC 6066, section 3).
    """
    return None if _is_address(host) else host.removesuffix(".")


def _is_address(host: str) -> bool:
    try:
        ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True
