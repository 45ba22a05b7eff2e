"""
The transfer of a snapshot to a member that is too far behind, on its own connection.

Its frames and their order are in docs/internals/protocol.md.

Rules:

* Heartbeats never wait for a snapshot: they have their own connection.
* The sender reads the next chunk when the transport has written the last one;
  the receiver stops reading while its sink is busy.  Each side holds a few
  chunks in memory, whatever the size of the state or the speed of the other side.
* The receiver responds once: early if it refuses the snapshot, otherwise when it
  is installed.  Only "installed" is success; a lost connection is not.
* The sender waits for as long as the receiver is alive, however slowly it stores or
  installs the snapshot: a new transfer would be no faster.
* A receiver accepts one snapshot at a time.

This module does not interpret the state, and never passes the SNAP to the core: the
node does, from its sink, once the state is complete.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from google_crc32c import extend
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IPullProducer
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from kvdb.core.peer.addresses import Dial
from kvdb.core.peer.codec import decode_messages, encode_message
from kvdb.core.peer.connection import (
    DialledConnection,
    Owner,
    PeerConnection,
    QuietFactory,
)
from kvdb.core.peer.framing import FrameType, ProtocolError
from kvdb.core.peer.handshake import Purpose
from kvdb.core.raft.messages import Message, MessageType

MAX_CHUNK_BYTES: Final = 33 * 2**19
"""
The maximum size of one SNAPSHOT_CHUNK frame's body: enough for the longest value and
the data that precedes it.
"""

MAX_RESULT_BYTES: Final = 1024
"""The maximum size of the text in a SNAPSHOT_RESULT frame; longer text is cut off."""

_END: Final = struct.Struct(">QI")
_RESULT: Final = struct.Struct(">BH")

log = Logger(namespace="kvdb.peer")


class ResultCode(enum.IntEnum):
    """
    How a snapshot transfer ended, as the receiver reports it.  The values are the
    numbers sent on the wire.
    """

    INSTALLED = 0
    BUSY = 1
    """The receiver is already receiving another snapshot."""
    REFUSED = 2
    """The receiver does not accept this snapshot."""
    FAILED = 3
    """The receiver accepted the snapshot, but could not receive or install it."""


class SnapshotFailed(Exception):
    """A snapshot did not arrive, or was not installed; the text says why."""


class SnapshotDeclined(SnapshotFailed):
    """
    The receiver is busy with another snapshot, refused this one or failed to install
    it, so an immediate retry would probably fail too.
    """


class SnapshotRefused(Exception):
    """Raised by a node that does not accept a snapshot; the text says why."""


class SnapshotSink(Protocol):
    """
    Stores the chunks of an incoming snapshot, and installs them at the end.

    Either `finish` or `abort` is called, once, and nothing after it.  Returning None is
    the same as returning a Deferred that has fired.
    """

    def chunk(self, data: bytes) -> Deferred[None] | None:
        """
        Store the snapshot's next chunk.  No further chunk is delivered until the
        returned Deferred fires.
        """

    def finish(self) -> Deferred[None] | None:
        """
        Install the completely received snapshot.  The returned Deferred fires once it
        is installed.
        """

    def abort(self) -> None:
        """
        Discard the chunks stored so far, because the snapshot transfer ended early.
        """


def encode_result(code: ResultCode, text: str) -> bytes:
    """Encode the body of a SNAPSHOT_RESULT frame."""
    encoded = text.encode("utf-8", "replace")[:MAX_RESULT_BYTES]
    return _RESULT.pack(code, len(encoded)) + encoded


def decode_result(body: bytes) -> tuple[ResultCode, str]:
    """
    Decode the body of a SNAPSHOT_RESULT frame into its code and text.

    @raise ProtocolError: the body is invalid.
    """
    if len(body) < _RESULT.size:
        raise ProtocolError(f"a SNAPSHOT_RESULT of {len(body)} bytes")
    number, length = _RESULT.unpack_from(body)
    text = body[_RESULT.size :]
    known = number in ResultCode._value2member_map_
    if not known or len(text) != length or length > MAX_RESULT_BYTES:
        raise ProtocolError(f"a SNAPSHOT_RESULT of code {number}, length {length}")
    return ResultCode(number), text.decode("utf-8", "replace")


@implementer(IPullProducer)
class SnapshotStreamSender:
    """
    Sends one snapshot to another member in chunks, over a connection of its own.

    @ivar to: the receiver's node id.
    @ivar done: fires when the receiver has installed the snapshot; fails with
        `SnapshotFailed`, or with what reading the chunks raised.  No chunk is read
        after that.
    @ivar started_at: the clock's time when the transfer began, in seconds.
    @ivar bytes_sent: bytes of the state given to the transport.
    @ivar silence_seconds: silence of the receiver after which the transfer fails.
    @ivar met_silence: whether the transfer has failed for such a silence.
    """

    def __init__(
        self,
        owner: Owner,
        to: int,
        message: Message,
        chunks: Iterator[bytes],
        silence_seconds: float | None = None,
    ) -> None:
        """
        Prepare to send a snapshot to member `to`; sending starts in `opened`.

        @param message: the Raft message of type SNAP that announces the snapshot to
            `to`.
        @param chunks: the state, in pieces of at most `MAX_CHUNK_BYTES`.
        """
        assert message.type is MessageType.SNAP and message.to == to
        self.to = to
        self.done: Deferred[None] = Deferred()
        self.started_at = owner.now()
        self.bytes_sent = 0
        self.silence_seconds = silence_seconds or owner.settings.silence_seconds
        self.met_silence = False
        self._begin = encode_message(message)
        self._chunks = chunks
        self._checksum = 0
        self._connection: PeerConnection | None = None
        self._all_sent = False
        self._is_settled = False

    def opened(self, connection: PeerConnection) -> None:
        """
        Announce the snapshot on `connection`, whose handshake has succeeded, and start
        sending chunks.
        """
        self._connection = connection
        connection.silence_seconds = self.silence_seconds
        connection.send_frame(FrameType.SNAPSHOT_BEGIN, self._begin)
        connection.transport.registerProducer(  # type: ignore[attr-defined]
            self, False
        )

    def resumeProducing(self) -> None:
        """
        Send the snapshot's next chunk, or its end, because the transport has written
        the previous chunk.
        """
        try:
            chunk = next(self._chunks, b"")
            if len(chunk) > MAX_CHUNK_BYTES:
                raise ValueError(f"a snapshot chunk of {len(chunk)} bytes")
        except Exception:
            self._settle(Failure())
            return
        assert self._connection is not None, "only a transport asks for chunks"
        if chunk:
            self._checksum = extend(self._checksum, chunk)
            self.bytes_sent += len(chunk)
            self._connection.send_frame(FrameType.SNAPSHOT_CHUNK, chunk)
            return
        self._all_sent = True
        transport = self._connection.transport
        transport.unregisterProducer()  # type: ignore[attr-defined]
        end = _END.pack(self.bytes_sent, self._checksum)
        self._connection.send_frame(FrameType.SNAPSHOT_END, end)

    def stopProducing(self) -> None:
        """
        Do nothing when the transport goes away: `closed` is called next, and cleans up.
        """

    def frame_received(self, kind: FrameType, body: bytes) -> None:
        """
        Handle the receiver's SNAPSHOT_RESULT frame, which ends the transfer in success
        or failure.
        """
        if kind is not FrameType.SNAPSHOT_RESULT:
            raise ProtocolError(f"a {kind.name} frame in the wrong direction")
        code, text = decode_result(body)
        if code is not ResultCode.INSTALLED:
            why = f"member {self.to} responded {code.name.lower()}: {text}"
            self._settle(Failure(SnapshotDeclined(why)))
        elif not self._all_sent:
            raise ProtocolError("a snapshot installed before it was sent")
        else:
            self._settle(None)

    def tick(self, now: float) -> None:
        """Do nothing, because the connection detects a receiver that is gone."""

    def closed(self, reason: str, ours: bool) -> None:
        """
        Fail the snapshot transfer because its connection has closed, unless the result
        has already arrived.
        """
        connection, self._connection = self._connection, None
        self.met_silence = connection is not None and connection.fell_silent
        self.abort(reason)

    def abort(self, reason: str) -> None:
        """Fail the snapshot transfer with `reason`, unless it has already ended."""
        self._settle(Failure(SnapshotFailed(reason)))

    def _settle(self, failure: Failure | None) -> None:
        if self._is_settled:
            return
        self._is_settled = True
        connection = self._connection
        if failure is None:
            if connection is not None:
                connection.close()
            self.done.callback(None)
        else:
            if connection is not None:
                connection.abort()  # the current chunk is useless now
            self.done.errback(failure)


class SnapshotStreamReceiver:
    """
    Receives one snapshot from another member, and passes its chunks to a
    `SnapshotSink`.

    @ivar from_id: the sender's node id.
    @ivar started_at: the clock's time when the transfer began, in seconds.
    @ivar bytes_received: bytes of the state given to the sink.
    """

    def __init__(
        self,
        owner: Owner,
        from_id: int,
        own_id: int,
        claim: Callable[[SnapshotStreamReceiver], bool],
        begin: Callable[[Message], SnapshotSink],
    ) -> None:
        """
        Prepare to receive a snapshot from member `from_id`.

        @param claim: returns whether this receiver may start; only one may run at a
            time.
        @param begin: returns the `SnapshotSink` that stores the chunks, or raises
            `SnapshotRefused`.
        """
        self.from_id = from_id
        self.started_at = owner.now()
        self.bytes_received = 0
        self._owner = owner
        self._own_id = own_id
        self._claim = claim
        self._begin = begin
        self._checksum = 0
        self._progress_at = self.started_at
        self._progress = (0, 0)
        self._connection: PeerConnection | None = None
        self._sink: SnapshotSink | None = None
        self._installing = False

    @property
    def is_busy(self) -> bool:
        """Whether this receiver is storing or installing a snapshot."""
        return self._sink is not None

    def opened(self, connection: PeerConnection) -> None:
        """Remember the snapshot's connection, whose handshake has succeeded."""
        self._connection = connection

    def frame_received(self, kind: FrameType, body: bytes) -> None:
        """
        Handle the beginning, a chunk or the end of the incoming snapshot.

        @raise ProtocolError: the frame is invalid or out of order.
        """
        if kind is FrameType.SNAPSHOT_BEGIN and self._sink is None:
            self._receive_begin(body)
        elif self._sink is None or self._installing:
            raise ProtocolError(f"a {kind.name} frame out of place")
        elif kind is FrameType.SNAPSHOT_CHUNK and 0 < len(body) <= MAX_CHUNK_BYTES:
            self._receive_chunk(self._sink, body)
        elif kind is FrameType.SNAPSHOT_END and len(body) == _END.size:
            self._receive_end(self._sink, body)
        else:
            raise ProtocolError(f"a {kind.name} frame of {len(body)} bytes")

    def tick(self, now: float) -> None:
        """
        Fail the snapshot transfer if the sender has sent nothing for too long.  Time
        spent waiting for this member to store or install the received chunks does not
        count.
        """
        bound = self._owner.settings.snapshot_progress_seconds
        assert self._connection is not None, "only an open connection ticks"
        # Part of a chunk counts, because a thin link may need minutes for a whole one.
        progress = self.bytes_received, self._connection.parser.pending_bytes
        if progress != self._progress or self._installing or self._connection.held:
            self._progress, self._progress_at = progress, now
        elif now - self._progress_at >= bound:
            self._fail(ResultCode.FAILED, f"no progress for {bound:g} s")

    def closed(self, reason: str, ours: bool) -> None:
        """
        Discard the partial snapshot because its connection has closed.  An installation
        that has begun continues.
        """
        self._connection = None
        if not self._installing:
            self._release_sink()

    def _receive_begin(self, body: bytes) -> None:
        messages = decode_messages(body)
        message = messages[0]
        if len(messages) != 1 or message.type is not MessageType.SNAP:
            raise ProtocolError("a snapshot that begins without its message")
        if message.snapshot is None or message.entries:
            raise ProtocolError("a SNAP without a snapshot, or with entries")
        if (message.to, message.from_) != (self._own_id, self.from_id):
            raise ProtocolError(f"a SNAP from {message.from_} for {message.to}")
        if not self._claim(self):
            self._fail(ResultCode.BUSY, "another snapshot is being received")
            return
        try:
            self._sink = self._begin(message)
        except Exception:
            self._sink_failed(Failure())
        self._progress_at = self._owner.now()  # a slow disk makes the sink start slowly

    def _receive_chunk(self, sink: SnapshotSink, body: bytes) -> None:
        self._checksum = extend(self._checksum, body)
        self.bytes_received += len(body)
        try:
            stored = sink.chunk(body)
        except Exception:
            self._sink_failed(Failure())
            return
        if stored is None:
            return
        # Stop reading until the sink is done, or a fast sender would fill memory.
        if not stored.called:
            assert self._connection is not None, "frames come by a connection"
            self._connection.hold()
        stored.addCallbacks(self._chunk_stored, self._sink_failed)

    def _chunk_stored(self, _: None) -> None:
        if self._connection is not None:
            self._connection.release()

    def _receive_end(self, sink: SnapshotSink, body: bytes) -> None:
        # Frame checksums cover single chunks. This check shows that none is missing.
        if _END.unpack(body) != (self.bytes_received, self._checksum):
            self._fail(
                ResultCode.FAILED,
                f"received {self.bytes_received} bytes, whose number or checksum does"
                " not match what was sent",
            )
            return
        self._installing = True
        try:
            finished = sink.finish()
        except Exception:
            self._sink_failed(Failure())
            return
        if finished is None:
            self._installed(None)
        else:
            finished.addCallbacks(self._installed, self._sink_failed)

    def _installed(self, _: None) -> None:
        self._sink = None
        self._respond(ResultCode.INSTALLED, "")

    def _sink_failed(self, failure: Failure) -> None:
        if self._sink is None and failure.check(CancelledError) is not None:
            return  # an aborted sink may cancel its pending work
        if failure.check(SnapshotRefused) is not None:
            self._fail(ResultCode.REFUSED, failure.getErrorMessage())
            return
        log.failure(
            "the snapshot from member {node} failed", failure, node=self.from_id
        )
        self._fail(ResultCode.FAILED, failure.getErrorMessage())

    def _fail(self, code: ResultCode, text: str) -> None:
        self._release_sink()
        self._respond(code, text)

    def _release_sink(self) -> None:
        """
        Drop the `SnapshotSink` that stores the received chunks, and make it discard
        them unless it is already installing them.
        """
        sink, self._sink = self._sink, None
        if sink is not None and not self._installing:
            sink.abort()

    def _respond(self, code: ResultCode, text: str) -> None:
        if self._connection is not None:
            self._connection.part(FrameType.SNAPSHOT_RESULT, encode_result(code, text))


