"""
The frames and headers of gRPC over HTTP/2 (grpc/doc/PROTOCOL-HTTP2.md).

A message is sent as a byte that says whether it is compressed, its length in four
bytes, and its data.

Rules: a message that is longer than the limit is refused by its announced length, and a
compressed one is inflated no further than to the limit.
"""

from __future__ import annotations

import re
import zlib
from struct import Struct
from typing import Final
from urllib.parse import quote

from attrs import define, field

from kvdb.api.etcd.backend import MAX_REQUEST_BYTES
from kvdb.api.etcd.errors import Code, EtcdError, message_too_large

MESSAGE_OVERHEAD_BYTES: Final = 512 << 10
"""Bytes by which a gRPC message may exceed `--max-request-bytes`, as in etcd."""

MAX_MESSAGE_BYTES: Final = MAX_REQUEST_BYTES + MESSAGE_OVERHEAD_BYTES
"""The default limit on the bytes of a gRPC request message, after decompression."""

PREFIX: Final = Struct(">BL")
"""The five bytes before each gRPC message: its compression flag and its length."""

_GZIP: Final = 16 + zlib.MAX_WBITS
_TIMEOUT: Final = re.compile(rb"([0-9]{1,8})([HMSmun])")
_SECONDS_PER_UNIT: Final = {
    b"H": 3600.0,
    b"M": 60.0,
    b"S": 1.0,
    b"m": 1e-3,
    b"u": 1e-6,
    b"n": 1e-9,
}
_UNESCAPED_CHARACTERS: Final = "".join(
    chr(code) for code in range(0x20, 0x7F) if chr(code) != "%"
)


@define(slots=True, eq=False)
class MessageReader:
    """
    Splits the data of one gRPC call into messages, in whatever pieces it arrives.

    @ivar encoding: the call's `grpc-encoding`.
    @ivar max_bytes: the length of the longest accepted message.
    @ivar missing_bytes: after `next` has returned None, the bytes that the current
        message still lacks; 0 if no message has begun or its length has not arrived.
    """

    encoding: bytes = b"identity"
    max_bytes: int = MAX_MESSAGE_BYTES
    missing_bytes: int = field(default=0, init=False)
    _data: bytes | bytearray = field(default=b"", init=False)
    _offset: int = field(default=0, init=False)

    @property
    def is_empty(self) -> bool:
        """Whether all data that was fed to the reader has been returned as messages."""
        return self._offset == len(self._data)

    def feed(self, data: bytes) -> None:
        """
        Append `data` from the stream to the buffer from which `next` takes messages.
        """
        if self._offset == len(self._data):
            # Most messages arrive whole, and need not be copied into a buffer.
            self._data = data
        elif isinstance(self._data, bytearray):
            del self._data[: self._offset]
            self._data += data
        else:
            self._data = bytearray(self._data[self._offset :]) + data
        self._offset = 0

    def whole(self, data: bytes) -> bytes | None:
        """
        Return the gRPC message in `data` without buffering it, a shortcut for the usual
        case that a request arrives in one piece.

        The result is None unless the buffer is empty and `data` is exactly one
        uncompressed message within the limit.  After None, the caller must pass `data`
        to `feed`.
        """
        if self._data or len(data) < PREFIX.size:
            return None
        flag, length = PREFIX.unpack_from(data)
        if flag or PREFIX.size + length != len(data) or length > self.max_bytes:
            return None
        return data[PREFIX.size :]

    def next(self) -> bytes | None:
        """
        Take the next message from the buffer; return None if it is incomplete.

        @raise EtcdError: the message is too long, or cannot be decompressed.
        """
        data, start = self._data, self._offset + PREFIX.size
        if len(data) < start:
            self.missing_bytes = 0
            return None
        flag, length = PREFIX.unpack_from(data, self._offset)
        if length > self.max_bytes:
            raise message_too_large()
        end = start + length
        if len(data) < end:
            self.missing_bytes = end - len(data)
            return None
        message = bytes(data[start:end])
        if end == len(data):
            self._data, self._offset = b"", 0
        else:
            self._offset = end
        return self._inflate(message) if flag else message

    def _inflate(self, message: bytes) -> bytes:
        if self.encoding != b"gzip":
            raise EtcdError(
                Code.INTERNAL, "a compressed message requires grpc-encoding"
            )
        inflater = zlib.decompressobj(_GZIP)
        try:
            # The output is limited, because a small message can inflate to gigabytes.
            # One byte past the limit shows that the message is too long.
            inflated = inflater.decompress(message, self.max_bytes + 1)
        except zlib.error:
            raise EtcdError(Code.INTERNAL, "the message is not valid gzip") from None
        if len(inflated) > self.max_bytes:
            raise message_too_large()
        if not inflater.eof or inflater.unused_data:
            raise EtcdError(Code.INTERNAL, "the message is not valid gzip")
        return inflated


def max_message_bytes(max_request_bytes: int) -> int:
    """Return the limit on a decompressed gRPC message, given `--max-request-bytes`."""
    return max_request_bytes + MESSAGE_OVERHEAD_BYTES


def frame(message: bytes) -> bytes:
    """Put gRPC's five-byte prefix before a serialized, uncompressed message."""
    return PREFIX.pack(0, len(message)) + message


def timeout_of(value: bytes) -> float:
    """
    Parse the value of a `grpc-timeout` header into seconds.

    @raise EtcdError: the value is malformed.
    """
    match = _TIMEOUT.fullmatch(value)
    if match is None:
        raise EtcdError(Code.INVALID_ARGUMENT, "invalid grpc-timeout")
    return int(match[1]) * _SECONDS_PER_UNIT[match[2]]


def encode_text(text: str) -> bytes:
    """Encode an error's text for the header `grpc-message`: percent-encoded UTF-8."""
    return quote(text, safe=_UNESCAPED_CHARACTERS, errors="replace").encode()
