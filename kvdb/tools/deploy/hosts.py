"""
Validates the host names and IP addresses of a cluster's machines.

Rule: a host that is accepted here is safe as part of a file name and as an argument of
`ssh`, and is one that TLS clients in Python, Go and curl can match with a certificate.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from kvdb.tools.deploy.errors import DeployError

MAX_HOST_CHARACTERS: Final = 230
"""The longest host name.  A directory named after it must fit in 255 bytes."""

_MAX_LABEL_CHARACTERS: Final = 63
_DNS_LABEL: Final = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")
_NUMERIC_LABEL: Final = re.compile(r"[0-9]+|0x[0-9a-f]*")


def address_of(host: str) -> IPv4Address | IPv6Address | None:
    """Return the IP address that `host` spells, or None if `host` is a name."""
    try:
        return ip_address(host)
    except ValueError:
        return None


def parse_host(text: str) -> str:
    """
    Return a machine's host name or IP address in its usual form, without brackets.

    @raise DeployError: other machines could not reach a member at `text`.
    """
    is_bracketed = text.startswith("[") and text.endswith("]")
    address = address_of(text[1:-1] if is_bracketed else text)
    problem = _name_problem(text) if address is None else _address_problem(address)
    if problem:
        raise DeployError(f"{text!r} cannot be a machine's host: {problem}")
    return text.lower().removesuffix(".") if address is None else str(address)


def parse_hosts(texts: Sequence[str]) -> list[str]:
    """
    Return the hosts of a new cluster's machines in their usual form.

    @raise DeployError: a host is invalid or repeated, or cannot reach another one.
    """
    hosts = [parse_host(text) for text in texts]
    for host in hosts:
        if hosts.count(host) > 1:
            raise DeployError(
                f"{host} is named twice: each member needs its own host (to try a"
                " cluster on one machine, use 127.0.0.1 127.0.0.2 127.0.0.3)"
            )
    local = [host for host in hosts if is_local(host)]
    if 0 < len(local) < len(hosts):
        raise DeployError(
            f"the other machines cannot reach {local[0]}, which is a loopback address:"
            " use that machine's address on the network"
        )
    return hosts


def is_local(host: str) -> bool:
    """Whether `host` means the machine itself on every machine."""
    address = address_of(host)
    if address is None:
        return host.rpartition(".")[2] == "localhost"
    return address.is_loopback


def bracketed(host: str) -> str:
    """Return `host` as URLs and `scp` need it: an IPv6 address in brackets."""
    return f"[{host}]" if ":" in host else host


def _address_problem(address: IPv4Address | IPv6Address) -> str | None:
    if address.is_unspecified:
        return "it stands for all addresses; use the one that other machines connect to"
    if address.is_multicast or address == IPv4Address("255.255.255.255"):
        return "it is a multicast or broadcast address"
    if isinstance(address, IPv6Address):
        if address.ipv4_mapped is not None:
            return f"write it as {address.ipv4_mapped}"
        if address.scope_id is not None or address.is_link_local:
            return "a link-local address needs a zone, which differs between machines"
    return None


def _name_problem(text: str) -> str | None:
    if not text.isascii():
        return "write an international name in its ASCII form, which has xn--"
    if "," in text:
        return "separate hosts by spaces"
    if "://" in text or re.search(r"^[^:]*:\d+$|\]:\d+$", text):
        return "leave out the scheme and the port, and see --port and --peer-port"
    if "@" in text:
        return "leave out the user, and set it in ~/.ssh/config"
    labels = text.lower().removesuffix(".").split(".")
    if len(text) > MAX_HOST_CHARACTERS:
        return f"it is longer than {MAX_HOST_CHARACTERS} characters"
    if max(map(len, labels)) > _MAX_LABEL_CHARACTERS:
        return f"a part between dots is longer than {_MAX_LABEL_CHARACTERS} characters"
    if not all(map(_DNS_LABEL.fullmatch, labels)):
        return "use an IP address, or a name of letters, digits, hyphens and dots"
    # Resolvers read names such as 10.1 and 0x7f000001 as addresses, and TLS does not.
    if _NUMERIC_LABEL.fullmatch(labels[-1]):
        return "it is not a valid IP address"
    return None
