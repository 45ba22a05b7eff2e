"""
Fields of variable length in commands and records: texts and ranges of keys.

Rules: the meaning of encoded bytes never changes; lengths are checked before they are
used.
"""

from __future__ import annotations

import struct
from typing import Final

from attrs import define

from kvdb.common.key_range import KeyRange

_LENGTH: Final = struct.Struct(">I")
_NO_HIGH: Final = _LENGTH.pack(0xFFFFFFFF)
"""The value that replaces the length of a key range's end if the range has no end."""


def encode_text(text: bytes) -> bytes:
    """Encode a byte string as its length (4 bytes) followed by its bytes."""
    return _LENGTH.pack(len(text)) + text


def encode_range(keys: KeyRange) -> bytes:
    """
    Encode a key range as its first key and its exclusive end, each after its length.
    """
    high = _NO_HIGH if keys.high is None else encode_text(keys.high)
    return encode_text(keys.low) + high


def decode_text(data: bytes, at: int) -> tuple[bytes, int]:
    """
    Decode the byte string that `encode_text` wrote at offset `at` of `data`, and return
    it with the offset of its end.

    @raise ValueError, struct.error: the field is truncated.
    """
    start = at + _LENGTH.size
    end = start + _LENGTH.unpack_from(data, at)[0]
    if end > len(data):
        raise ValueError("a field is truncated")
    return data[start:end], end


def decode_range(data: bytes, at: int) -> tuple[KeyRange, int]:
    """
    Decode the key range that `encode_range` wrote at offset `at` of `data`, and return
    it with the offset of its end.

    @raise ValueError, struct.error: the field is truncated.
    """
    low, at = decode_text(data, at)
    if data.startswith(_NO_HIGH, at):
        return KeyRange(low, None), at + len(_NO_HIGH)
    high, at = decode_text(data, at)
    return KeyRange(low, high), at


@define(slots=True)
class FieldReader:
    """
    Decodes consecutive fields from a byte string.  All methods raise ValueError or
    struct.error if the data is malformed.

    @ivar at: the offset at which the next field begins.
    """

    data: bytes
    at: int = 0

    @property
    def is_at_end(self) -> bool:
        """Whether there are no more fields."""
        return self.at == len(self.data)

    def unpack(self, layout: struct.Struct) -> tuple[int, ...]:
        """Read the next fields of fixed length, as `layout` describes them."""
        fields = layout.unpack_from(self.data, self.at)
        self.at += layout.size
        return fields

    def take(self, length: int) -> bytes:
        """Read the next `length` bytes."""
        end = self.at + length
        if end > len(self.data):
            raise ValueError("a field is truncated")
        taken = self.data[self.at : end]
        self.at = end
        return taken

    def text(self) -> bytes:
        """Read a byte string that is preceded by its length."""
        text, self.at = decode_text(self.data, self.at)
        return text

    def keys(self) -> KeyRange:
        """Read a key range that `encode_range` wrote."""
        keys, self.at = decode_range(self.data, self.at)
        return keys
