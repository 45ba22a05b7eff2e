"""
Frames: the units of the byte stream between two members.

Their layout is in docs/internals/protocol.md.

Rules:

* A frame whose length exceeds the limit is refused when its header is read, before
  memory is allocated for it; and never more than one partial frame is buffered.
* A frame with a wrong checksum is never delivered.  TCP's own checksum has only
  sixteen bits, and some network cards and middleboxes get it wrong.
* This layout is the same in every protocol version, since the handshake that
  negotiates the version uses it.

Other modules define the bodies.
"""

from __future__ import annotations

import enum
import struct
from typing import Final, cast

from google_crc32c import extend, value
from twisted.internet.interfaces import ITCPTransport
from twisted.internet.protocol import Protocol

from kvdb.common.immediate_write import write

HEADER: Final = struct.Struct(">IBI")

MAX_FRAME_BYTES: Final = 17 * 2**20
"""
The maximum size of a frame's body: enough for one entry of 16 MiB and the message
around it.
"""

MAX_HELLO_BYTES: Final = 4096
"""
The maximum size of a frame's body until the handshake has shown that the other side is
a member.
"""

_TLS_HANDSHAKE: Final = 0x1603
"""
The first two bytes of a TLS handshake (RFC 8446, section 5.1).  No valid frame starts
with them, because its length would exceed the limit.
"""


class FrameType(enum.IntEnum):
    """
    The types of frames between members.  The values are the numbers sent on the wire.
    """

    HELLO = 1
    REFUSE = 2
    PING = 3
    MESSAGES = 4
    SNAPSHOT_BEGIN = 5
    SNAPSHOT_CHUNK = 6
    SNAPSHOT_END = 7
    SNAPSHOT_RESULT = 8
    REPORT = 9
    MESSAGES_PART = 10
    MESSAGES_LAST_PART = 11
    REJOIN = 12
    VERDICT = 13
    WHO_ASKS = 14


Frame = tuple[FrameType, bytes]
"""The type and the body of a frame."""


class ProtocolError(Exception):
    """
    The other side of a peer connection violated the protocol between members.

    @ivar reason: what was wrong, for the log.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class FrameTooLong(ProtocolError):
    """
    A frame's header announces a body longer than the limit.

    @ivar is_tls: whether the supposed header is really the beginning of a TLS
        handshake.
    """

    def __init__(self, length: int, limit: int) -> None:
        super().__init__(f"a frame of {length} bytes; the maximum is {limit}")
        self.is_tls = length >> 16 == _TLS_HANDSHAKE


_TYPES: Final = {
    int(kind): (kind, cast(int, value(bytes([kind])))) for kind in FrameType
}
"""
Each `FrameType` by its number, with the CRC-32C of the type byte, from which a frame's
checksum continues.
"""


def encode_frame(kind: FrameType, body: bytes = b"") -> bytes:
    """
    Encode a frame: a header with length, type and checksum, followed by `body`.

    @raise ValueError: the body is longer than `MAX_FRAME_BYTES`.
    """
    if len(body) > MAX_FRAME_BYTES:
        raise ValueError(f"a {kind.name} frame of {len(body)} bytes is too long")
    return HEADER.pack(len(body), kind, extend(_TYPES[kind][1], body)) + body


class FrameParser:
    """
    Splits a byte stream into frames, whatever pieces the bytes arrive in.

    Each byte is copied a fixed number of times: `bytes` that hold whole frames are read
    in place, and a partial frame grows in one `bytearray`.

    @ivar max_body: the longest body that is accepted, in bytes.
    """

    def __init__(self, max_body: int) -> None:
        self.max_body = max_body
        self._buffer: bytes | bytearray = b""
        self._offset = 0

    @property
    def pending_bytes(self) -> int:
        """The bytes that were received, and not yet returned as part of a frame."""
        return len(self._buffer) - self._offset

    def feed(self, data: bytes) -> None:
        """Add received bytes to the buffer from which `next` takes frames."""
        buffer = self._buffer
        if self._offset == len(buffer):
            self._buffer = data  # for speed: nothing is left over, so copy nothing
        elif isinstance(buffer, bytearray):
            del buffer[: self._offset]
            buffer += data
        else:
            self._buffer = bytearray(buffer[self._offset :])
            self._buffer += data
        self._offset = 0

    def incomplete(self) -> tuple[int, int] | None:
        """
        The type number of the frame that is arriving, and how many of its bytes have
        arrived; None between frames, and until the header is complete.
        """
        arrived = len(self._buffer) - self._offset
        if arrived < HEADER.size:
            return None
        return HEADER.unpack_from(self._buffer, self._offset)[1], arrived

    def next(self) -> tuple[FrameType, bytes] | None:
        """
        The next whole frame, or None until more has arrived.

        @raise FrameTooLong, ProtocolError: the data is invalid; the parser cannot be
            used any more.
        """
        buffer, start = self._buffer, self._offset + HEADER.size
        if len(buffer) < start:
            return None
        length, number, checksum = HEADER.unpack_from(buffer, self._offset)
        # Refuse before the body arrives, so that a false length cannot fill memory.
        if length > self.max_body:
            raise FrameTooLong(length, self.max_body)
        end = start + length
        if len(buffer) < end:
            return None
        if number not in _TYPES:
            raise ProtocolError(f"a frame of unknown type {number}")
        kind, seed = _TYPES[number]
        body = bytes(memoryview(buffer)[start:end])
        if extend(seed, body) != checksum:
            raise ProtocolError(f"a {kind.name} frame with a wrong checksum")
        self._offset = end
        return kind, body


class FrameProtocol(Protocol):
    """
    A Twisted protocol that sends and receives checksummed frames.

    @ivar finished: whether further received data is ignored.
    @ivar held: whether reading and the delivery of frames are paused until `release` is
        called.
    """

    transport: ITCPTransport

    def __init__(self, max_body: int = MAX_FRAME_BYTES) -> None:
        self.parser = FrameParser(max_body)
        self.finished = False
        self.held = False

    def dataReceived(self, data: bytes) -> None:
        """Split received data into frames."""
        if not self.finished:
            self.parser.feed(data)
            self._deliver()

    def hold(self) -> None:
        """
        Stop reading and delivering frames until `release`, so that TCP slows the sender
        down.
        """
        self.held = True
        self.transport.pauseProducing()  # type: ignore[attr-defined]

    def release(self) -> None:
        """Resume reading and delivering frames after `hold`."""
        if self.held and not self.finished:
            self.held = False
            self.transport.resumeProducing()  # type: ignore[attr-defined]
            self._deliver()

    def send_frame(self, kind: FrameType, body: bytes = b"") -> None:
        """Encode one frame and write it to the transport."""
        write(self.transport, encode_frame(kind, body))

    def frame_received(self, kind: FrameType, body: bytes) -> None:
        """
        Handle a whole frame whose checksum is valid.  Subclasses implement this method.

        @raise ProtocolError: the frame is not allowed now.
        """
        raise NotImplementedError

    def protocol_broken(self, error: ProtocolError) -> None:
        """
        Close the connection, because the other side has violated the protocol.
        Subclasses implement this method.
        """
        raise NotImplementedError

    def _deliver(self) -> None:
        try:
            while not (self.held or self.finished):
                frame = self.parser.next()
                if frame is None:
                    return
                self.frame_received(*frame)
        except ProtocolError as error:
            self.finished = True
            self.protocol_broken(error)
