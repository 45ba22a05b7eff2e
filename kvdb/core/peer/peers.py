"""
Communication with the other members.

`Peers` listens, keeps a `Link` to every member, and accepts their connections.  It is
the `Service` that the node uses; its `PeerHandler` is the node.

Rules:

* `Peers` has no policy: its handler knows who may connect and what a message means.
* One timer serves all connections.  Time, sockets and randomness are supplied by the
  caller: a simulator supplies its own.
* A member has one inbox, the newest.
* A peer that is admitted without being a member here (this node may be behind, or
  joining) is dialled at the URL that it gave, for as long as its own connection lasts.
* A member whose URL has changed keeps its connections, over which it learns that; it is
  dialled at the new URL and the former one once they are lost.
* A refusal or a failure is logged when it differs from the last one of the same peer,
  not at each attempt.
* Once `stopService` is called the handler is not called any more.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Any, Final, Protocol

from attrs import field, frozen
from twisted.application.service import Service
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.interfaces import (
    IDelayedCall,
    IListeningPort,
    IReactorTime,
)
from twisted.logger import Logger

from kvdb.core.peer.addresses import Dial
from kvdb.core.peer.certificates import Authenticator, accept_any
from kvdb.core.peer.connection import (
    MAX_HANDSHAKES,
    AcceptedConnection,
    Channel,
    ConnectionState,
    DialledConnection,
    PeerConnection,
    PeerSettings,
    QuietFactory,
)
from kvdb.core.peer.copies import Copies, Probe
from kvdb.core.peer.exchanges import Exchanges, Listen
from kvdb.core.peer.former_urls import FormerURLs
from kvdb.core.peer.framing import Frame, FrameType
from kvdb.core.peer.handshake import (
    NO_CLUSTER,
    Hello,
    MemberIdentity,
    PeerPolicy,
    Purpose,
    Refusal,
    RefusalCode,
    encode_refusal,
    negotiate,
    version_refusal,
)
from kvdb.core.peer.links import Inbox, Link
from kvdb.core.peer.rejoining import (
    RejoinRequest,
    Verdict,
    decode_request,
    own_request_frame,
    read_request,
    verdict_frame,
)
from kvdb.core.peer.report import MemberReport
from kvdb.core.peer.snapshots import (
    SnapshotSink,
    SnapshotStreamReceiver,
    SnapshotTransfers,
)
from kvdb.core.raft.messages import Message
from kvdb.core.telemetry.histogram import Histogram
from kvdb.core.wal.starts import NO_INSTANCE

MAX_ACCEPTED: Final = 512
"""The most incoming connections on the peer port; further ones are closed at once."""

_FINAL_REFUSALS: Final = (RefusalCode.ABANDONED_MEMBER, RefusalCode.REMOVED_MEMBER)
"""The refusals that precede the check of the version: no upgrade would help the peer,
and it must stop serving."""

MAX_LINKS: Final = 256
"""
The number of outgoing peer connections at which this member stops dialling back peers
that have connected to it but are not in the membership that it knows.
"""

MAX_WARNINGS: Final = 256
"""
The most peers whose last logged fault is remembered in order to suppress repeated
warnings.
"""

log = Logger(namespace="kvdb.peer")


class PeerHandler(PeerPolicy, Protocol):
    """
    The callbacks through which `Peers` delivers messages and connection events to the
    node.
    """

    @property
    def identity(self) -> MemberIdentity:
        """
        The ids and the URL with which this member identifies itself in handshakes.
        """

    @property
    def rejoin_request(self) -> RejoinRequest | None:
        """The request by which this member asks to be replaced; None if it does not."""

    def rule_on(self, request: RejoinRequest) -> Verdict:
        """Return the verdict on the data directory of a process with `--rejoin`."""

    def messages_received(self, sender: int, messages: Sequence[Message]) -> None:
        """
        Handle one or more Raft messages from member `sender`, in the order sent.

        Each message has `sender` in its `from_` field, except for the types that a
        follower forwards to its leader (`FORWARDED`).
        """

    def report(self) -> MemberReport:
        """
        Create this member's status report.  Called about once a second for each peer.
        """

    def report_received(self, sender: int, report: MemberReport) -> None:
        """Handle the status report that member `sender` sends about once a second."""

    def connected(self, node_id: int) -> None:
        """
        Handle a new connection to member `node_id`, to which messages can now be sent.
        """

    def has_room(self, node_id: int) -> None:
        """
        Handle the end of congestion: the connection to member `node_id` accepts data
        again after its buffer was full.
        """

    def process_gone(self, node_id: int) -> None:
        """
        Handle the exit of member `node_id`'s process, inferred from its disconnection
        and its closed port.  Called repeatedly while the port stays closed.
        """

    def unreachable(self, node_id: int) -> None:
        """
        Handle the possible loss of messages to member `node_id`.  Called in a later
        iteration of the event loop than the loss, and only once for all losses of one
        iteration.
        """

    def refused(self, node_id: int, refusal: Refusal) -> None:
        """
        Handle a refusal from the address of member `node_id`, where a stranger may
        listen (see `Refusal.sender`).  Called at each attempt to connect.
        """

    def cluster_learned(self, cluster_id: int) -> None:
        """
        Adopt the cluster id that this joining member has learned from a peer.
        `identity` must contain the id when this method returns.
        """

    def begin_snapshot(self, message: Message) -> SnapshotSink:
        """
        Return the sink that stores the incoming snapshot which `message` announces.

        @raise SnapshotRefused: this member does not accept the snapshot.
        """


@frozen(slots=True)
class PeerStatus:
    """
    The state of the connections with one peer.

    @ivar is_member: whether the peer is in the membership known to this member.
    @ivar is_connected: whether messages can be sent to the peer.
    @ivar queued_bytes: bytes that wait to be written.
    @ivar bytes_sent, bytes_received: total size of message frames.
    @ivar round_trip_seconds: the current round-trip time; None if unknown.
    @ivar round_trips: a histogram of the round-trip time, sampled every `ping_seconds`.
    """

    url: str
    is_member: bool
    is_connected: bool
    queued_bytes: int
    messages_sent: int
    messages_dropped: int
    bytes_sent: int
    bytes_received: int = 0
    round_trip_seconds: float | None = None
    round_trips: Histogram = field(factory=Histogram, eq=False)


class Peers(Service):
    """
    The service that keeps this member connected to the other members, and carries
    messages and snapshots between them.

    @ivar port: the listening port, while the service runs.
    @ivar exchanges: makes the connections that need no handshake.
    """

    def __init__(
        self,
        clock: IReactorTime,
        random: Random,
        handler: PeerHandler,
        listen: Listen,
        dial: Dial,
        settings: PeerSettings | None = None,
        authenticator: Authenticator = accept_any,
        former_urls: FormerURLs | None = None,
        instance_of: Callable[[int], int] = lambda node_id: NO_INSTANCE,
    ) -> None:
        """
        Prepare the service, which neither listens nor dials until `startService`.

        @param random: randomizes the delays between attempts to connect.
        @param dial: returns the endpoint for a member's URL.
        @param authenticator: verifies the identity of a peer that dialled.
        @param instance_of: returns the instance id by which a member is known here.
        """
        self.clock = clock
        self.random = random
        self.dial = dial
        self.former_urls = former_urls or FormerURLs()
        self.settings = settings or PeerSettings()
        self.port: IListeningPort | None = None
        self.transfers = SnapshotTransfers(self, dial)
        self.exchanges = Exchanges(clock, dial)
        self._handler = handler
        self._listen = listen
        self._authenticator = authenticator
        self._instance_of = instance_of
        self._members: dict[int, str] = {}
        self._links: dict[int, Link] = {}
        # Not in the links, of which a joining member has none until it has data.
        self._refused_versions: dict[int, int] = {}
        self._inboxes: dict[int, Inbox] = {}
        self._earlier_bytes_received: dict[int, int] = {}
        self._connections: dict[PeerConnection, None] = {}
        self._copies = Copies(self._connections, self._probe)
        self._probing: list[Deferred[Any]] = []
        self._unreachable: dict[int, None] = {}
        self._warned: dict[str, str] = {}
        self._unreachable_call: IDelayedCall | None = None
        self._tick_call: IDelayedCall | None = None
        self._all_closed: Deferred[None] | None = None

    # The service.

    def startService(self) -> None:
        """
        Listen on the peer port, and dial the other members.

        @raise CannotListenError: the peer port cannot be opened; nothing was started.
        """
        self.port = self._listen(QuietFactory(self.accept))
        super().startService()
        self._tick_call = self.clock.callLater(self.settings.ping_seconds, self._tick)
        for link in list(self._links.values()):
            link.start()

    def stopService(self) -> Deferred[None]:
        """
        Close the peer port and all connections.  The Deferred fires once they are gone,
        which takes little more than `settings.close_seconds` if a peer does not
        respond.
        """
        super().stopService()
        gone: Deferred[None] = Deferred()
        self._all_closed = gone
        self.transfers.stop()
        for connecting in list(self._probing):
            connecting.cancel()
        for link in self._links.values():
            link.stop()
        for connection in list(self._connections):
            connection.close()
        if self._unreachable_call is not None:
            self._unreachable_call.cancel()
            self._unreachable_call = None
        port, self.port = self.port, None
        waiting: list[Deferred[Any]] = [gone, self.exchanges.close()]
        if port is not None:
            waiting.append(maybeDeferred(port.stopListening))
        self._fire_if_all_closed()
        return gatherResults(waiting, consumeErrors=True).addBoth(self._stopped)

    # Calls by the node.

    def set_members(self, urls: Mapping[int, str]) -> None:
        """
        Replace the membership: dial new members, stop dialling removed ones, and check
        again whether each connected peer is admitted.

        @param urls: peer URLs by node id; this node's own is ignored.
        """
        own_id = self._handler.identity.node_id
        self.former_urls.changed(self._members, urls)
        self._members = {n: url for n, url in sorted(urls.items()) if n != own_id}
        self._recheck_connected_peers()
        for node, link in list(self._links.items()):
            new_url = self._members.get(node, link.url)
            # Keep an open connection: the member listens at its old URL until it
            # restarts, and learns of the change over this connection.
            if new_url != link.url and link.is_open:
                link.url = new_url
            elif new_url != link.url or (
                node not in self._members and node not in self._inboxes
            ):
                self._remove_link(node)
        for node, url in self._members.items():
            if node not in self._links:
                self._add_link(node, url)

    def send(self, to: int, messages: Sequence[Message]) -> None:
        """
        Send a batch of Raft messages to the member `to`.  If they are dropped,
        `PeerHandler.unreachable` is called.

        @raise ValueError: a message is of a type that is never sent, or is too long.
        """
        link = self._links.get(to)
        if link is None:
            self._report_unreachable(to)
        else:
            link.send(messages)

    def send_now(self, message: Message) -> bool:
        """
        Write one message straight to the connection with its receiver.  Unlike `send`,
        this method never queues the message or drops it later.

        @return: whether the message was written.  If not (no connection, or its buffer
            is full), the handler is not notified.
        @raise ValueError: the message is of a type that is never sent, or is too long.
        """
        link = self._links.get(message.to)
        return link is not None and link.send_now(message)

    def send_snapshot(
        self, to: int, message: Message, chunks: Iterator[bytes]
    ) -> Deferred[None]:
        """
        Send a snapshot to one member.

        @param message: the Raft message of type SNAP that announces the snapshot.
        @param chunks: the state, in pieces of at most `MAX_CHUNK_BYTES`; each is read
            when the transport accepts it.
        @return: fires once the receiver has installed it; fails with `SnapshotFailed`,
            or with what reading the chunks raised.
        """
        link = self._links.get(to)
        url = link.dialled_url if link is not None and self.running else None
        return self.transfers.send(to, url, message, chunks)

    def who_asks(self, url: str) -> Deferred[RejoinRequest | str]:
        """
        Dial `url`.  The result fires with the request by which the process there asks
        to be replaced, or with the reason why there is none.
        """
        return self.exchanges.ask(url, (FrameType.WHO_ASKS, b""), read_request)

    def connected(self) -> list[int]:
        """The sorted ids of the peers to which this member has an open link."""
        return [node for node in sorted(self._links) if self._links[node].is_open]

    def queued_bytes(self) -> dict[int, int]:
        """The bytes that wait in the queues of each open link, by the peer's id."""
        links = self._links.items()
        return {node: link.queued_bytes for node, link in links if link.is_open}

    def connected_from(self) -> list[int]:
        """The sorted ids of the peers that have an open link to this member."""
        return sorted(self._inboxes)

    def receiving_from(self) -> list[int]:
        """
        The ids of the peers from which long messages are on their way in, and have made
        progress since the previous call.
        """
        return [node for node, inbox in self._inboxes.items() if inbox.is_receiving()]

    def round_trip_seconds(self, node: int) -> float | None:
        """The round-trip time to the peer `node`; None if unknown."""
        link = self._links.get(node)
        return None if link is None else link.round_trip_seconds

    def send_reports(self) -> None:
        """Send this member's report to its peers now, besides the periodic ones."""
        for link in list(self._links.values()):
            link.send_report()

    def versions(self) -> dict[int, int]:
        """
        The peers' protocol versions, from their last handshake.  One that was refused
        for its version counts with the highest that it speaks.
        """
        spoken = {n: link.version for n, link in self._links.items() if link.version}
        return spoken | self._refused_versions

    def status(self) -> dict[int, PeerStatus]:
        """
        The state of the connections with each peer, by member id in ascending order.
        """
        return {
            node: PeerStatus(
                link.url,
                node in self._members,
                link.is_open,
                link.queued_bytes,
                link.messages_sent,
                link.messages_dropped,
                link.bytes_sent,
                self._bytes_received(node),
                link.round_trip_seconds,
                link.round_trips,
            )
            for node, link in sorted(self._links.items())
        }

    # Calls by connections and links, see Owner and LinkOwner.

    def now(self) -> float:
        """The current time of the member's clock, in seconds."""
        return self.clock.seconds()

    def greeting(self, target: int, purpose: Purpose) -> Hello:
        """
        Create the HELLO with which this member introduces itself to member `target`.
        """
        identity, settings = self._handler.identity, self.settings
        versions = settings.min_version, settings.max_version
        return Hello(identity, target, purpose, *versions, self._expected(target))

    def _expected(self, node: int) -> int:
        """The instance id that the peer `node` must have; `NO_INSTANCE` if unknown."""
        inbox = self._inboxes.get(node)
        if node not in self._members and inbox and inbox.connection:
            # A peer that is dialled back must be the one that has dialled.
            assert inbox.connection.hello is not None, "an inbox without a handshake"
            return inbox.connection.hello.identity.instance_id
        return self._instance_of(node)

    def judge(self, mine: Hello, theirs: Hello) -> Refusal | None:
        """
        Check a peer's membership and protocol versions; return a `Refusal`, or None to
        accept the peer.  A joining member learns its cluster's id from an accepted
        peer.
        """
        refusal, peer = self._handler.judge(theirs), theirs.identity
        must_stop = refusal is not None and refusal.code in _FINAL_REFUSALS
        if negotiate(mine, theirs) is None and not must_stop:
            if refusal is None:
                self._refused_versions[peer.node_id] = theirs.max_version
                if len(self._refused_versions) > MAX_LINKS:
                    del self._refused_versions[next(iter(self._refused_versions))]
            return version_refusal(mine, theirs)
        if refusal is None:
            self._refused_versions.pop(peer.node_id, None)
        joining = self._handler.identity.cluster_id == NO_CLUSTER
        if refusal is None and joining and peer.cluster_id != NO_CLUSTER:
            self._handler.cluster_learned(peer.cluster_id)
        return refusal

    def verify(self, connection: PeerConnection, theirs: Hello) -> Refusal | None:
        """
        Authenticate a peer that dialled this member; return a `Refusal`, or None to
        accept it.  The peer is checked against its current or former URL in the
        membership, or against the URL that it gave if it is not a member yet.  A
        process that runs on a copy of a connected member's data directory is refused
        too.
        """
        peer = theirs.identity
        clusters = {peer.cluster_id, self._handler.identity.cluster_id} - {NO_CLUSTER}
        if len(clusters) > 1:
            # Its member id means nothing here, and `judge` refuses it in any case.  An
            # abandoned member must hear that refusal even if another host now has its
            # id.
            return self._authenticator(connection.transport, peer.node_id, peer.url)
        url = self._members.get(peer.node_id, peer.url)
        for known in (*self.former_urls.of(peer.node_id), url):
            refusal = self._authenticator(connection.transport, peer.node_id, known)
            if refusal is None:
                return self._copies.judge(peer, connection.host)
        return refusal

    def channel_for(self, connection: PeerConnection, hello: Hello) -> Channel:
        """
        Create the handler for an incoming connection: a snapshot receiver, or an
        `Inbox` that replaces the peer's previous one.
        """
        peer, own_id = hello.identity, self._handler.identity.node_id
        if hello.purpose is Purpose.SNAPSHOT:
            return SnapshotStreamReceiver(
                self,
                peer.node_id,
                own_id,
                self.transfers.claim,
                self._handler.begin_snapshot,
            )
        older = self._inboxes.get(peer.node_id)
        # The peer dials again only when it has given up its previous connection, which
        # would otherwise linger until it times out.
        if older is not None and older.connection is not None:
            older.connection.close()
        inbox = Inbox(
            peer.node_id,
            own_id,
            self._handler.messages_received,
            self._handler.report_received,
            self._inbox_lost,
            self._bytes_received(peer.node_id),
        )
        self._inboxes[peer.node_id] = inbox
        link = self._links.get(peer.node_id)
        if link is not None:
            link.hurry()
        # This member may be behind and not know the peer yet. Dial back, or the
        # responses that let it catch up could not be sent.
        elif len(self._links) < MAX_LINKS:
            link = self._add_link(peer.node_id, peer.url)
        if link is not None:
            link.other_url = peer.url
            link.version = min(self.settings.max_version, hello.max_version)
        return inbox

    def respond(self, transport: Any, kind: FrameType, body: bytes) -> Frame:
        """Return the response to a REJOIN or WHO_ASKS frame."""
        if kind is FrameType.WHO_ASKS:
            return own_request_frame(self._handler.rejoin_request)
        request = decode_request(body)
        peer = request.identity
        if refusal := self._authenticator(transport, peer.node_id, peer.url):
            return FrameType.REFUSE, encode_refusal(refusal)
        return verdict_frame(self._handler.rule_on(request))

    def connection_made(self, connection: PeerConnection) -> None:
        """Start tracking a new connection, or close it if the service has stopped."""
        self._connections[connection] = None
        if not self.running:
            connection.close()

    def connection_gone(self, connection: PeerConnection) -> None:
        """
        Stop tracking a closed connection.  If the service is stopping and no connection
        is left, fire the Deferred of `stopService`.
        """
        self._connections.pop(connection, None)
        self._fire_if_all_closed()

    def report(self) -> MemberReport:
        """The status report that this member sends to its peers."""
        return self._handler.report()

    def link_opened(self, link: Link) -> None:
        """
        Log that `link` has connected, and notify the handler that messages can be sent.
        """
        self._warned.pop(f"member {link.node_id}", None)
        if link.dialled_url == link.url:
            self.former_urls.reached(link.node_id)
        log.info(
            "connected to member {node} at {url}",
            node=link.node_id,
            url=link.dialled_url,
        )
        self._handler.connected(link.node_id)

    def link_has_room(self, link: Link) -> None:
        """
        Notify the handler that `link` accepts data again after its buffer was full.
        """
        if self.running:
            self._handler.has_room(link.node_id)

    def link_lost(self, link: Link) -> None:
        """
        Report the member of `link` as unreachable, because its connection failed and
        may have lost messages.
        """
        if self.running:
            self._report_unreachable(link.node_id)

    def nobody_listens(self, link: Link) -> None:
        """
        Notify the handler that the process of `link`'s member has exited, because its
        port is closed.  A member that is still connected to this one is exempt, since a
        firewall can also refuse connections.
        """
        if self.running and link.node_id not in self._inboxes:
            self._handler.process_gone(link.node_id)

    def dropped(self, link: Link) -> None:
        """
        Report the member of `link` as unreachable, because messages to it were dropped.
        """
        self._report_unreachable(link.node_id)

    def refused(self, peer_id: int, refusal: Refusal) -> None:
        """Notify the handler that member `peer_id` has refused this member."""
        if self.running:
            self._handler.refused(peer_id, refusal)

    def warn(self, who: str, what: str) -> None:
        """
        Log the fault `what` of the peer `who`, unless it repeats that peer's last
        fault.
        """
        if self._warned.pop(who, None) != what:
            log.warn("{who}: {what}", who=who, what=what)
        self._warned[who] = what
        if len(self._warned) > MAX_WARNINGS:
            del self._warned[next(iter(self._warned))]

    # Internals.

    def accept(self) -> AcceptedConnection | None:
        """
        Create the protocol for an incoming connection on the peer port; return None if
        the service has stopped or has `MAX_ACCEPTED` connections.
        """
        accepted = [c for c in self._connections if isinstance(c, AcceptedConnection)]
        if not self.running or len(accepted) >= MAX_ACCEPTED:
            return None
        greeting = [c for c in accepted if c.state is ConnectionState.GREETING]
        # Close the oldest rather than the newest, so that idle clients cannot lock
        # members out.
        if len(greeting) >= MAX_HANDSHAKES:
            greeting[0].abort()
        return AcceptedConnection(self)

    def _add_link(self, node: int, url: str) -> Link:
        link = self._links[node] = Link(self, node, url)
        inbox = self._inboxes.get(node)
        if inbox is not None and inbox.connection is not None:
            hello = inbox.connection.hello
            link.other_url = None if hello is None else hello.identity.url
        if self.running:
            link.start()
        return link

    def _probe(self, node: int, probe: Probe) -> None:
        try:
            endpoint = self.dial(self._links[node].dialled_url)
        except (KeyError, ValueError):
            probe.closed("it has no valid URL", True)
            return
        # A connection for messages would replace the one that it has.
        connection = DialledConnection(self, probe, node, Purpose.SNAPSHOT)
        connecting = endpoint.connect(QuietFactory(lambda: connection))
        self._probing.append(connecting)
        connecting.addErrback(lambda f: probe.closed(f.getErrorMessage(), False))
        connecting.addCallback(lambda _: self._probing.remove(connecting))

    def _remove_link(self, node: int) -> None:
        self._links.pop(node).stop()
        self._earlier_bytes_received.pop(node, None)

    def _bytes_received(self, node: int) -> int:
        inbox = self._inboxes.get(node)
        return (
            self._earlier_bytes_received.get(node, 0)
            if inbox is None
            else inbox.bytes_received
        )

    def _recheck_connected_peers(self) -> None:
        for connection in list(self._connections):
            hello = connection.hello
            if hello is not None and connection.state is ConnectionState.OPEN:
                refusal = self._handler.judge(hello)
                if refusal is None and isinstance(connection, AcceptedConnection):
                    refusal = self.verify(connection, hello)
                if refusal is not None:
                    connection.refuse(refusal)

    def _inbox_lost(self, inbox: Inbox, ours: bool) -> None:
        node = inbox.node_id
        # The peer's newer connection has replaced this inbox, and must stay.
        if self._inboxes.get(node) is not inbox:
            return
        del self._inboxes[node]
        if node in self._links:
            self._links[node].other_url = None
            self._earlier_bytes_received[node] = inbox.bytes_received
        if node not in self._members and node in self._links:
            self._remove_link(node)
        if self.running and not ours:
            link = self._links.get(node)
            if link is not None:
                link.hurry()  # to find out whether its process runs

    def _report_unreachable(self, node: int) -> None:
        self._unreachable[node] = None
        # Notify in a later turn, so that the handler is not re-entered while it sends.
        if self._unreachable_call is None and self.running:
            self._unreachable_call = self.clock.callLater(0, self._deliver_unreachable)

    def _deliver_unreachable(self) -> None:
        self._unreachable_call = None
        nodes = sorted(self._unreachable)
        self._unreachable.clear()
        for node in nodes:
            self._handler.unreachable(node)

    def _tick(self) -> None:
        self._tick_call = self.clock.callLater(self.settings.ping_seconds, self._tick)
        now = self.clock.seconds()
        for connection in list(self._connections):
            connection.tick(now)
        for link in self._links.values():
            if seconds := link.round_trip_seconds:
                link.round_trips.observe(seconds)

    def _fire_if_all_closed(self) -> None:
        if self._all_closed is not None and not self._connections:
            gone, self._all_closed = self._all_closed, None
            gone.callback(None)

    def _stopped(self, result: object) -> Any:
        if self._tick_call is not None:
            self._tick_call.cancel()
            self._tick_call = None
        return result
