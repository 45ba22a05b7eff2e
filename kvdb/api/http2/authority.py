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

Java clients may send an empty authority.  A hyphen would make that entry longer, and
the engine would drop entries that the client still uses.  So it is kept out of the
engine's table, and the indices of the older entries are lowered.

Rules: no other header is changed; at most one frame is held; a connection whose first
authority is valid is not examined again.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import define

# RFC 9113, sections 3.4, 4.1 and 6.2.
_PREFACE_BYTES: Final = 24
_HEAD_BYTES: Final = 9
_MAX_FRAME_BYTES: Final = 1 << 14
_HEADERS: Final = 1
_END_HEADERS, _PADDED, _PRIORITY = 0x04, 0x08, 0x20

_MAX_FIELDS: Final = 8
"""Header fields searched for `:authority`.  Pseudo-headers come first, so a few
suffice."""

_MAX_INTEGER_BYTES: Final = 4

_MAX_RENUMBERED_FIELDS: Final = 256
"""Header fields of a request with an empty authority; more end the connection."""

# RFC 7541, sections 2.3.3 and 4.1, for a table of the default size.
_FIRST_DYNAMIC_INDEX: Final = 62
_MAX_TABLE_ENTRIES: Final = 4096 // 32

# The kinds of fields, each as the mask of its first integer (RFC 7541, section 6).
_INDEXED, _INSERTED, _TABLE_SIZE, _LITERAL = 0x7F, 0x3F, 0x1F, 0x0F
_KINDS: Final = (_LITERAL, _TABLE_SIZE, *[_INSERTED] * 2, *[_INDEXED] * 4)
"""The kind of a field, by its first three bits."""

_STATIC_AUTHORITY: Final = 0x81

_HYPHEN: Final = b"\x01-"
_SPELLED_NAME: Final = b"\x0a:authority"


@define(slots=True, eq=False)
class AuthorityMender:
    """
    Rewrites the input of one HTTP/2 connection, replacing the invalid `:authority`
    header that some gRPC clients send with a hyphen, so that libnghttp2 accepts their
    requests.

    @param is_valid: returns whether libnghttp2 accepts an HPACK-encoded authority.
    @ivar is_needed: whether the first request had an invalid authority; None until that
        request.  Once it is false, `mend` must not be called again.
    @ivar _left_out: if that authority was empty, a bit for each entry of the client's
        table, from the newest, which is set if the engine's table lacks it.
    """

    _is_valid: Callable[[bytes], bool]
    is_needed: bool | None = None
    _left_out: int | None = None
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
            if start and end - start < len(_HYPHEN):
                self.is_needed, self._left_out = True, 0
            else:
                self.is_needed = is_spelled and not self._is_valid(frame[start:end])
        if self._left_out is not None:
            return self._renumbered(frame, self._left_out)
        return _replaced(frame, start, end, _HYPHEN) if is_spelled else frame

    def _renumbered(self, frame: bytes, left_out: int) -> bytes:
        """Return a HEADERS frame whose authority is a hyphen that enters no table."""
        start = at = _block_start(frame)
        fields: list[bytes] = []
        with suppress(LookupError):
            end = len(frame) - (frame[_HEAD_BYTES] if frame[4] & _PADDED else 0)
            while at < end and len(fields) < _MAX_RENUMBERED_FIELDS:
                first_byte = frame[at]
                kind, index, name, value, at = _field(frame, at)
                is_authority = (index == 1 and kind != _TABLE_SIZE) or frame[
                    name:value
                ] == _SPELLED_NAME
                place = index - _FIRST_DYNAMIC_INDEX
                if kind != _TABLE_SIZE and 0 <= place < _MAX_TABLE_ENTRIES:
                    is_authority = bool(left_out >> place & 1)
                    index -= (left_out % (1 << place)).bit_count()
                if kind == _INSERTED:
                    left_out = (left_out << 1 | is_authority) % (
                        1 << _MAX_TABLE_ENTRIES
                    )
                field = _encoded(first_byte, kind, index) + frame[name:at]
                fields.append(b"\x01" + _HYPHEN if is_authority else field)
            if at == end and frame[4] & _END_HEADERS:
                self._left_out = left_out
                return _replaced(frame, start, end, b"".join(fields))
        # After fields that were not counted, an index could name another header.  The
        # invalid index 0 makes the engine end the connection instead.
        return _replaced(frame, start, start, b"\x80")


def _replaced(frame: bytes, start: int, end: int, new: bytes) -> bytes:
    """Return `frame` with `new` in place of its bytes from `start` to `end`."""
    rest = frame[3:start] + new + frame[end:]
    return (3 + len(rest) - _HEAD_BYTES).to_bytes(3) + rest


def _block_start(frame: bytes) -> int:
    return _HEAD_BYTES + bool(frame[4] & _PADDED) + 5 * bool(frame[4] & _PRIORITY)


def _find_authority(frame: bytes) -> tuple[int, int]:
    """
    Return the start and end of the encoded `:authority` value in a HEADERS frame.  They
    are equal for the empty value of the static table.

    @raise LookupError: the frame has no such value.
    """
    at = _block_start(frame)
    for _ in range(_MAX_FIELDS):
        if _STATIC_AUTHORITY < frame[at] < 0xFF:  # for speed: another header's index
            at += 1
            continue
        kind, index, name, value, at = _field(frame, at)
        if (index == 1 and kind != _TABLE_SIZE) or frame[name:value] == _SPELLED_NAME:
            return value, at
    raise LookupError


def _field(frame: bytes, at: int) -> tuple[int, int, int, int, int]:
    """
    Decode the HPACK field at `at` (RFC 7541, section 6).  Return its kind, its index,
    the starts of its literal name and value, and its end.
    """
    kind = _KINDS[frame[at] >> 5]
    index, name = _integer(frame, at, kind)
    if kind in (_INDEXED, _TABLE_SIZE):
        return kind, index, name, name, name
    value = name if index else sum(_integer(frame, name, 0x7F))
    return kind, index, name, value, sum(_integer(frame, value, 0x7F))


def _encoded(first_byte: int, mask: int, number: int) -> bytes:
    """Encode an HPACK integer into the bits `mask` of `first_byte` (RFC 7541, 5.1)."""
    if number < mask:
        return bytes([first_byte & ~mask | number])
    encoded, number = [first_byte | mask], number - mask
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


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
