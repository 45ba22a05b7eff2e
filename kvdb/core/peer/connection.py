"""
One connection with a member: handshake, keep-alive, and orderly close.

A `PeerConnection` greets, is open, then closes::

    GREETING --HELLO accepted--> OPEN
    GREETING, OPEN --close, refuse, be refused--> CLOSING
    any --transport lost, silence, invalid frame--> lost

While it is open its frames go to its `Channel`, which implements the purpose of the
connection.

Rules:

* Both sides send a PING when they have sent nothing else for a while, and abort the
  connection if the other side has been silent for longer.  So a peer whose machine lost
  power, or whose packets are lost in one direction, is detected within seconds, on
  every platform and through TLS; TCP alone needs minutes.
* A side with a final frame to send (a refusal, a result) sends it, ignores what still
  arrives, and lets the other side close the connection: closing with unread data makes
  TCP discard the frame.
* A connection is not used again after a protocol error.

A connection has no policy of its own: its `Owner` decides who may connect.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any, Final, Protocol

from attrs import evolve, frozen
from twisted.internet.interfaces import ITCPTransport
from twisted.internet.protocol import Factory, connectionDone
from twisted.python.failure import Failure

from kvdb.core.peer.framing import (
    MAX_FRAME_BYTES,
    MAX_HELLO_BYTES,
    Frame,
    FrameProtocol,
    FrameTooLong,
    FrameType,
    ProtocolError,
)
from kvdb.core.peer.handshake import (
    NOT_A_PEER_RESPONSE,
    Hello,
    Purpose,
    Refusal,
    RefusalCode,
    decode_hello,
    decode_refusal,
    encode_hello,
    encode_refusal,
    negotiate,
)
from kvdb.core.peer.sockets import bound_unsent
from kvdb.core.store.releases import MAX_VERSION, MIN_VERSION
from kvdb.core.tls.reasons import of_lost

MAX_HANDSHAKES: Final = 64
"""
The most incoming peer connections that may be in their handshake at once; one more
closes the oldest.
"""

MAX_QUEUE_BYTES: Final = 64 * 2**20
"""Bytes of entries that may wait to be written to one member; more are dropped."""

MAX_CONTROL_BYTES: Final = 2**20
"""
Bytes of heartbeats, votes, reads and responses that may wait to be written to one
member, apart from entries; more are dropped.
"""


@frozen(slots=True)
class PeerSettings:
    """
    The timeouts (in seconds), queue sizes (in bytes) and protocol versions of
    connections between members.

    @ivar ping_seconds: interval at which connections are checked, and PINGs sent.
    @ivar silence_seconds: silence after which a peer is disconnected.
    @ivar handshake_seconds: how long a handshake may take.
    @ivar close_seconds: how long the other side has to read a final frame.
    @ivar retry_first_seconds: approximate delay before a lost connection is dialled
        again; each failure doubles it.
    @ivar retry_most_seconds: the longest delay before a member is dialled again.
    @ivar snapshot_progress_seconds: how long the receiver of a snapshot waits for more
        of it, and how long it may be silent itself if its silence has ended the
        previous transfer.
    @ivar snapshot_install_seconds: the longest that the receiver of a snapshot may be
        silent, as it is while it opens or installs a store on a very slow disk.
    @ivar min_version: the lowest protocol version to use.
    @ivar max_version: the highest protocol version to use.
    """

    ping_seconds: float = 1.0
    silence_seconds: float = 4.0
    handshake_seconds: float = 5.0
    close_seconds: float = 2.0
    retry_first_seconds: float = 0.05
    retry_most_seconds: float = 2.0
    max_queue_bytes: int = MAX_QUEUE_BYTES
    max_control_bytes: int = MAX_CONTROL_BYTES
    snapshot_progress_seconds: float = 30.0
    snapshot_install_seconds: float = 300.0
    min_version: int = MIN_VERSION
    max_version: int = MAX_VERSION


class ConnectionState(enum.Enum):
    """Whether a connection between members is in its handshake, open, or closing."""

    GREETING = "greeting"
    OPEN = "open"
    CLOSING = "closing"


class Channel(Protocol):
    """
    The handler of an open peer connection's frames, such as a stream of messages or a
    snapshot transfer.
    """

    def opened(self, connection: PeerConnection) -> None:
        """Start using `connection`, whose handshake has succeeded."""

    def frame_received(self, kind: FrameType, body: bytes) -> None:
        """
        Handle a received frame other than those of the handshake and PING.

        @raise ProtocolError: the frame is not allowed now.
        """

    def tick(self, now: float) -> None:
        """
        Do the channel's periodic work.  Called about every `ping_seconds` with the
        current time in seconds.
        """

    def closed(self, reason: str, ours: bool) -> None:
        """
        Handle the end of the connection, even if its handshake never succeeded.

        @param ours: True if the connection ended deliberately, by this side's choice or
            by a refusal; False if it failed.
        """


class Owner(Protocol):
    """What a `PeerConnection` requires from the service that created it."""

    @property
    def settings(self) -> PeerSettings:
        """The timeouts and queue sizes for connections between members."""

    def now(self) -> float:
        """The current time of the member's clock, in seconds."""

    def greeting(self, target: int, purpose: Purpose) -> Hello:
        """
        Create the HELLO with which this member introduces itself to member `target`.
        """

    def judge(self, mine: Hello, theirs: Hello) -> Refusal | None:
        """
        Check the handshake of the peer that sent `theirs`; return a `Refusal`, or None
        to accept the peer.
        """

    def verify(self, connection: PeerConnection, theirs: Hello) -> Refusal | None:
        """
        Verify the identity of a peer that dialled this member; return a `Refusal`, or
        None if the identity is valid.
        """

    def channel_for(self, connection: PeerConnection, hello: Hello) -> Channel:
        """
        Create the `Channel` for an incoming connection, according to the purpose in its
        HELLO.
        """

    def respond(self, transport: Any, kind: FrameType, body: bytes) -> Frame:
        """
        Return the response to a REJOIN or WHO_ASKS frame (`kvdb.core.peer.rejoining`).

        @raise ProtocolError: the frame is invalid.
        """

    def connection_made(self, connection: PeerConnection) -> None:
        """
        Start tracking a new connection, so that its `tick` is called periodically and
        it is closed at shutdown.
        """

    def connection_gone(self, connection: PeerConnection) -> None:
        """Stop tracking a connection that has closed."""

    def refused(self, peer_id: int, refusal: Refusal) -> None:
        """Handle the refusal that member `peer_id` sent when this member dialled it."""

    def warn(self, who: str, what: str) -> None:
        """
        Log the fault `what` of the peer `who`, unless it repeats that peer's last
        fault.
        """