class SnapshotTransfers:
    """
    A member's snapshot transfers in flight: at most one outgoing to each peer, and one
    incoming.

    @ivar sending: the snapshots being sent, by the receiver's node id.
    """

    def __init__(self, owner: Owner, dial: Dial) -> None:
        self.sending: dict[int, SnapshotStreamSender] = {}
        self._receiver: SnapshotStreamReceiver | None = None
        self._owner = owner
        self._dial = dial
        self._silence_seconds: dict[
            int, float
        ] = {}  # by member, if it is not the usual

    @property
    def receiving(self) -> SnapshotStreamReceiver | None:
        """The receiver of the snapshot that is arriving or being installed, or None."""
        receiver = self._receiver
        return receiver if receiver is not None and receiver.is_busy else None

    def claim(self, receiver: SnapshotStreamReceiver) -> bool:
        """
        Reserve the single incoming transfer for `receiver`; return False if another
        snapshot is being received.
        """
        if self.receiving is not None:
            return False
        self._receiver = receiver
        return True

    def send(
        self, to: int, url: str | None, message: Message, chunks: Iterator[bytes]
    ) -> Deferred[None]:
        """
        Send a snapshot to member `to` at `url`, which is None if the member cannot be
        dialled.  The Deferred fires once the member has installed the snapshot, or
        fails with `SnapshotFailed` or the error from reading `chunks`.
        """
        sender = SnapshotStreamSender(
            self._owner, to, message, chunks, self._silence_seconds.get(to)
        )
        if to in self.sending or url is None:
            sender.abort(f"member {to} is unknown, or is already being sent a snapshot")
            return sender.done
        try:
            endpoint = self._dial(url)
        except ValueError as error:  # an invalid URL that an earlier release stored
            sender.abort(str(error))
            return sender.done
        self.sending[to] = sender
        connection = DialledConnection(self._owner, sender, to, Purpose.SNAPSHOT)
        connecting = endpoint.connect(QuietFactory(lambda: connection))
        sender.done.addBoth(self._transfer_ended, to, connecting)
        connecting.addErrback(lambda f: sender.abort(f.getErrorMessage()))
        return sender.done

    def stop(self) -> None:
        """Abort all outgoing snapshot transfers."""
        for sender in list(self.sending.values()):
            sender.abort("this node is stopping")

    def _transfer_ended(
        self, result: object, to: int, connecting: Deferred[Any]
    ) -> Any:
        sender, settings = self.sending.pop(to), self._owner.settings
        if sender.met_silence:
            # The member may be alive: opening a store blocks it for about ten syncs,
            # which would end every transfer to a slow disk in the same way.
            self._silence_seconds[to] = (
                settings.snapshot_install_seconds
                if to in self._silence_seconds
                else settings.snapshot_progress_seconds
            )
        elif not isinstance(result, Failure):
            self._silence_seconds.pop(to, None)
        connecting.cancel()
        return result
