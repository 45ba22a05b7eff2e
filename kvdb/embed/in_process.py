"""
A member as a service in a Twisted application's own tree.

The child process of `kvdb.embed.start` runs this service too.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Final

from attrs import evolve
from twisted.application.service import Service
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvdb.core.peer.addresses import url_of
from kvdb.core.store.membership.peer_urls import read_url
from kvdb.embed.guest_host import GuestHost
from kvdb.embed.options import EmbeddedOptions, with_keywords
from kvdb.embed.ports import reserve_port
from kvdb.embed.reports import Exit, Listening, StartError
from kvdb.embed.trust import client_settings
from kvdb.server.config.listen_urls import advertised_url
from kvdb.server.config.settings import Settings
from kvdb.server.logs.events import Log
from kvdb.server.logs.queue import LogQueue
from kvdb.server.preflight import StartupError, check, connection_capacity
from kvdb.server.service import Kvdb

if TYPE_CHECKING:
    from kvdb.client import Client

log = Logger(namespace="kvdb.server")

READY_POLL_SECONDS: Final = 0.02
"""How often `MemberService.when_ready` checks whether the member is ready."""

LOOPBACK: Final = "127.0.0.1"
"""The address of a peer port that the system chooses."""


class MemberService(Service):
    """
    A Twisted service that runs one member, and changes nothing else in the process.

    Create it with `kvdb.embed.service`.  After a fatal error only this service stops.

    @param log_queue: the queue of the process's log, if kvdb writes that log.
    """

    def __init__(
        self, reactor: Any, options: EmbeddedOptions, log_queue: LogQueue | None = None
    ) -> None:
        self._reactor = reactor
        self._options = options
        self._log_queue = log_queue
        self._host: GuestHost | None = None
        self._tree: Kvdb | None = None
        self._listening: Listening | None = None
        self._exit: Exit | None = None
        self._pending_stop: IDelayedCall | None = None
        self._stop_waiters: list[Deferred[Exit]] = []

    @property
    def listening(self) -> Listening:
        """The addresses and TLS files of the member, once the service has started."""
        if self._listening is None:
            raise RuntimeError("the member's service has not been started")
        return self._listening

    @property
    def url(self) -> str:
        """The member's URL for clients, once the service has started."""
        return self.listening.url

    @property
    def peer_url(self) -> str:
        """The member's URL for other members, once the service has started."""
        return self.listening.peer_url

    @property
    def exit(self) -> Exit | None:
        """Why the member has stopped or could not start; None while it runs."""
        return self._exit

    def client(self, **settings: Any) -> Client:
        """Create a Twisted client of this member; `settings` are those of `Client`."""
        from kvdb.client import Client

        settings = client_settings(self.listening, settings)
        return Client(self._reactor, self.url, **settings)

    def startService(self) -> None:
        """
        Open the member's data and ports.

        @raise StartError: the member cannot start.
        @raise RuntimeError: the member is running, or has not finished stopping.
        """
        if self._tree is not None:
            raise RuntimeError("the member's service is running or still stopping")
        self._exit = None
        with ExitStack() as reservations:
            settings = self._checked_settings(reservations)
            self._host = GuestHost(self._reactor, self._stop_by_itself, settings.memory)
            queue = self._log_queue
            tree = Kvdb(
                settings, self._host, None if queue is None else Log(queue, None)
            )
            self._tree = tree
            super().startService()
            try:
                tree.startService()
            except BaseException:
                self.stopService()
                raise
        if self.exit is not None:
            self.stopService()
            raise StartError(self.exit.reason)
        self._listening = _describe(tree, settings)
        for line in self._options.parsed.notes():
            log.info("{line}", line=line)
        for line in self._options.parsed.warnings():
            log.warn("{line}", line=line)

    def _checked_settings(self, reservations: ExitStack) -> Settings:
        settings = self._options.parsed.settings()
        settings = evolve(settings, room_for_connections=connection_capacity())
        if not self._options.has_cluster:
            port = reservations.enter_context(reserve_port(LOOPBACK)).getsockname()[1]
            url = url_of(read_url(settings.peer_url)[0], LOOPBACK, port)
            settings = evolve(
                settings, cluster={settings.node_id: url}, has_automatic_peer_port=True
            )
        try:
            return check(settings)
        except StartupError as error:
            self._exit = Exit(with_keywords(str(error)))
            raise StartError(self._exit.reason) from None

    def _stop_by_itself(self, why: str) -> None:
        tree = self._tree
        if self._exit is not None or tree is None:
            return
        self._exit = Exit(with_keywords(why), tree.is_excluded())
        # The caller is in the middle of the member's work, which must finish first.
        if self.running:
            self._pending_stop = self._reactor.callLater(0, self.stopService)

    def stopService(self) -> Deferred[Exit]:
        """Hand over leadership, finish the requests in flight, and close the data."""
        if self._pending_stop is not None and self._pending_stop.active():
            self._pending_stop.cancel()
        stopped = (
            self.when_stopped() if self._tree is not None else succeed(self._ending())
        )
        if self.running and self._tree is not None:
            super().stopService()
            self._tree.stopService().addBoth(self._stopped)
        return stopped

    def _ending(self) -> Exit:
        return self._exit or Exit("the member was stopped")

    def _stopped(self, result: object) -> object:
        self._tree = self._host = None
        ending = self._exit = self._ending()
        waiters, self._stop_waiters = self._stop_waiters, []
        for waiter in waiters:
            waiter.callback(ending)
        return result

    def when_stopped(self) -> Deferred[Exit]:
        """Return a Deferred that fires with the reason once the member has stopped."""
        if self._tree is None and self._exit is not None:
            return succeed(self._exit)
        self._stop_waiters.append(Deferred(self._stop_waiters.remove))
        return self._stop_waiters[-1]

    def when_ready(self) -> Deferred[None]:
        """
        Return a Deferred that fires when the member can serve reads and writes, or
        fails with `StartError` if the member stops first.
        """
        return Deferred.fromCoroutine(self._wait_until_ready())

    async def _wait_until_ready(self) -> None:
        while self._exit is None:
            node = None if self._tree is None else self._tree.node_service.node
            if node is not None and node.is_ready():
                return
            await deferLater(self._reactor, READY_POLL_SECONDS)
        raise StartError(self._exit.reason)

    def reload(self) -> None:
        """Read the certificates and the access file again at once."""
        for handler in self._host.hangup_handlers if self._host else ():
            handler()


