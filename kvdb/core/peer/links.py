"""
Messages between this node and one other: a `Link` out, an `Inbox` in.

Each member dials each other one.  Messages travel only in the direction in which a
connection was dialled, so two members have two connections, and need not agree on one.

Rules:

* A link dials until it is stopped: immediately when an established connection is lost,
  to find out whether the other side still listens.  Then the delay between attempts
  doubles from hundredths of a second to seconds, and half of it is random, so that
  members that lost each other together do not reconnect together.
* What the transport has not accepted waits in one of two queues, each bounded in bytes:
  one for `BULK`, in order, and one for everything else, which goes first.  A long
  frame is written in parts.  So heartbeats, votes, reads, their responses and reports
  wait for at most one part, and for the kernel's buffer, which is small
  (`kvdb.core.peer.sockets`); Raft allows for messages that overtake others.
* Messages for which there is no space, or no connection, are dropped and reported: Raft
  sends them again once it has found out how much arrived.  Nothing is kept for a future
  connection, since it would be stale by then.
* `Link.send_now` drops nothing: it writes to the transport, or does nothing.
* A message must match the handshake: it must be for this node, and from the peer,
  except for requests that followers forward.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from random import Random
from typing import Final, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectError, ConnectionRefusedError
from twisted.internet.interfaces import (
    IDelayedCall,
    IProtocol,
    IPushProducer,
    IReactorTime,
)
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from kvdb.core.peer.addresses import Dial
from kvdb.core.peer.codec import decode_messages, encode_frames
from kvdb.core.peer.connection import (
    ConnectionState,
    DialledConnection,
    Owner,
    PeerConnection,
    QuietFactory,
)
from kvdb.core.peer.former_urls import FormerURLs
from kvdb.core.peer.framing import MAX_FRAME_BYTES, FrameType, ProtocolError
from kvdb.core.peer.handshake import Purpose
from kvdb.core.peer.report import MemberReport, decode_report, encode_report
from kvdb.core.peer.round_trip import round_trip_seconds
from kvdb.core.raft.messages import Message, MessageType
from kvdb.core.telemetry.histogram import Histogram

log = Logger(namespace="kvdb.peer")

ABSENT_SECONDS: Final = 60.0
"""
How long a member may be stopped before the others log a warning.  A restart, or the
start of a member that was just added, should take less.
"""

BULK: Final = frozenset({MessageType.APP, MessageType.PROP})
"""
The Raft message types that carry log entries, and are queued behind all other messages
to a peer.  An append without entries is queued in the same way, so that appends stay in
order.
"""

FRAME_PART_BYTES: Final = 64 << 10
"""
The size of the parts in which a longer frame of messages is written, so that urgent
messages need not wait for all of it.
"""

_PARTS: Final = frozenset({FrameType.MESSAGES_PART, FrameType.MESSAGES_LAST_PART})

FORWARDED: Final = frozenset(
    {MessageType.PROP, MessageType.READ_INDEX, MessageType.TRANSFER_LEADER}
)
"""
The message types that a follower forwards to its leader unchanged.  Their `from_` names
the original sender or the next leader, so it may differ from the connection's peer.
"""


def back_off(attempts: int, first: float, most: float, random: Random) -> float:
    """
    The delay before the next attempt to dial, in seconds.

    @param attempts: failures since the last established connection.
    @param first: the longest delay before the first attempt.
    @param most: the limit to which the delay grows.
    """
    longest = min(most, first * float(2 ** min(attempts, 30)))
    return longest * (0.5 + random.random() / 2)


class _Queue:
    """
    A queue of frames that wait to be written to a member.  It holds at most
    `max_bytes`, except that an empty queue accepts one frame of any size.

    @ivar size_bytes: the total size of the queued frames' bodies.
    """

    def __init__(self, max_bytes: int) -> None:
        self.size_bytes = 0
        self._max_bytes = max_bytes
        self._frames: deque[tuple[bytes, int]] = deque()

    def __len__(self) -> int:
        return len(self._frames)

    def put(self, body: bytes, count: int) -> bool:
        """Queue a frame of `count` messages; return whether there was space."""
        if self._frames and self.size_bytes + len(body) > self._max_bytes:
            return False
        self._frames.append((body, count))
        self.size_bytes += len(body)
        return True

    def get(self) -> tuple[bytes, int]:
        """Remove the oldest frame; return its body and the number of messages in it."""
        body, count = self._frames.popleft()
        self.size_bytes -= len(body)
        return body, count

    def clear(self) -> int:
        """Remove all frames; return how many messages were in them."""
        messages = sum(count for _, count in self._frames)
        self._frames.clear()
        self.size_bytes = 0
        return messages


class LinkOwner(Owner, Protocol):
    """What a `Link` requires from the service that created it."""

    clock: IReactorTime
    random: Random
    dial: Dial
    former_urls: FormerURLs

    def report(self) -> MemberReport:
        """The status report that this member sends to its peers."""

    def link_opened(self, link: Link) -> None:
        """Handle the opening of `link`, over which messages can now be sent."""

    def link_has_room(self, link: Link) -> None:
        """
        Handle the end of congestion on `link`: its queues are empty, and its transport
        accepts data again.
        """

    def link_lost(self, link: Link) -> None:
        """
        Handle the failure of the open connection of `link`, in which messages may have
        been lost.
        """

    def nobody_listens(self, link: Link) -> None:
        """
        Handle a TCP connection refusal from the machine of the member that `link`
        dials.
        """

    def dropped(self, link: Link) -> None:
        """Handle the dropping of messages that `link` could neither send nor queue."""


@implementer(IPushProducer)
class Link:
    """
    The outgoing connection over which this member sends messages to one other member.
    It is dialled again whenever it is lost.

    @ivar node_id: the member's id.
    @ivar url: the member's URL in the membership.
    @ivar other_url: the URL that the member announced on its own connection to this
        member, while that lasts.  Attempts to dial alternate between `url`, this URL
        and the member's former URL.
    @ivar dialled_url: the URL of the latest attempt to dial.
    @ivar version: the protocol version last negotiated with that member, on a
        connection in either direction; 0 if none was.
    @ivar messages_sent: the total number of messages given to the transport.
    @ivar messages_dropped: the total number of messages dropped.
    @ivar bytes_sent: the total size of the bodies of the message frames sent.
    """

    def __init__(self, owner: LinkOwner, node_id: int, url: str) -> None:
        self.node_id = node_id
        self.url = self.dialled_url = url
        self.round_trips = Histogram()
        self.other_url: str | None = None
        self.version = 0
        self.messages_sent = 0
        self.messages_dropped = 0
        self.bytes_sent = 0
        self._owner = owner
        self._control = _Queue(owner.settings.max_control_bytes)
        self._bulk = _Queue(owner.settings.max_queue_bytes)
        self._rest = memoryview(b"")  # of the frame that is being written in parts
        self._is_report_due = False
        self._paused = False
        self._stopped = False
        self._attempts = 0
        self._opened_at = 0.0
        self._absent_since: float | None = None
        self._open_connection: PeerConnection | None = None
        self._dialled: PeerConnection | None = None
        self._connecting: Deferred[IProtocol] | None = None
        self._retry: IDelayedCall | None = None

    @property
    def queued_bytes(self) -> int:
        """The bytes of messages that wait in this link's queues to be written."""
        return self._control.size_bytes + self._bulk.size_bytes + len(self._rest)

    @property
    def is_open(self) -> bool:
        """
        Whether the link is connected and past its handshake, so that messages can be
        sent.
        """
        return (
            self._open_connection is not None
            and self._open_connection.state is ConnectionState.OPEN
        )

    @property
    def round_trip_seconds(self) -> float | None:
        """The round-trip time to the member; None if unknown."""
        if self._open_connection is None:
            return None
        return round_trip_seconds(self._open_connection.transport)

    def start(self) -> None:
        """Dial the member, and dial again whenever the connection is lost."""
        self._dial()

    def stop(self) -> None:
        """Close the connection and stop dialling."""
        self._stopped = True
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None
        if self._dialled is not None:
            self._dialled.close()
        elif self._connecting is not None:
            self._connecting.cancel()

    def hurry(self) -> None:
        """Dial the member at once if the link is waiting to retry."""
        if self._retry is not None:
            self._retry.reset(0)

    def send(self, messages: Sequence[Message]) -> None:
        """
        Send `messages` to the member.  They are queued if the transport is full, and
        dropped if the queue is full too or the link is not open.
        """
        if not self.is_open:
            self._drop(len(messages))
            return
        if self._paused:
            self._enqueue(self._control, [m for m in messages if m.type not in BULK])
            self._enqueue(self._bulk, [m for m in messages if m.type in BULK])
            return
        written = 0
        for body, count in encode_frames(messages):
            self._write(body, count)
            written += count
            if self._paused:
                # The transport filled up midway. Queue the rest, so that memory stays
                # bounded and heartbeats can overtake entries.
                if written < len(messages):
                    self.send(messages[written:])
                return

    def send_now(self, message: Message) -> bool:
        """
        Write `message` if the transport accepts it; return whether it was written.
        """
        if self._paused or not self.is_open:
            return False
        for body, count in encode_frames([message]):
            self._write(body, count)
        return True

    def _enqueue(self, queue: _Queue, messages: Sequence[Message]) -> None:
        left = len(messages)
        for body, count in encode_frames(messages):
            if not queue.put(body, count):
                self._drop(left)
                return
            left -= count

    def pauseProducing(self) -> None:
        """Queue further messages, because the transport's buffer is full."""
        self._paused = True

    def resumeProducing(self) -> None:
        """
        Write queued messages, those without entries first, because the transport
        accepts data again.
        """
        self._paused = False
        while not self._paused:
            if self._control:
                self._write(*self._control.get())
            elif self._is_report_due:
                self.send_report()
            elif self._rest:
                self._write_parts()
            elif self._bulk:
                self._write(*self._bulk.get())
            else:
                self._owner.link_has_room(self)
                return

    def stopProducing(self) -> None:
        """
        Do nothing when the transport goes away: `closed` is called next, and cleans up.
        """

    def opened(self, connection: PeerConnection) -> None:
        """Start sending over `connection`, whose handshake has succeeded."""
        self._open_connection = connection
        self.version = connection.version
        self._opened_at, self._absent_since = self._owner.now(), None
        connection.transport.registerProducer(  # type: ignore[attr-defined]
            self, True
        )
        self._owner.link_opened(self)
        self.send_report()

    def frame_received(self, kind: FrameType, body: bytes) -> None:
        """
        Reject any frame: a link only sends, and the member's messages arrive on another
        connection.

        @raise ProtocolError: always.
        """
        raise ProtocolError(f"a {kind.name} frame in the wrong direction")

    def tick(self, now: float) -> None:
        """Send this member's periodic status report to the peer."""
        self.send_report()

    def closed(self, reason: str, ours: bool) -> None:
        """
        Drop the queued messages and dial again, because the link's connection has
        closed.
        """
        was_open = self._open_connection is not None
        connection = self._open_connection or self._dialled
        # A removal has its own line.  Only a member that was never admitted needs the
        # refusal's advice.
        if not (connection and connection.ended_by_removal and self._opened_at):
            has_fault = connection is not None and bool(connection.fault)
            self._log_failure(reason, is_absent=was_open and not has_fault)
        self._dialled = self._open_connection = None
        self._paused = self._is_report_due = False
        self._rest = memoryview(b"")
        discarded = self._control.clear() + self._bulk.clear()
        open_seconds = self._owner.now() - self._opened_at
        was_stable = (
            was_open and open_seconds >= self._owner.settings.retry_most_seconds
        )
        # Only a connection that lasted resets the back-off. Otherwise a peer that
        # accepts and then closes would be dialled in a tight loop.
        if was_stable:
            self._attempts = 0
        self.messages_dropped += discarded
        if was_open and not ours:
            self._owner.link_lost(self)
        self._dial_later(at_once=was_stable)

    def _write(self, body: bytes, count: int) -> None:
        assert self._open_connection is not None, "frames are written while it is open"
        self.messages_sent += count
        self.bytes_sent += len(body)
        if (
            len(body) <= FRAME_PART_BYTES
            or self._rest  # urgent messages between the parts of another frame
        ):
            self._open_connection.send_frame(FrameType.MESSAGES, body)
        else:
            self._rest = memoryview(body)
            self._write_parts()

    def _write_parts(self) -> None:
        """Write parts of a long frame until it ends or the transport is full."""
        assert self._open_connection is not None, "frames are written while it is open"
        while self._rest and not self._paused:
            part = bytes(self._rest[:FRAME_PART_BYTES])
            # An empty slice would keep the whole frame in memory.
            self._rest = self._rest[FRAME_PART_BYTES:] or memoryview(b"")
            self._open_connection.send_frame(
                FrameType.MESSAGES_PART if self._rest else FrameType.MESSAGES_LAST_PART,
                part,
            )

    def send_report(self) -> None:
        """Send this member's status report to the peer, if it is connected."""
        # While the transport is full, only remember that one is due: it would be old
        # by the time that it is sent, and reports must not pile up.
        self._is_report_due = self._paused
        if self.is_open and not self._paused:
            assert self._open_connection is not None, (
                "an open link without a connection"
            )
            report = encode_report(self._owner.report())
            self._open_connection.send_frame(FrameType.REPORT, report)

    def _drop(self, count: int) -> None:
        self.messages_dropped += count
        self._owner.dropped(self)

    def _dial(self) -> None:
        self._retry = None
        connection = DialledConnection(
            self._owner, self, self.node_id, Purpose.MESSAGES
        )
        former = self._owner.former_urls.of(self.node_id)
        urls = list(dict.fromkeys((self.url, self.other_url or self.url, *former)))
        self.dialled_url = urls[self._attempts % len(urls)]
        try:
            endpoint = self._owner.dial(self.dialled_url)
        except ValueError as error:  # an invalid URL that an earlier release stored
            self._log_failure(str(error), is_absent=False)
            self._dial_later()
            return
        self._connecting = endpoint.connect(QuietFactory(lambda: connection))
        self._connecting.addCallbacks(self._connected, self._failed)

    def _connected(self, connection: IProtocol) -> None:
        self._connecting = None
        assert isinstance(connection, PeerConnection), (
            "a connection that this link did not make"
        )
        if not connection.finished:
            self._dialled = connection

    def _failed(self, failure: Failure) -> None:
        self._connecting = None
        # A port that is just closing resets the connection, which has no error class.
        is_absent = failure.type in (ConnectionRefusedError, ConnectError)
        self._log_failure(failure.getErrorMessage(), is_absent=is_absent)
        self._dial_later()
        if failure.check(ConnectionRefusedError) and not self._stopped:
            self._owner.nobody_listens(self)

    def _log_failure(self, reason: str, *, is_absent: bool) -> None:
        """
        Log why this link has no connection.

        @param is_absent: whether `reason` shows only that the member is not running.
        """
        if self._stopped:
            return
        who, now = f"member {self.node_id}", self._owner.now()
        what = f"no connection to {self.dialled_url}: {reason}"
        if not is_absent:
            self._owner.warn(who, what)
        elif self._absent_since is None:
            self._absent_since = now
            log.info("{who}: {what}", who=who, what=what)
        elif now - self._absent_since >= ABSENT_SECONDS:
            self._owner.warn(who, what)

    def _dial_later(self, *, at_once: bool = False) -> None:
        if self._stopped:
            return
        settings = self._owner.settings
        wait = back_off(
            self._attempts,
            settings.retry_first_seconds,
            settings.retry_most_seconds,
            self._owner.random,
        )
        self._attempts += 1
        self._retry = self._owner.clock.callLater(0 if at_once else wait, self._dial)


