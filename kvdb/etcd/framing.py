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

from kvdb.etcd.backend import MAX_REQUEST_BYTES
from kvdb.etcd.errors import Code, EtcdError, message_too_large

MESSAGE_OVERHEAD_BYTES: Final = 512 << 10
"""How much longer than `--max-request-bytes` a message may be, as in etcd."""

MAX_MESSAGE_BYTES: Final = MAX_REQUEST_BYTES + MESSAGE_OVERHEAD_BYTES
"""The longest accepted message by default, inflated."""

PREFIX: Final = Struct(">BL")

_GZIP: Final = 16 + zlib.MAX_WBITS
_TIMEOUT: Final = re.compile(rb"([0-9]{1,8})([HMSmun])")
_SECONDS: Final = {
    b"H": 3600.0,
    b"M": 60.0,
    b"S": 1.0,
    b"m": 1e-3,
    b"u": 1e-6,
    b"n": 1e-9,
}
_PLAIN: Final = "".join(chr(code) for code in range(0x20, 0x7F) if chr(code) != "%")


@define(slots=True, eq=False)
class MessageReader:
    """
    Finds the messages in the data of a call, however it is cut.

    @ivar encoding: the call's `grpc-encoding`.
    @ivar max_bytes: the longest accepted message.
    @ivar missing_bytes: after `next` returned None: how much of the message is missing;
        0 if none has begun, or its length has not arrived.
    """

    encoding: bytes = b"identity"
    max_bytes: int = MAX_MESSAGE_BYTES
    missing_bytes: int = field(default=0, init=False)
    _data: bytes | bytearray = field(default=b"", init=False)
    _at: int = field(default=0, init=False)

    @property
    def is_empty(self) -> bool:
        """Whether there is no incomplete message."""
        return self._at == len(self._data)

    def feed(self, data: bytes) -> None:
        """Add the next data."""
        if self._at == len(self._data):
            self._data = data  # most messages arrive whole
        elif isinstance(self._data, bytearray):
            del self._data[: self._at]
            self._data += data
        else:
            self._data = bytearray(self._data[self._at :]) + data
        self._at = 0

    def whole(self, data: bytes) -> bytes | None:
        """
        The message, if `data` begins the call and is exactly one message, which is not
        compressed: nearly all requests are.  Else None, and `data` is to be fed.
        """
        if self._data or len(data) < PREFIX.size:
            return None
        flag, length = PREFIX.unpack_from(data)
        if flag or PREFIX.size + length != len(data) or length > self.max_bytes:
            return None
        return data[PREFIX.size :]

    def next(self) -> bytes | None:
        """
        The next message; None if it has not fully arrived.

        @raise EtcdError: it is too long, or compressed in an unknown way.
        """
        data, start = self._data, self._at + PREFIX.size
        if len(data) < start:
            self.missing_bytes = 0
            return None
        flag, length = PREFIX.unpack_from(data, self._at)
        if length > self.max_bytes:
            raise message_too_large()
        end = start + length
        if len(data) < end:
            self.missing_bytes = end - len(data)
            return None
        message = bytes(data[start:end])
        if end == len(data):
            self._data, self._at = b"", 0
        else:
            self._at = end
        return self._inflate(message) if flag else message

    def _inflate(self, message: bytes) -> bytes:
        if self.encoding != b"gzip":
            raise EtcdError(
                Code.INTERNAL, "a compressed message requires grpc-encoding"
            )
        inflater = zlib.decompressobj(_GZIP)
        try:
            inflated = inflater.decompress(message, self.max_bytes + 1)
        except zlib.error:
            raise EtcdError(Code.INTERNAL, "the message is not valid gzip") from None
        if len(inflated) > self.max_bytes:
            raise message_too_large()
        if not inflater.eof or inflater.unused_data:
            raise EtcdError(Code.INTERNAL, "the message is not valid gzip")
        return inflated


def max_message_bytes(max_request_bytes: int) -> int:
    """The longest accepted message, inflated, for a value of `--max-request-bytes`."""
    return max_request_bytes + MESSAGE_OVERHEAD_BYTES


def frame(message: bytes) -> bytes:
    """A message as it is sent, not compressed."""
    return PREFIX.pack(0, len(message)) + message


def timeout_of(value: bytes) -> float:
    """
    The seconds that a `grpc-timeout` allows.

    @raise EtcdError: it is invalid.
    """
    match = _TIMEOUT.fullmatch(value)
    if match is None:
        raise EtcdError(Code.INVALID_ARGUMENT, "invalid grpc-timeout")
    return int(match[1]) * _SECONDS[match[2]]


def encode_text(text: str) -> bytes:
    """The value of `grpc-message`: UTF-8 with percent-encoding."""
    return quote(text, safe=_PLAIN, errors="replace").encode()
