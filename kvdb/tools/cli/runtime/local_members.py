"""
Finds the members of this machine in their configuration files, such as
/etc/kvdb/1.toml, so that `kvdbctl` reaches them on a machine that has no profile.

Rules: only the few options that say where a member serves clients are read, because
importing the server's parser would take longer than most commands; a member's private
key is never used.
"""

from __future__ import annotations

import os
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from kvdb.client.network.addresses import CLIENT_PORT, endpoint_url
from kvdb.client.profile import (
    DEFAULT_ENDPOINTS,
    PROFILE_NAME,
    Profile,
    ProfileError,
    read_toml,
    unreadable,
)
from kvdb.common.saved_text import meant_path, plain_pem

MAX_MEMBER_FILE_BYTES: Final = 1 << 20
"""The most bytes that are read of a member's configuration file or certificate."""

_MEMBER_OPTIONS: Final = frozenset(
    {
        "id",
        "cluster",
        "peer-url",
        "port",
        "listen-host",
        "listen-client-urls",
        "data-dir",
    }
)
"""Options that tell a member's configuration from other files, like the access file."""

_DEFAULTS: Final = (DEFAULT_ENDPOINTS, f"http://0.0.0.0:{CLIENT_PORT}")
"""The listeners that serve the default endpoint."""

_LOOPBACK: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}
"""The loopback address for each address that stands for all of a machine's."""


class LocalMember(NamedTuple):
    """
    A member that is configured on this machine.

    @ivar path: its configuration file.
    @ivar url: the URL at which it serves clients.
    @ivar peers: the peer URLs of its cluster.
    @ivar options: the values in the file, by option name.
    """

    path: str
    url: str
    peers: frozenset[str]
    options: dict[str, Any]


class LocalMembers(NamedTuple):
    """
    The members that are configured in a directory.

    @ivar problems: a message for each file that may be a member's but cannot be used.
    """

    members: list[LocalMember]
    problems: list[str]

    def profile(self) -> Profile:
        """
        Return the members' client URLs and CA as a profile, empty without members.

        @raise ProfileError: the members belong to several clusters, and none of them
            serves the default endpoint.
        """
        if not self.members:
            return Profile()
        first = min(self.members, key=lambda one: one.url != DEFAULT_ENDPOINTS)
        others = [one for one in self.members if one is not first]
        strangers = [one for one in others if not one.peers & first.peers]
        if strangers and first.url != DEFAULT_ENDPOINTS:
            raise ProfileError(
                f"{first.path} and {strangers[0].path} belong to different clusters:"
                f" set --endpoints to {first.url} or {strangers[0].url}"
            )
        urls = [first.url, *(one.url for one in others if one not in strangers)]
        cacert = _ca_of(first.options) if first.url.startswith("https:") else None
        return Profile(first.path, tuple(dict.fromkeys(urls)), cacert)


def find_members(directory: str) -> LocalMembers:
    """Read the configuration files of members in `directory`, which need not exist."""
    found = LocalMembers([], [])
    try:
        names = sorted(os.listdir(directory))
    except PermissionError as error:
        return LocalMembers([], [unreadable(directory, error)])
    except OSError:
        return found
    for name in names:
        if not name.endswith(".toml") or name == PROFILE_NAME or name.startswith("."):
            continue
        path = os.path.join(directory, name)
        try:
            options = read_toml(path, MAX_MEMBER_FILE_BYTES, lambda _, value, __: value)
        except ProfileError as error:
            if not name.startswith("access"):
                found.problems.append(str(error))
            continue
        if _MEMBER_OPTIONS.isdisjoint(options):
            continue
        try:
            found.members.append(_member(path, options))
        except ValueError:
            found.problems.append(f"{path} does not say at which port clients connect")
    return found


def _member(path: str, options: dict[str, Any]) -> LocalMember:
    """
    Work out the client URL that a member's options lead to.

    @raise ValueError: the options are invalid, or name no fixed TCP port.
    """
    peers = {}
    cluster = _items(options.get("cluster", "http://127.0.0.1:12379"))
    for position, item in enumerate(cluster, 1):
        name, _, url = item.rpartition("=")
        peers[int(name or position)] = url.strip().rstrip("/")
    own = str(options.get("peer-url") or peers.get(int(str(options.get("id", 1))), ""))
    url = _client_url(options, urlsplit(own).hostname or "")
    return LocalMember(path, endpoint_url(url), frozenset(peers.values()), options)


def _client_url(options: dict[str, Any], peer_host: str) -> str:
    if "listen-client-urls" in options:
        urls = [urlsplit(url) for url in _items(options["listen-client-urls"])]
        ports = [url for url in urls if url.scheme in ("http", "https")]
        # A script that relies on the default endpoint must keep reaching it.
        best = min(ports, key=lambda url: url.geturl().rstrip("/") not in _DEFAULTS)
        scheme, host, port = best.scheme, best.hostname or "", best.port
    else:
        scheme = "https" if "cert-file" in options else "http"
        host = str(options.get("listen-host") or peer_host)
        port = options.get("port", CLIENT_PORT)
    host = host.strip("[]")
    if scheme == "http":
        host = _LOOPBACK.get(host, host)
    # The certificate has the names that clients use, and maybe no other address.
    elif "advertise-client-url" in options:
        return str(options["advertise-client-url"])
    elif host in _LOOPBACK:
        host = peer_host
    return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"


def _items(value: Any) -> list[str]:
    """Return the items of an option that is a string, an array or a table by id."""
    if isinstance(value, dict):
        value = [f"{key}={item}" for key, item in value.items()]
    text = ",".join(map(str, value)) if isinstance(value, list) else str(value)
    return text.replace(",", " ").split()


def _ca_of(options: dict[str, Any]) -> str | None:
    """
    Return the file with the CA of a member's certificate, or None if it is not known.

    A member is not configured with its own CA.  That is usually the one that it trusts
    for clients or for members, or `ca.crt` next to the certificate.  Some certificates
    are self-signed.
    """
    names = ("cert-file", "trusted-ca-file", "peer-trusted-ca-file")
    own, *trusted = (meant_path(str(options.get(name, ""))) for name in names)
    candidates = [*trusted, os.path.join(os.path.dirname(own), "ca.crt"), own]
    issuers = {certificate.issuer for certificate in _certificates(own)}
    for path in candidates:
        subjects = {certificate.subject for certificate in _certificates(path)}
        if path == own and len(subjects) > 1:
            break  # a chain, as public CAs issue it
        if subjects & issuers or (subjects and not issuers):
            return path
    return None


def _certificates(path: str) -> list[Any]:
    """Return the certificates in a PEM file, or none if it cannot be read."""
    from cryptography.x509 import load_pem_x509_certificates

    # A relative path starts at the member's working directory, which is not known here.
    if not os.path.isabs(path) or not os.path.isfile(path):
        return []
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_MEMBER_FILE_BYTES)
        return load_pem_x509_certificates(plain_pem(data))
    except (OSError, ValueError):
        return []