class Inbox:
    """
    The receiving end of the connection over which one other member sends messages and
    reports to this member.

    @param receive: called with the messages of each frame.
    @param reported: called with that member's reports.
    @param lost: called when the connection is gone, with whether this side closed it.
    @ivar bytes_received: total size of the bodies of its message frames.
    """

    def __init__(
        self,
        node_id: int,
        own_id: int,
        receive: Callable[[int, list[Message]], None],
        reported: Callable[[int, MemberReport], None],
        lost: Callable[[Inbox, bool], None],
        bytes_received: int = 0,
    ) -> None:
        self.node_id = node_id
        self.bytes_received = bytes_received
        self.connection: PeerConnection | None = None
        self._own_id = own_id
        self._receive = receive
        self._reported = reported
        self._lost = lost
        self._parts = bytearray()
        self._last_position = (0, 0, 0)

    def is_receiving(self) -> bool:
        """
        Whether a frame of messages is on its way in, and more of it has arrived since
        the previous call.  Other frames do not count, since a member also sends those
        when it has nothing to say as a leader or a follower.
        """
        incomplete = self.connection and self.connection.parser.incomplete()
        kind, arrived = incomplete or (0, 0)
        if kind != FrameType.MESSAGES and kind not in _PARTS:
            arrived = 0
        before = self._last_position
        self._last_position = self.bytes_received, len(self._parts), arrived
        return bool(self._parts or arrived) and self._last_position != before

    def opened(self, connection: PeerConnection) -> None:
        """Remember the incoming connection, whose handshake has succeeded."""
        self.connection = connection

    def frame_received(self, kind: FrameType, body: bytes) -> None:
        """
        Decode a frame of messages or a report from the peer, validate it, and deliver
        its content.

        @raise ProtocolError: the frame is invalid, or the peer may not send it.
        """
        if kind is FrameType.REPORT:
            self._reported(self.node_id, decode_report(body))
            return
        if kind is not FrameType.MESSAGES:
            self._add_part(kind, body)
            if kind is FrameType.MESSAGES_PART:
                return
            body, self._parts = bytes(self._parts), bytearray()
        self.bytes_received += len(body)
        messages = decode_messages(body)
        for message in messages:
            self._check(message)
        self._receive(self.node_id, messages)

    def _add_part(self, kind: FrameType, body: bytes) -> None:
        if kind not in _PARTS:
            raise ProtocolError(f"a {kind.name} frame among messages")
        if len(self._parts) + len(body) > MAX_FRAME_BYTES:
            raise ProtocolError(f"a frame in parts of over {MAX_FRAME_BYTES} bytes")
        self._parts += body

    def tick(self, now: float) -> None:
        """Do nothing: an inbox has no periodic work."""

    def closed(self, reason: str, ours: bool) -> None:
        """
        Report that the incoming connection has closed, or was replaced by a newer one.
        """
        self._lost(self, ours)

    def _check(self, message: Message) -> None:
        kind, sender = message.type, message.from_
        if message.to != self._own_id:
            raise ProtocolError(f"a {kind.name} for member {message.to}")
        # Otherwise one member could vote or acknowledge in the name of another.
        if sender != self.node_id and kind not in FORWARDED:
            raise ProtocolError(f"a {kind.name} in the name of member {sender}")
        # The core would discard its log for a state that the store never received.
        if kind is MessageType.SNAP:
            raise ProtocolError("a SNAP among messages, without its data")
