"""
Serializes the most frequent parts of responses without message objects, for speed
(protobuf.dev/programming-guides/encoding).

Rule: the bytes are exactly those that protobuf would produce
(tests/api/etcd/test_wire.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from kvdb.api.queries.range_query import Found
from kvdb.core.database import Change
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.commands import Record
from kvdb.core.store.ranges.block_cache import Encoder

MAX_VARINTS: Final = 1 << 14
"""The limit on entries in each cache of encoded varints, at about 110 bytes each."""


def varint(number: int) -> bytes:
    """
    Encode `number` as a protobuf varint: seven bits in each byte, the lowest first,
    with the top bit set if more bytes follow.
    """
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


class _EncodingCache(dict[int, bytes]):
    """Caches the encodings of numbers: a lookup costs a tenth of encoding one."""

    def __init__(self, encode: Callable[[int], bytes]) -> None:
        self._encode = encode

    def __missing__(self, number: int) -> bytes:
        if len(self) >= MAX_VARINTS:
            self.clear()
        encoded = self[number] = self._encode(number)
        return encoded


VARINT: Final = _EncodingCache(varint)
"""A cache of protobuf varints: `VARINT[number]` is the encoding of `number`."""

# There are too many revisions to cache, so each is assembled from two cached parts: two
# bytes for its lowest 14 bits, and the varint of the rest.
_LOW_BITS: Final = 0x3FFF
_LOW_BYTES: Final = _EncodingCache(lambda number: varint(number | 1 << 14)[:2])


def encode_kvs(found: Iterable[Found], keys_only: bool = False) -> bytes:
    """Serialize the records `found` as a `RangeResponse` that has only `kvs`."""
    return b"".join(_encode_each(found, keys_only))


def kv_encoder(keys_only: bool) -> Encoder:
    """The function that serializes each record as one of a `RangeResponse`'s `kvs`."""
    return _encode_each_key if keys_only else _encode_each


def encode_previous(found: Iterable[Found]) -> list[bytes]:
    """Serialize each record as one of a `DeleteRangeResponse`'s `prev_kvs`."""
    return _encode_each(found, tag=b"\x1a")


def _encode_each_key(found: Iterable[Found]) -> list[bytes]:
    return _encode_each(found, keys_only=True)


def _encode_each(
    found: Iterable[Found], keys_only: bool = False, tag: bytes = b"\x12"
) -> list[bytes]:
    parts: list[bytes] = []
    # The loop runs for every record, and local names are faster than global ones.
    whole, low, mask, unpack, start = (
        VARINT,
        _LOW_BYTES,
        _LOW_BITS,
        RECORD.unpack_from,
        RECORD.size,
    )
    for key, record in found:
        create, mod, version, lease = unpack(record)
        value = b"" if keys_only else record[start:]
        # Each field begins with its tag; those that are 0 or empty are left out.
        one = b"".join(
            (
                b"\x0a",
                whole[len(key)],
                key,
                b"\x10",
                low[create & mask] + whole[create >> 14]
                if create > mask
                else whole[create],
                b"\x18",
                low[mod & mask] + whole[mod >> 14] if mod > mask else whole[mod],
                b"\x20",
                whole[version],
                value and b"\x2a" + whole[len(value)],
                value,
                b"\x30" + whole[lease] if lease else b"",
            )
        )
        parts.append(tag + whole[len(one)] + one)
    return parts


def _revision(number: int) -> bytes:
    """Encode a revision as a varint, without filling the cache with revisions."""
    if number > _LOW_BITS:
        return _LOW_BYTES[number & _LOW_BITS] + VARINT[number >> 14]
    return VARINT[number]


def _encode_record(tag: bytes, key: bytes, record: Record) -> bytes:
    """Like `_encode_each` for one decoded `record`."""
    value, lease = record.value, record.lease
    one = b"".join(
        (
            b"\x0a",
            VARINT[len(key)],
            key,
            b"\x10",
            _revision(record.create_revision),
            b"\x18",
            _revision(record.mod_revision),
            b"\x20",
            VARINT[record.version],
            value and b"\x2a" + VARINT[len(value)],
            value,
            b"\x30" + VARINT[lease] if lease else b"",
        )
    )
    return tag + VARINT[len(one)] + one


def encode_change(change: Change, with_previous: bool) -> bytes:
    """
    Serialize `change` as a `WatchResponse` that has only that one event.

    @param with_previous: whether the event includes the record that was replaced.
    """
    key = change.key
    if change.record is None:
        deleted = nested(b"\x0a", key) + b"\x18" + _revision(change.revision)
        event = b"\x08\x01" + nested(b"\x12", deleted)
    else:
        event = _encode_record(b"\x12", key, change.record)
    if with_previous and change.replaced is not None:
        event += _encode_record(b"\x1a", key, change.replaced)
    return b"\x5a" + VARINT[len(event)] + event


def encode_revision(revision: int) -> bytes:
    """
    Serialize a response that has only a header with `revision`, as the responses within
    a transaction's response begin.
    """
    return first_field(b"\x18" + _revision(revision) if revision else b"")


def nested(tag: bytes, message: bytes) -> bytes:
    """Encode the serialized `message` as the field with `tag` of an enclosing one."""
    return tag + VARINT[len(message)] + message


def encode_counts(count: int, more: bool) -> bytes:
    """Serialize the fields `more` and `count`, which end a `RangeResponse`."""
    more_field = b"\x18\x01" if more else b""
    count_field = b"\x20" + VARINT[count] if count else b""
    return more_field + count_field


def first_field(message: bytes) -> bytes:
    """
    Encode the serialized protobuf `message` as field 1 of an enclosing message.  In
    etcd's responses, field 1 is the header.
    """
    return b"\x0a" + VARINT[len(message)] + message