def _describe(tree: Kvdb, settings: Settings) -> Listening:
    """Return the addresses and TLS files of the started member `tree`."""
    peer_url, bound = tree.node_service.peer_url, tree.http.client_listeners
    assert peer_url is not None, "the member has started"
    own_host = read_url(peer_url)[1]
    same_ports = {"port": str(bound[0].port)}
    if not bound[0].origin.startswith("--port"):
        urls = ",".join(one.url(one.host) for one in bound)
        same_ports = {"listen_client_urls": urls}
    tls, peer_tls = settings.tls, settings.peer_tls
    ca_files: list[str | None] = []
    client_files = []
    if tls is not None:
        ca_files = [tls.cert, tls.ca, peer_tls.ca if peer_tls else None]
        is_open = tree.security.guard.access is None
        if tls.client_cert_auth or (tls.ca is not None and is_open):
            # A peer certificate is always valid for the client's side of a connection.
            own = peer_tls if peer_tls and peer_tls.ca == tls.ca else tls
            client_files = [own.cert, own.key]
    return Listening(
        url=advertised_url(bound, own_host) or bound[0].url(own_host),
        peer_url=peer_url,
        addresses=[(one.address, one.port) for one in bound if not one.path],
        same_ports=same_ports,
        ca_files=[path for path in ca_files if path],
        client_files=client_files,
        login_suffices=tls is not None and not tls.client_cert_auth,
    )
