"""
Translates `--listen-peer-urls` and the `--initial-*` flags.

etcd's members have names, and kvdb's have numbers.  The members of a new cluster are
numbered in the order of their names, so that each computes the same numbers from its
own `--initial-cluster`.  A member that joins learns its number from the cluster, and a
member with data reads it from there.

Rules: as in etcd, the `--initial-*` flags cannot prevent the start of a member that has
data.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from attrs import evolve

from kvdb.core.peer.addresses import is_secured, url_of
from kvdb.core.store.membership.peer_urls import read_url, url_problem
from kvdb.server.config.listen_urls import Listener, is_unspecified, parse_listen_url
from kvdb.server.config.option_parsers import parse_cluster
from kvdb.server.etcd_command.flags import FlagError
from kvdb.server.etcd_command.sources import Given
from kvdb.server.preflight import all_addresses

_DEFAULT_PEER_PORT: Final = 2380


def listeners_in(given: Given) -> list[Listener]:
    """
    Parse a list of URLs to listen at, with the meaning that Go gives to their hosts.

    @raise FlagError: a URL is invalid.
    """
    listeners = []
    for url in dict.fromkeys(map(str.strip, given.value.split(","))):
        try:
            listener = parse_listen_url(url, given.origin)
        except ValueError as error:
            raise FlagError(f"{given.origin}: {error}") from None
        if listener.host == "localhost":
            listener = evolve(listener, host="127.0.0.1")
        elif listener.is_everywhere:  # in Go, 0.0.0.0 includes IPv6
            listener = evolve(listener, host=all_addresses())
        if listener not in listeners:
            listeners.append(listener)
    return listeners


def scheme_problem(peer_url: str, listens_with_tls: bool) -> str | None:
    """
    Return an error message if `--listen-peer-urls` and the peer URL disagree on TLS.
    In etcd the former decides whether a member's port has TLS, and in kvdb the latter.
    """
    if is_secured(peer_url) == listens_with_tls:
        return None
    return (
        f"--listen-peer-urls must have the scheme of this member's peer URL, {peer_url}"
    )


class PeerFlags:
    """
    The flags that say who the members are, and where this one listens for the others.

    @param warn: called with each warning.
    @raise FlagError: `--listen-peer-urls` is invalid.
    """

    def __init__(
        self, flags: Mapping[str, Given], name: str, warn: Callable[[str], None]
    ) -> None:
        self._flags = flags
        self._name = name
        self._warn = warn
        self.listener = self._choose_listener()

    def options(self, has_data: bool) -> dict[str, str | bool]:
        """
        Return kvdb's options for these flags.

        @param has_data: whether the member has been started before, or was restored.
        @raise FlagError: the member has no data, and the flags are invalid.
        """
        options: dict[str, str | bool] = {
            "listen-peer-host": self.listener.host,
            "listen-peer-port": str(self.listener.port),
        }
        try:
            # Also with data: a first start that was interrupted is completed only if
            # it gets the same cluster again.
            return options | self._initial_options()
        except FlagError:
            if not has_data:
                raise
        # --join, so that incomplete data can never turn into a new cluster.
        url = self._default_url
        return options | {"cluster": url, "peer-url": url, "join": True}

    @property
    def _default_url(self) -> str:
        scheme = "https" if self.listener.has_tls else "http"
        return url_of(scheme, "localhost", _DEFAULT_PEER_PORT)

    def _choose_listener(self) -> Listener:
        default = Given(f"http://localhost:{_DEFAULT_PEER_PORT}", "--listen-peer-urls")
        given = self._flags.get("listen-peer-urls", default)
        listeners = [one for one in listeners_in(given) if not one.path]
        if not listeners:
            raise FlagError(f"{given.origin}: members cannot use Unix sockets")
        advertised = self._flags.get("initial-advertise-peer-urls", default)
        _, host, port = read_url(min(advertised.value.split(",")))
        best = max(
            listeners,
            key=lambda one: (str(one.port) == port, one.host == host, not one.is_local),
        )
        if "," in given.value:
            self._warn(
                f"{given.origin}: a member listens for its peers at one URL, which is"
                f" {best.url(best.host)}"
            )
        return best

    def _initial_options(self) -> dict[str, str | bool]:
        state = self._flags.get("initial-cluster-state", Given("new", ""))
        if state.value not in ("new", "existing"):
            raise FlagError(f"{state.origin}: {state.value!r} is not new or existing")
        members = self._members()
        is_joining = state.value == "existing"
        if is_joining:
            # Members that have not started yet all have the same, empty name.
            own = self._advertised() or self._listed(members)
            urls = list(dict.fromkeys([*(url for _, url in members), own]))
            if len(urls) == 1:
                raise FlagError(
                    f"{state.origin}: existing requires the other members in"
                    " --initial-cluster, as etcdctl member add prints them"
                )
        else:
            own = self._listed(members)
            self._check_advertised(own, members)
            urls = list(self._first_url_by_name(members).values())
        if why := scheme_problem(own, self.listener.has_tls):
            raise FlagError(why)
        try:
            parse_cluster(",".join(urls))
        except ValueError as error:
            raise FlagError(f"--initial-cluster: {error}") from None
        options: dict[str, str | bool] = {
            "cluster": ",".join(urls),
            "peer-url": own,
            "join": is_joining,
        }
        token = self._flags.get("initial-cluster-token")
        if token is not None and token.value != "etcd-cluster":  # etcd's default
            options["cluster-token"] = token.value
        return options

    def _members(self) -> list[tuple[str, str]]:
        """Return the names and peer URLs in `--initial-cluster`, sorted."""
        given = self._flags.get("initial-cluster")
        if given is None:
            return [(self._name, self._advertised() or self._default_url)]
        members = []
        for item in filter(None, map(str.strip, given.value.split(","))):
            name, equals, url = item.partition("=")
            if not equals:
                raise FlagError(f"{given.origin}: {item!r} is not NAME=URL")
            members.append((name, _peer_url(url, given.origin)))
        return sorted(members)

    def _first_url_by_name(self, members: list[tuple[str, str]]) -> dict[str, str]:
        urls: dict[str, str] = {}
        for name, url in members:
            if urls.setdefault(name, url) != url:
                self._warn(
                    f"--initial-cluster: a member has one peer URL, so {name}={url} is"
                    " ignored"
                )
        return urls

    def _advertised(self) -> str | None:
        given = self._flags.get("initial-advertise-peer-urls")
        if given is None:
            return None
        return min(_peer_url(url, given.origin) for url in given.value.split(","))

    def _listed(self, members: list[tuple[str, str]]) -> str:
        for name, url in members:
            if name == self._name:
                return url
        raise FlagError(f"--initial-cluster has no member {self._name!r} (--name)")

    def _check_advertised(self, own: str, members: list[tuple[str, str]]) -> None:
        advertised = self._advertised() or own
        # etcd resolves host names to compare them.  Here, a different host is an error
        # only if it is another member's, so that no start depends on a name server.
        is_of_another = advertised != own and advertised in dict(members).values()
        if is_of_another or read_url(advertised)[::2] != read_url(own)[::2]:
            raise FlagError(
                f"--initial-advertise-peer-urls has {advertised}, but --initial-cluster"
                f" has {self._name}={own}"
            )


def _peer_url(text: str, origin: str) -> str:
    """Return a peer URL of etcd as a valid one of kvdb."""
    url = text.strip().removesuffix("/")
    scheme, host, port = read_url(url)
    if is_unspecified(host):  # a connection to 0.0.0.0 reaches the same machine
        host = "[::1]" if ":" in host else "127.0.0.1"
        url = f"{scheme}://{host}:{port}"
    if port == "0":  # nobody can connect there, so this is a cluster's only member
        url = f"{url.removesuffix('0')}{_DEFAULT_PEER_PORT}"
    if problem := url_problem(url):
        raise FlagError(f"{origin}: {problem}")
    return url
