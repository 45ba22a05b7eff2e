"""
The step of a member's first start in which it learns its id from the cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, cast

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort, IProtocolFactory
from twisted.logger import Logger

from kvdb.core.peer.addresses import parse_peer_url, tcp_dial
from kvdb.core.peer.handshake import MemberIdentity
from kvdb.core.peer.joining import IdFinder
from kvdb.core.raft.messages import NO_NODE
from kvdb.server.config.new_cluster import advice_without_data
from kvdb.server.config.settings import Settings
from kvdb.server.host import Host
from kvdb.server.preflight import StartupError, cannot_listen
from kvdb.server.security import Security
from kvdb.server.storage_services import LogService

log = Logger(namespace="kvdb.server")


def listen_at_peer_url(
    host: Host, settings: Settings, security: Security, factory: IProtocolFactory
) -> IListeningPort:
    """
    Listen at the peer URL in the options of a member whose node does not run yet.

    @raise StartupError: the port cannot be opened.
    """
    url = settings.peer_url
    address, port = settings.peer_listen_address(*parse_peer_url(url))
    try:
        listening = host.reactor.listenTCP(
            port, security.for_members(url, factory), interface=host.address_of(address)
        )
    except CannotListenError as error:
        why = cannot_listen(error.socketError)
        raise StartupError(f"--peer-url {url}: {why}") from error
    return cast(IListeningPort, listening)


class JoinService(Service):
    """
    The service that finds the id of a member whose log has none, and records it there.
    It does nothing if the id is known.

    @ivar learned: None if the id was known at the start.  Otherwise it fires once the
        id is recorded, or fails with the reason why the member cannot join.
    @param member_urls: returns the peer URLs of members beyond those in `--cluster`.
    """

    learned: Deferred[None] | None = None
    _finder: IdFinder | None = None

    def __init__(
        self,
        host: Host,
        settings: Settings,
        security: Security,
        log_service: LogService,
        member_urls: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        self._member_urls = member_urls
        self._host = host
        self._settings = settings
        self._security = security
        self._log_service = log_service

    @property
    def waiting_for(self) -> str | None:
        """What the member is waiting for, as a message; None once it has its id."""
        return None if self._finder is None else self._finder.waiting_for

    def startService(self) -> None:
        """Begin to wait for the member's id, unless the log has one."""
        super().startService()
        identity = self._log_service.identity
        if identity.node_id != NO_NODE:
            return
        reactor, url = self._host.reactor, self._settings.peer_url
        finder = IdFinder(
            reactor,
            url,
            identity.instance_id,
            [*self._settings.cluster.values(), *self._member_urls()],
            partial(listen_at_peer_url, self._host, self._settings, self._security),
            self._security.dial(tcp_dial(reactor)),
            self._security.authenticator(url),
            # With a token, this member would found a new cluster only by its own file.
            # Another member's file may be one that a mount had hidden.
            needs_data=self._settings.cluster_token is not None
            or (identity.is_rejoining and self._settings.node.rejoin),
            advice=advice_without_data(self._settings),
        )
        finder.startService()
        self._finder = finder
        self.learned = finder.result.addCallback(self._adopt)

    def _adopt(self, found: MemberIdentity) -> None:
        if self.running:
            self._log_service.adopt(found.node_id, found.cluster_id)
            self._finder = None
            log.info(
                "joining cluster {cluster:016x} as member {node}",
                cluster=found.cluster_id,
                node=found.node_id,
            )

    def stopService(self) -> Deferred[Any] | None:
        """Stop waiting for the id."""
        super().stopService()
        return None if self._finder is None else self._finder.stopService()
