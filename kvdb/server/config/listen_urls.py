"""
The places at which a member listens for clients, probes and scrapers, and their URLs.

`http://HOST:PORT` and `https://HOST:PORT` are TCP ports.  `unix://PATH` and
`unixs://PATH` are Unix sockets, without and with TLS.
"""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Sequence
from typing import Final

from attrs import frozen
from twisted.python.usage import UsageError

from kvdb.core.peer.addresses import is_loopback, url_of

MAX_LISTENERS: Final = 32
"""The maximum number of URLs in `--listen-client-urls` or `--listen-metrics-urls`."""

MAX_SOCKET_PATH_BYTES: Final = 107
"""The longest path of a Unix socket, see unix(7)."""

_TCP: Final = re.compile(
    r"(?:\[([0-9a-f:.]+(?:%[\w.-]+)?)\]|([\w.-]+)):([0-9]{1,5})/?",
    re.ASCII | re.IGNORECASE,
)


def is_unspecified(host: str) -> bool:
    """Whether `host` stands for all addresses of this machine."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


@frozen(slots=True, kw_only=True)
class Listener:
    """
    A TCP port or a Unix socket at which a member listens.

    @ivar origin: the option and value that configured the listener, for messages.
    @ivar host, port: as configured; port 0 stands for any.  Unused for a Unix socket.
    @ivar path: the absolute path of a Unix socket; empty for a TCP port.
    @ivar address: the IP address that `host` resolves to; empty until that is known.
    """

    origin: str
    has_tls: bool = False
    host: str = ""
    port: int = 0
    path: str = ""
    address: str = ""

    @property
    def is_on_loopback(self) -> bool:
        """Whether the listener is a TCP port that only this machine can reach."""
        return not self.path and is_loopback(self.address or self.host)

    @property
    def is_local(self) -> bool:
        """Whether the listener is a Unix socket or a TCP port on a loopback address."""
        return bool(self.path) or self.is_on_loopback

    @property
    def is_everywhere(self) -> bool:
        """Whether the listener accepts connections on all addresses of this machine."""
        return is_unspecified(self.address or self.host)

    def url(self, own_host: str) -> str:
        """
        Return the listener's URL.  If it listens on all addresses, the URL's host is
        `own_host`.
        """
        if self.path:
            return f"{'unixs' if self.has_tls else 'unix'}://{self.path}"
        host = own_host if self.is_everywhere else self.host
        return url_of("https" if self.has_tls else "http", host, self.port)

    def overlaps(self, other: Listener) -> bool:
        """
        Whether this listener and `other`, both resolved, need the same port or file.
        """
        if self.path or other.path:
            return self.path == other.path
        if not self.port or self.port != other.port:
            return False
        addresses = self.address, other.address
        is_one_family = (":" in self.address) == (":" in other.address)
        return self.address == other.address or (
            is_one_family and any(map(is_unspecified, addresses))
        )


def client_listeners(urls: Sequence[str]) -> list[Listener]:
    """
    Parse the URLs of `--listen-client-urls`.

    @raise ValueError: a URL is invalid, or there are too many.
    """
    return _parse_all(urls, "--listen-client-urls")


def metrics_listeners(urls: Sequence[str]) -> list[Listener]:
    """
    Parse the URLs of `--listen-metrics-urls`.

    @raise ValueError: a URL is invalid or uses TLS, or there are too many.
    """
    listeners = _parse_all(urls, "--listen-metrics-urls")
    if any(one.has_tls for one in listeners):
        raise ValueError(
            "only http:// and unix:// are supported; for TLS, use /health and /metrics"
            " of a client URL"
        )
    return listeners


def check_certificate(listeners: Sequence[Listener], has_certificate: bool) -> None:
    """
    Check that `--cert-file` is given exactly if a client listener uses TLS.

    @raise UsageError: the certificate is missing, or would have no effect.
    """
    secured = [one for one in listeners if one.has_tls]
    if secured and not has_certificate:
        raise UsageError(f"--cert-file: required by {secured[0].origin}")
    if has_certificate and not secured:
        raise UsageError(
            "--cert-file: would have no effect, as no URL in --listen-client-urls is"
            " https:// or unixs://"
        )


def advertised_url(listeners: Sequence[Listener], own_host: str) -> str:
    """
    Return the URL to advertise to clients: that of the first listener that other
    machines can reach, or else of the first TCP port.  Empty if there are only Unix
    sockets.
    """
    ports = [one for one in listeners if not one.path]
    return min(ports, key=lambda one: one.is_local).url(own_host) if ports else ""


def _parse_all(urls: Sequence[str], option: str) -> list[Listener]:
    if len(urls) > MAX_LISTENERS:
        raise ValueError(f"has {len(urls)} URLs; the limit is {MAX_LISTENERS}")
    return [parse_listen_url(url, f"{url} in {option}") for url in urls]


def parse_listen_url(url: str, origin: str) -> Listener:
    """
    Parse one URL to listen at; `origin` names it in later messages.

    @raise ValueError: the URL is invalid.
    """
    scheme, _, rest = url.partition("://")
    scheme = scheme.lower()
    if scheme in ("unix", "unixs") and rest and rest.isprintable():
        return Listener(origin=origin, has_tls=scheme == "unixs", path=_path(rest))
    found = _TCP.fullmatch(rest)
    if scheme not in ("http", "https") or found is None or int(found[3]) >> 16:
        raise ValueError(
            f"{url[:200]!r} is not http://HOST:PORT, https://HOST:PORT, unix://PATH or"
            " unixs://PATH"
        )
    host, port = found[1] or found[2], int(found[3])
    return Listener(origin=origin, has_tls=scheme == "https", host=host, port=port)


def _path(text: str) -> str:
    # Absolute, because twistd changes the current directory before the member starts.
    path = os.path.abspath(text)
    length = len(os.fsencode(path))
    if length > MAX_SOCKET_PATH_BYTES:
        raise ValueError(
            f"the path {path[:200]!r} has {length} bytes; the limit for a Unix socket"
            f" is {MAX_SOCKET_PATH_BYTES}"
        )
    return path