class PeerConnection(FrameProtocol):
    """
    A connection between two members, with its keep-alive and orderly close.  The
    subclasses `DialledConnection` and `AcceptedConnection` implement the two sides of
    the handshake.

    @ivar hello: the other side's HELLO, once received.
    @ivar version: the negotiated protocol version; 0 until the connection is open.
    @ivar silence_seconds: silence of the other side after which it is disconnected.
    @ivar fell_silent: whether the connection was aborted for such a silence.
    @ivar fault: why this side has ended the connection, or was refused; else empty.
    @ivar ended_by_removal: whether one side has refused the other as a removed member.
    """

    def __init__(self, owner: Owner, channel: Channel | None = None) -> None:
        super().__init__(MAX_HELLO_BYTES)
        self.state = ConnectionState.GREETING
        self.hello: Hello | None = None
        self.version = 0
        self.silence_seconds = owner.settings.silence_seconds
        self.fell_silent = self.ended_by_removal = False
        self._owner = owner
        self._channel = channel
        self._deadline = 0.0
        self._last_received = 0.0
        self._sent_since_tick = False
        self.fault = ""
        self._ended_deliberately = False

    @property
    def host(self) -> str:
        """The network address of the other side of the connection, without its port."""
        peer = self.transport.getPeer()
        return str(getattr(peer, "host", peer))

    def connectionMade(self) -> None:
        """
        Set the socket's options, start the handshake's timeout, and register with the
        service that owns the connection.
        """
        if ITCPTransport.providedBy(self.transport):
            self.transport.setTcpNoDelay(True)
            bound_unsent(self.transport)
        now = self._owner.now()
        self._last_received = now
        self._deadline = now + self._owner.settings.handshake_seconds
        self._owner.connection_made(self)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """
        Notify the service that owns the connection, and the handler of its frames, that
        the connection has closed.
        """
        self.finished = True
        self.state = ConnectionState.CLOSING
        self._owner.connection_gone(self)
        if self._channel is not None:
            fault = self.fault or of_lost(self.transport, reason)
            self._channel.closed(fault, self._ended_deliberately)

    def dataReceived(self, data: bytes) -> None:
        """Parse received bytes into frames, and record that the peer is not silent."""
        super().dataReceived(data)
        # Afterwards, because the time that the frames take here is not the peer's.
        self._last_received = self._owner.now()

    def send_frame(self, kind: FrameType, body: bytes = b"") -> None:
        """
        Send one frame.  Any frame shows the peer that this member is alive, so the next
        periodic keep-alive PING is skipped.
        """
        self._sent_since_tick = True
        super().send_frame(kind, body)

    def frame_received(self, kind: FrameType, body: bytes) -> None:
        """
        Handle a received frame of the handshake, or pass a later frame to the
        connection's handler (its `Channel`).
        """
        if kind is FrameType.REFUSE:
            self.refused(decode_refusal(body))
        elif self.state is ConnectionState.GREETING:
            if kind is not FrameType.HELLO:
                raise ProtocolError(f"a {kind.name} frame before a HELLO")
            self.greeted(decode_hello(body))
        elif kind is not FrameType.PING:
            assert self._channel is not None, "an open connection has a channel"
            self._channel.frame_received(kind, body)

    def greeted(self, theirs: Hello) -> None:
        """Handle the other side's HELLO, by calling either `refuse` or `open`."""
        raise NotImplementedError

    def refused(self, refusal: Refusal) -> None:
        """Close the connection, because the other side has refused this member."""
        self.ended_by_removal = refusal.code is RefusalCode.REMOVED_MEMBER
        self.note(f"it refuses this node: {refusal.text}")
        self._ended_deliberately = True
        self._end()
        self.transport.loseConnection()

    def tick(self, now: float) -> None:
        """
        Send a PING if the connection is idle, and abort it if the peer is silent or a
        deadline has passed.
        """
        settings = self._owner.settings
        if self.state is not ConnectionState.OPEN:
            if now >= self._deadline:
                if self.state is ConnectionState.GREETING:
                    self.note(f"no handshake in {settings.handshake_seconds:g} s")
                self.abort()
            return
        if self.held:
            # While this side has paused reading, silence says nothing about the peer.
            self._last_received = now
        elif now - self._last_received >= self.silence_seconds:
            self.fell_silent = True
            self.note(f"silent for {self.silence_seconds:g} s")
            self.abort()
            return
        if not self._sent_since_tick:
            self.send_frame(FrameType.PING)
        self._sent_since_tick = False
        assert self._channel is not None, "an open connection has a channel"
        self._channel.tick(now)

    def note(self, fault: str) -> None:
        """
        Record why the connection is ending; the reason is later passed to
        `Channel.closed`.
        """
        self.fault = fault

    def close(self) -> None:
        """Close the connection once all written data is sent."""
        if self.state is not ConnectionState.CLOSING:
            self._ended_deliberately = True
            self._end()
            self.transport.loseConnection()

    def abort(self) -> None:
        """
        Close the connection immediately, after a fault of the other side or of the
        network.
        """
        if self.state is not ConnectionState.CLOSING:
            self._end()
        self.transport.abortConnection()

    def part(self, kind: FrameType, body: bytes) -> None:
        """Send a final frame, and let the other side close the connection."""
        if self.state is not ConnectionState.CLOSING:
            self.send_frame(kind, body)
            self._ended_deliberately = True
            self._end()

    def refuse(self, refusal: Refusal, mine: Hello | None = None) -> None:
        """
        Send `refusal` to the other side as the connection's final frame.

        @param mine: this member's HELLO, if the other side has not received it.
        """
        if self.state is not ConnectionState.CLOSING:
            self.ended_by_removal = refusal.code is RefusalCode.REMOVED_MEMBER
            self.note(f"refused: {refusal.text}")
            self.part(FrameType.REFUSE, encode_refusal(refusal, mine))

    def protocol_broken(self, error: ProtocolError) -> None:
        """Abort the connection, because the other side has violated the protocol."""
        self.note(f"it broke the protocol: {error.reason}")
        self.abort()

    def open(self, mine: Hello, theirs: Hello) -> None:
        """
        Complete the handshake: fix the protocol version, lift the handshake's small
        limit on the size of frames, and notify the handler of the connection's frames.
        """
        version = negotiate(mine, theirs)
        assert version is not None, "a peer without a common version is refused"
        assert self._channel is not None, "an open connection has a channel"
        self.version = version
        self.state = ConnectionState.OPEN
        # Only now, so that an unknown client cannot make this member buffer a large
        # frame.
        self.parser.max_body = MAX_FRAME_BYTES
        self._channel.opened(self)

    def _end(self) -> None:
        """
        Enter the closing state, in which input is ignored and written data is still
        sent.
        """
        self.state = ConnectionState.CLOSING
        self.finished = True
        self._deadline = self._owner.now() + self._owner.settings.close_seconds
        self.transport.unregisterProducer()  # type: ignore[attr-defined]
        if self.held:
            # Read again, or the other side's close would go unnoticed.
            self.transport.resumeProducing()  # type: ignore[attr-defined]


