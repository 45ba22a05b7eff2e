"""
Verification of the other side's certificate, for members and for the client.

Rules:

* Host names are checked here, because Twisted's own check accepts a certificate without
  any name: it does not handle `CertificateError`.
* Each name in a certificate is checked alone: an invalid one matches nothing, and does
  not affect the others.
* A host name with a trailing dot is the same name as without it.
* Matching needs no `cryptography`, which the one-file `kvdbctl` lacks.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from service_identity.exceptions import CertificateError
from service_identity.hazmat import DNS_ID, DNSPattern

if TYPE_CHECKING:
    from cryptography import x509

Names = Sequence[tuple[str, str]]
"""The kinds and texts of a certificate's alternative names, as `ssl` gives them."""

_DNS: Final = "DNS"
_ADDRESS: Final = "IP Address"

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
    from cryptography.x509.oid import NameOID

    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[-1].value) if names else None


def valid_for(certificate: x509.Certificate | Names, host: str) -> bool:
    """Whether a certificate's subject alternative names hold `host` (RFC 9525)."""
    try:
        names = _alternative_names(certificate)
        if _is_address(host):
            # The zone of an IPv6 address means something on this machine only.
            return (_ADDRESS, str(ip_address(host.partition("%")[0]))) in names
        wanted = DNS_ID(host.removesuffix("."))
    except ValueError:
        return False
    patterns = (_pattern(name) for kind, name in names if kind == _DNS)
    return any(one is not None and wanted.verify(one) for one in patterns)


def shown_names(
    certificate: x509.Certificate | Names, other: bytes = b""
) -> list[bytes]:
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
        key=lambda one: (one[0] == _ADDRESS) - (one[0] == _DNS),
    )
    for kind, name in ordered[:MAX_SHOWN_NAMES]:
        shown = name.encode().lower() if kind in (_DNS, _ADDRESS) else other
        if kind == _DNS and _pattern(name) is None:
            shown = b"the invalid DNS name " + shown
        if shown:
            names.append(shown[:MAX_SHOWN_BYTES])
    return names


def _alternative_names(certificate: x509.Certificate | Names) -> Names:
    """
    Return the subject alternative names of a certificate.

    @raise ValueError: the certificate's names cannot be read.
    """
    if isinstance(certificate, Sequence):
        return [
            (
                kind,
                str(ip_address(name))
                if kind == _ADDRESS and _is_address(name)
                else name,
            )
            for kind, name in certificate
        ]
    from cryptography import x509

    try:
        extensions = certificate.extensions
        found = extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return []
    except (x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        raise ValueError(str(error)) from None
    kinds: dict[type, str] = {x509.DNSName: _DNS, x509.IPAddress: _ADDRESS}
    return [(kinds.get(type(name), ""), str(name.value)) for name in found.value]


def _pattern(name: str) -> DNSPattern | None:
    """
    Return the pattern of hosts that a certificate's DNS name matches; None if the name
    is invalid.
    """
    try:
        return DNSPattern.from_bytes(name.removesuffix(".").encode())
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
