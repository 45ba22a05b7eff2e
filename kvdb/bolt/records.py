"""
The records that etcd keeps in its bbolt file.

======================  ============================  ===============================
bucket                  key                           value
======================  ============================  ===============================
``key``                 revision, then `t` if the     `mvccpb.KeyValue`
                        key was deleted
``lease``               id (8)                        `leasepb.Lease`
``meta``                names, such as `term`         numbers, revisions
======================  ============================  ===============================

A revision is: number (8), `_`, number of the change within it (8); big-endian.
The messages are encoded by hand: the few fields are the same in all releases of etcd.
Source: https://github.com/etcd-io/etcd (mvcc/revision.go, api/mvccpb/kv.proto,
lease/leasepb/lease.proto), https://protobuf.dev/programming-guides/encoding/
"""

from __future__ import annotations

import struct
from typing import Final

from attrs import frozen

KEYS: Final = b"key"
LEASES: Final = b"lease"
META_BUCKET: Final = b"meta"

BUCKETS: Final = (
    b"alarm",
    b"auth",
    b"authRoles",
    b"authUsers",
    b"cluster",
    KEYS,
    LEASES,
    b"members",
    b"members_removed",
    META_BUCKET,
)
"""The names of all buckets that etcd expects in its bbolt file, sorted."""

REVISION: Final = struct.Struct(">QcQ")

_MAX_SHIFT: Final = 63
_U64: Final = 0xFFFFFFFFFFFFFFFF


@frozen(slots=True)
class KeyValue:
    """A key as of a revision; the fields are those of `mvccpb.KeyValue`."""

    key: bytes
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    value: bytes = b""
    lease: int = 0


def revision_key(revision: int, change: int = 0) -> bytes:
    """
    Encode a revision, and the number of a change within it, as a key of etcd's bucket
    `key`.
    """
    return REVISION.pack(revision, b"_", change)


def encode_key_value(entry: KeyValue) -> bytes:
    """Encode `entry` as etcd's protobuf message `mvccpb.KeyValue`."""
    return b"".join(
        (
            *(b"\x0a", _varint(len(entry.key)), entry.key),
            _number_field(0x10, entry.create_revision),
            _number_field(0x18, entry.mod_revision),
            _number_field(0x20, entry.version),
            *((b"\x2a", _varint(len(entry.value)), entry.value) if entry.value else ()),
            _number_field(0x30, entry.lease),
        )
    )


def decode_key_value(data: bytes) -> KeyValue:
    """
    Decode etcd's protobuf message `mvccpb.KeyValue`; unknown fields are ignored.

    @raise ValueError: the message is damaged.
    """
    numbers = dict.fromkeys((2, 3, 4, 6), 0)
    texts = {1: b"", 5: b""}
    place = 0
    while place < len(data):
        tag, place = _read_varint(data, place)
        value, place = _read_varint(data, place)
        if tag & 7 == 2:
            if place + value > len(data):
                raise ValueError("a text is truncated")
            texts[tag >> 3] = data[place : place + value]
            place += value
        elif tag & 7 == 0:
            numbers[tag >> 3] = value
        else:
            raise ValueError(f"a field has the type {tag & 7}")
    return KeyValue(texts[1], numbers[2], numbers[3], numbers[4], texts[5], numbers[6])


def encode_lease(lease_id: int, seconds: int) -> bytes:
    """
    Encode a lease's id and time to live as etcd's protobuf message `leasepb.Lease`.
    """
    return _number_field(0x08, lease_id) + _number_field(0x10, seconds)


def _number_field(tag: int, value: int) -> bytes:
    """Encode an integer field of a protobuf message; a value of 0 is left out."""
    return bytes([tag]) + _varint(value & _U64) if value else b""


def _varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def _read_varint(data: bytes, place: int) -> tuple[int, int]:
    """
    Decode the protobuf varint at offset `place`; return it and the offset after it.
    """
    value = shift = 0
    while True:
        if place >= len(data) or shift > _MAX_SHIFT:
            raise ValueError("a number is truncated")
        byte = data[place]
        value |= (byte & 0x7F) << shift
        place, shift = place + 1, shift + 7
        if byte < 0x80:
            return value & _U64, place