class DialledConnection(PeerConnection):
    """
    A connection that this member opened to another member.

    @ivar target: the id of the member that was dialled.
    """

    def __init__(
        self, owner: Owner, channel: Channel, target: int, purpose: Purpose
    ) -> None:
        super().__init__(owner, channel)
        self.target = target
        self._purpose = purpose

    def connectionMade(self) -> None:
        """Start the handshake by sending this member's HELLO."""
        super().connectionMade()
        self._mine = self._owner.greeting(self.target, self._purpose)
        self.send_frame(FrameType.HELLO, encode_hello(self._mine))

    def greeted(self, theirs: Hello) -> None:
        """
        Open the connection if the HELLO comes from the member that was dialled and the
        service that owns the connection accepts that member.
        """
        responder = theirs.identity.node_id
        if responder != self.target:
            raise ProtocolError(f"it answers as member {responder}")
        self.hello = theirs
        refusal = self._owner.judge(self._mine, theirs)
        if refusal is not None:
            self.refuse(refusal)
        else:
            self.open(self._mine, theirs)

    def refused(self, refusal: Refusal) -> None:
        """
        Close the connection, and pass the peer's refusal to the service that owns the
        connection.  The refusal names its sender, because the dialled address may have
        passed to a member of another cluster.
        """
        if self.hello is not None:
            refusal = evolve(refusal, sender=self.hello.identity)
        super().refused(refusal)
        self._owner.refused(self.target, refusal)

    def protocol_broken(self, error: ProtocolError) -> None:
        """
        Abort the connection.  If the first response is not a frame, report that the
        peer URL probably names a wrong port.
        """
        if self.state is ConnectionState.GREETING and isinstance(error, FrameTooLong):
            error = ProtocolError(
                "the other side is not a kvdb peer: check that its peer URL is not the"
                " port for clients, or another program's"
            )
        super().protocol_broken(error)


