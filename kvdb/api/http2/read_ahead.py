"""
Looks ahead in the input of an HTTP/2 connection for frames that must not wait.

A client can send reads much faster than a member serves them, and sockets hold many
seconds of them.  Behind those wait the frames that cancel a read (RST_STREAM), and the
frames that let responses flow (WINDOW_UPDATE, and the PING by which gRPC sizes its
window).  The member would serve reads whose callers have left, and hoard the responses.
Finding such frames costs about a hundredth of serving the reads.

Rules:

* The engine gets every frame, because all headers share one state of compression.
* Only frames of the whole connection overtake others.  They are put before a HEADERS
  frame, which is never inside another frame or a block of headers.
"""

from __future__ import annotations

import struct
from collections import deque
from typing import Final

from attrs import define, field

from kvdb.api.http2.engine import MAX_STREAMS

MAX_READ_AHEAD_BYTES: Final = 4 << 20
"""The most input that one connection reads ahead, which is enough for `MAX_STREAMS`
short reads.  Further input waits in the socket."""

MAX_OVERTAKING_BYTES: Final = 4 << 10
"""The most bytes of frames that wait to overtake.  Further ones keep their place."""

_PIECE_OVERHEAD: Final = 128  # the memory of a piece apart from its bytes
_PREFACE_BYTES: Final = 24
_HEADER: Final = struct.Struct(">IxI")  # length and type, flags, stream (RFC 9113, 4.1)
_HEADERS, _RST_STREAM, _PING, _WINDOW_UPDATE = 1, 3, 6, 8
_Frame = tuple[int, int, int, int]  # type, stream, start and end


@define(slots=True, eq=False)
class ReadAhead:
    """
    The input that one connection has read, but has not begun to process.

    @ivar size: the bytes of memory that this input takes.
    @ivar cancelled: the numbers of streams that have not begun, and that this input
        resets.  The connection removes each when it begins.
    """

    size: int = 0
    cancelled: set[int] = field(factory=set)
    _pieces: deque[tuple[bytes, int | None]] = field(factory=deque)  # see `add`
    _places: int = 0  # the pieces into which frames can be put
    _overtaking: bytes = b""
    _to_skip: int = _PREFACE_BYTES  # until the next frame
    _partial_header: bytes = b""

    def follow(self, data: bytes, frames: list[_Frame] | None = None) -> None:
        """
        Keep track of where frames begin.  All input must pass here in order, also if it
        is not kept.

        @param frames: receives each frame whose header ends in `data`.
        """
        earlier = len(self._partial_header)
        data, at = self._partial_header + data, self._to_skip
        last = len(data) - _HEADER.size
        while at <= last:
            head, number = _HEADER.unpack_from(data, at)
            start, at = at, at + _HEADER.size + (head >> 8)
            if frames is not None:
                frames.append((head & 0xFF, number, start - earlier, at - earlier))
        self._partial_header, self._to_skip = data[at:], max(0, at - len(data))

    def add(self, data: bytes, last_begun: int) -> None:
        """Keep a piece of input, and note its resets of streams after `last_begun`."""
        kept, position = b"", 0
        first_headers = None  # where other frames can be put into this piece
        frames: list[_Frame] = []
        self.follow(data, frames)
        for kind, number, start, end in frames:
            if kind == _HEADERS and first_headers is None and start >= 0:
                first_headers = len(kept) + start - position
            elif kind == _RST_STREAM and number > last_begun:
                if len(self.cancelled) < 2 * MAX_STREAMS:
                    self.cancelled.add(number)
            elif (
                kind in (_PING, _WINDOW_UPDATE)
                and number == 0
                and 0 <= start < end <= len(data)
                and (self._places or first_headers is not None)
                and len(self._overtaking) < MAX_OVERTAKING_BYTES
            ):
                self._overtaking += data[start:end]
                kept, position = kept + data[position:start], end
        self._pieces.append((kept + data[position:], first_headers))
        self._places += first_headers is not None
        self.size += len(data) + _PIECE_OVERHEAD

    def take(self) -> bytes:
        """Remove the oldest piece, and return it with the frames that overtake it."""
        data, place = self._pieces.popleft()
        if place is not None:
            self._places -= 1
            data = data[:place] + self._overtaking + data[place:]
            self._overtaking = b""
        self.size -= len(data) + _PIECE_OVERHEAD
        return data
