"""
Replaces the invalid `:authority` header that some gRPC clients send.

Go clients send what they were given as `:authority`: `http://HOST:PORT`, or
`#initially=[...]`. etcd accepts any value, but the engine resets the stream (RFC 9113,
section 8.3.1).  The server does not use the authority, so a hyphen replaces it before
the engine sees it.  This is done each time that the value is sent as a literal, which
happens again whenever the client's HPACK table has dropped it.

The engine's table then has a shorter entry than the client's, and keeps old entries
longer.  That is harmless, because entries are indexed from the newest (RFC 7541,
section 2.3.3).

Rules: nothing else is changed; at most one frame is held; a connection whose first
authority is valid is not examined again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

# RFC 9113, sections 3.4, 4.1 and 6.2.
_PREFACE_BYTES: Final = 24
_HEAD_BYTES: Final = 9
_MAX_FRAME_BYTES: Final = 1 << 14
_HEADERS: Final = 1
_PADDED, _PRIORITY = 0x08, 0x20

_MAX_FIELDS: Final = 8
"""Header fields searched for `:authority`.  Pseudo-headers come first, so a few
suffice."""

_MAX_INTEGER_BYTES: Final = 4

_HYPHEN: Final = b"\x01-"


@define(slots=True, eq=False)
class AuthorityMender:
    """
    Rewrites the input of one HTTP/2 connection, replacing the invalid `:authority`
    header that some gRPC clients send with a hyphen, so that libnghttp2 accepts their
    requests.

    @param is_valid: returns whether libnghttp2 accepts an HPACK-encoded authority.
    @ivar is_needed: whether the first request had an invalid authority; None until that
        request.  Once it is false, `mend` must not be called again.
    """

    _is_valid: Callable[[bytes], bool]
    is_needed: bool | None = None
    _held: bytes = b""
    _next_frame: int = _PREFACE_BYTES  # the next frame's offset in the coming data

    def mend(self, data: bytes) -> bytes:
        """
        Return the next bytes from an HTTP/2 client, with a hyphen in place of each
        `:authority` value that is spelled out (not an HPACK index).  An incomplete
        HEADERS frame is held back until the next call.
        """
        data = self._held + data
        parts: list[bytes] = []
        passed, start = 0, self._next_frame
        while start + _HEAD_BYTES <= len(data):
            length = int.from_bytes(data[start : start + 3])
            end = start + _HEAD_BYTES + length
            if data[start + 3] == _HEADERS and length <= _MAX_FRAME_BYTES:
                if end > len(data):
                    break
                parts += (data[passed:start], self._mend_frame(data[start:end]))
                if not self.is_needed:
                    # The first authority is valid, so nothing needs to be replaced.
                    return data
                passed = end
            start = end
        self._held, self._next_frame = data[start:], max(0, start - len(data))
        return b"".join([*parts, data[passed:start]])

    def _mend_frame(self, frame: bytes) -> bytes:
        try:
            start, end = _find_authority(frame)
        except LookupError:
            start = end = 0
        is_spelled = start + len(_HYPHEN) <= end <= len(frame)
        if self.is_needed is None:
            self.is_needed = is_spelled and not self._is_valid(frame[start:end])
        if not is_spelled:
            return frame
        rest = frame[3:start] + _HYPHEN + frame[end:]
        return (3 + len(rest) - _HEAD_BYTES).to_bytes(3) + rest


def _find_authority(frame: bytes) -> tuple[int, int]:
    """
    Return the start and end of the encoded `:authority` value in a HEADERS frame (RFC
    7541, section 6).

    @raise LookupError: the frame has no literal value for that header.
    """
    at = _HEAD_BYTES + bool(frame[4] & _PADDED) + 5 * bool(frame[4] & _PRIORITY)
    for _ in range(_MAX_FIELDS):
        kind = frame[at]
        if kind & 0x80 or kind & 0x60 == 0x20:  # an index, or the table's size
            at = _integer(frame, at, 0x7F if kind & 0x80 else 0x1F)[1]
            continue
        index, name = _integer(frame, at, 0x3F if kind & 0x40 else 0x0F)
        value = name if index else sum(_integer(frame, name, 0x7F))
        at = sum(_integer(frame, value, 0x7F))
        if index == 1 or frame[name:value] == b"\x0a:authority":
            return value, at
    raise LookupError


def _integer(data: bytes, at: int, mask: int) -> tuple[int, int]:
    """Decode the HPACK integer at `at`; return it and its end (RFC 7541, 5.1)."""
    number = data[at] & mask
    if number < mask:
        return number, at + 1
    for place in range(_MAX_INTEGER_BYTES):
        byte = data[at + 1 + place]
        number += (byte & 0x7F) << 7 * place
        if byte < 0x80:
            return number, at + 2 + place
    raise LookupError