class AcceptedConnection(PeerConnection):
    """
    An incoming connection on the peer port, from another member or from any other
    program.
    """

    @property
    def who(self) -> str:
        """
        A description of the connecting peer for the log: its address, and its member id
        if known.
        """
        if self.hello is None:
            return self.host
        return f"member {self.hello.identity.node_id} at {self.host}"

    def note(self, fault: str) -> None:
        """
        Record why the connection is ending, and log the reason, because until the
        handshake has succeeded the connection has no handler (`Channel`) that could
        report it.
        """
        super().note(fault)
        # Each member logs a removal once, when it applies it or exits.
        if not self.ended_by_removal:
            self._owner.warn(self.who, fault)

    def frame_received(self, kind: FrameType, body: bytes) -> None:
        """Handle a frame, which may be one of the two that need no handshake."""
        is_first = self.state is ConnectionState.GREETING
        if is_first and kind in (FrameType.REJOIN, FrameType.WHO_ASKS):
            self.part(*self._owner.respond(self.transport, kind, body))
        else:
            super().frame_received(kind, body)

    def greeted(self, theirs: Hello) -> None:
        """
        Check the connecting peer's HELLO, and respond with this member's HELLO or with
        a refusal.
        """
        self.hello = theirs
        mine = self._owner.greeting(theirs.identity.node_id, theirs.purpose)
        # Verify first: `judge` may learn the cluster id from the peer.
        refusal = self._owner.verify(self, theirs) or self._owner.judge(mine, theirs)
        if refusal is not None:
            # A peer without a valid certificate learns nothing about this member.
            is_trusted = refusal.code is not RefusalCode.WRONG_CERTIFICATE
            self.refuse(refusal, mine if is_trusted else None)
            return
        self._channel = self._owner.channel_for(self, theirs)
        self.send_frame(FrameType.HELLO, encode_hello(mine))
        self.open(mine, theirs)

    def refused(self, refusal: Refusal) -> None:
        """
        Log a refusal that arrived on an incoming connection, and close the connection
        without acting on the refusal.  Otherwise any program that finds the peer port
        could stop this member by claiming that it was removed from the cluster.
        """
        if self.state is ConnectionState.GREETING:
            raise ProtocolError("a REFUSE frame before a HELLO")
        super().refused(refusal)

    def protocol_broken(self, error: ProtocolError) -> None:
        """
        End the connection after a protocol error.  A client whose first bytes are not a
        frame gets an HTTP error that explains what the port is for.
        """
        if self.state is ConnectionState.GREETING and isinstance(error, FrameTooLong):
            self.note(
                "it speaks TLS, and this member's peer URL is not https://"
                if error.is_tls
                else "it is not a kvdb peer; sent an HTTP error"
            )
            self.transport.write(NOT_A_PEER_RESPONSE)
            self._ended_deliberately = True
            self._end()
        else:
            super().protocol_broken(error)


class QuietFactory(Factory):
    """
    A Twisted factory that creates protocols with `build` and logs nothing.  If `build`
    returns None, the socket is closed.
    """

    noisy = False

    def __init__(self, build: Callable[[], Any]) -> None:
        self._build = build

    def buildProtocol(self, addr: object) -> Any:
        return self._build()
