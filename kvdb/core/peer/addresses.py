"""
Peer URLs, and the endpoints that they stand for.

A member's peer URL is `http://host:port`, the form of the original kvdb, or
`tcp://host:port`, which means the same; or `https://host:port`, the same over TLS. A
`Dial`, supplied to `Peers`, turns a URL into an endpoint.  This module has the one for
plain TCP; others add encryption or a simulated network.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable
from typing import Final, cast

from twisted.internet.interfaces import IReactorTCP, IStreamClientEndpoint

from kvdb.common.host_endpoint import HostEndpoint
from kvdb.core.store.membership.peer_urls import MAX_URL_BYTES, SCHEMES, read_url

Dial = Callable[[str], IStreamClientEndpoint]
"""A function that returns the endpoint for connecting to a peer URL."""

MAX_PORT_DIGITS: Final = 8
"""
The most digits in the port of a peer URL.  It exceeds five because earlier releases
accepted leading zeros.
"""

DIAL_SECONDS: Final = 3.0
"""Seconds to wait for a TCP connection to another member."""


def parse_peer_url(url: str) -> tuple[str, int]:
    """
    Parse a member's peer URL into its host and port.

    This function is more lenient than `url_problem`, which validates new URLs, so that
    members whose URLs an earlier release accepted can still be dialled.

    @raise ValueError: the URL cannot be dialled.
    """
    scheme, host, port = read_url(url)
    if (
        scheme in SCHEMES
        and host
        and 0 < len(port) <= MAX_PORT_DIGITS
        and port.isascii()
        and port.isdigit()
        and url.isascii()
        and url.isprintable()
        and len(url) <= MAX_URL_BYTES
        and 0 < int(port) < 1 << 16
    ):
        return host, int(port)
    raise ValueError(f"{url!a} cannot be dialled")


def url_of(scheme: str, host: str, port: int) -> str:
    """Build a URL; an IPv6 address in it gets brackets (RFC 3986, section 3.2.2)."""
    return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"


def is_secured(url: str) -> bool:
    """
    Whether the peer URL `url` requires TLS, that is, whether its scheme is `https`.
    """
    return read_url(url)[0] == "https"


def tcp_dial(reactor: IReactorTCP, timeout: float = DIAL_SECONDS) -> Dial:
    """
    Create a `Dial` that connects to members over plain TCP.

    @param timeout: the seconds that one attempt to connect may take.
    """

    def dial(url: str) -> IStreamClientEndpoint:
        host, port = parse_peer_url(url)
        return cast(IStreamClientEndpoint, HostEndpoint(reactor, host, port, timeout))

    return dial


def is_loopback(host: str) -> bool:
    """Whether `host` is reachable only from this machine."""
    try:
        address = ipaddress.ip_address(host)
        return (getattr(address, "ipv4_mapped", None) or address).is_loopback
    except ValueError:
        return host == "localhost"
