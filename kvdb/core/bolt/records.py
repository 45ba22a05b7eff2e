"""
The records that etcd keeps in its bbolt file.

======================  ============================  ===============================
bucket                  key                           value
======================  ============================  ===============================
``key``                 revision, then `t` if the     `mvccpb.KeyValue`
                        key was deleted
``lease``               id (8)                        `leasepb.Lease`
``auth``                names, such as `authEnabled`  numbers
``authUsers``           name                          `authpb.User`
``authRoles``           name                          `authpb.Role`
``alarm``               `etcdserverpb.AlarmMember`    nothing
``meta``                names, such as `term`         numbers, revisions
======================  ============================  ===============================

A revision is: number (8), `_`, number of the change within it (8); big-endian.
The messages are encoded by hand: the few fields are the same in all releases of etcd.
Source: https://github.com/etcd-io/etcd (mvcc/revision.go, api/mvccpb/kv.proto,
api/authpb/auth.proto, lease/leasepb/lease.proto),
https://protobuf.dev/programming-guides/encoding/
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Final

from attrs import field, frozen

ALARMS_BUCKET: Final = b"alarm"
AUTH_BUCKET: Final = b"auth"
ROLES_BUCKET: Final = b"authRoles"
USERS_BUCKET: Final = b"authUsers"
KEYS: Final = b"key"
LEASES: Final = b"lease"
MEMBERS_BUCKET: Final = b"members"
META_BUCKET: Final = b"meta"

AUTH_ENABLED: Final = b"authEnabled"
AUTH_REVISION: Final = b"authRevision"
CONSISTENT_INDEX: Final = b"consistent_index"

COMPACTED_NAMES: Final = (b"finishedCompactRev", b"scheduledCompactRev")
"""The keys in the bucket `meta` of the last finished and the last begun compaction."""

BUCKETS: Final = (
    ALARMS_BUCKET,
    AUTH_BUCKET,
    ROLES_BUCKET,
    USERS_BUCKET,
    b"cluster",
    KEYS,
    LEASES,
    MEMBERS_BUCKET,
    b"members_removed",
    META_BUCKET,
)
"""The names of all buckets that etcd expects in its bbolt file, sorted."""

REVISION: Final = struct.Struct(">QcQ")

CACHED_NUMBERS: Final = 1024
"""How many encoded numbers are cached.  Lengths, versions and leases mostly repeat."""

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


@frozen(slots=True)
class EtcdUser:
    """
    A user of etcd.

    @ivar password: the bcrypt hash of the password.
    @ivar has_password: false for a user who may never log in with a password.
    """

    password: bytes = field(repr=False)
    roles: Sequence[bytes]
    has_password: bool


@frozen(slots=True)
class Permission:
    """A role's permission on keys; the fields are those of `authpb.Permission`."""

    right: int
    key: bytes
    range_end: bytes


@frozen(slots=True)
class Message:
    """
    The fields of a protobuf message by their numbers, decoded without a schema.

    @ivar texts: all values of each field of bytes, text or nested messages.
    """

    numbers: Mapping[int, int]
    texts: Mapping[int, Sequence[bytes]]

    @classmethod
    def decode(cls, data: bytes) -> Message:
        """
        Split an encoded message into its fields.

        @raise ValueError: the message is damaged.
        """
        numbers: dict[int, int] = {}
        texts: dict[int, list[bytes]] = {}
        place = 0
        while place < len(data):
            tag, place = _read_varint(data, place)
            value, place = _read_varint(data, place)
            if tag & 7 == 2:
                if place + value > len(data):
                    raise ValueError("a text is truncated")
                texts.setdefault(tag >> 3, []).append(data[place : place + value])
                place += value
            elif tag & 7 == 0:
                numbers[tag >> 3] = value
            else:
                raise ValueError(f"a field has the type {tag & 7}")
        return cls(numbers, texts)

    def number(self, tag: int) -> int:
        """The unsigned value of the integer field `tag`; 0 if it is absent."""
        return self.numbers.get(tag, 0)

    def text(self, tag: int) -> bytes:
        """The bytes of the field `tag`; empty if it is absent."""
        return self.texts.get(tag, (b"",))[-1]


def revision_key(revision: int, change: int = 0) -> bytes:
    """
    Encode a revision, and the number of a change within it, as a key of etcd's bucket
    `key`.
    """
    return REVISION.pack(revision, b"_", change)


def encode_key_value(entry: KeyValue) -> bytes:
    """Encode `entry` as etcd's protobuf message `mvccpb.KeyValue`."""
    return encode_fields(
        entry.key,
        entry.value,
        entry.create_revision,
        entry.mod_revision,
        entry.version,
        entry.lease,
    )


def encode_fields(
    key: bytes, value: bytes, create: int, mod: int, version: int, lease: int
) -> bytes:
    """Like `encode_key_value`, but faster, because it needs no `KeyValue`."""
    return b"".join(
        (
            _number_field(0x0A, len(key)) or b"\x0a\0",
            key,
            _number_field(0x10, create),
            _number_field(0x18, mod),
            _number_field(0x20, version),
            _number_field(0x2A, len(value)),
            value,
            _number_field(0x30, lease),
        )
    )


def most_field_bytes(size: int, create: int, mod: int, version: int, lease: int) -> int:
    """
    A close upper bound on the length of the result of `encode_fields`, for a key and a
    value of `size` bytes together.
    """
    # Each field has a byte for its tag, and one for every seven bits of its number.
    length = (size.bit_length() + 13) // 7
    number = ((create | mod | version).bit_length() + 13) // 7
    return size + 2 * max(length, 2) + 3 * number + (11 if lease else 0)


def encode_lease(lease_id: int, seconds: int) -> bytes:
    """
    Encode a lease's id and time to live as etcd's protobuf message `leasepb.Lease`.
    """
    return _number_field(0x08, lease_id) + _number_field(0x10, seconds)


def decode_etcd_lease(data: bytes) -> tuple[int, int, int]:
    """
    Decode `leasepb.Lease` into the lease's id, its time to live, and the seconds that
    remained at its last checkpoint, which are 0 without one.

    @raise ValueError: the message is damaged.
    """
    message = Message.decode(data)
    return message.number(1), message.number(2), message.number(3)


def encode_etcd_user(name: bytes, user: EtcdUser) -> bytes:
    """Encode a user as etcd's protobuf message `authpb.User`."""
    options = _number_field(0x08, not user.has_password)
    return b"".join(
        (
            _text_field(0x0A, name),
            _text_field(0x12, user.password),
            *(_text_field(0x1A, role) for role in user.roles),
            _text_field(0x22, options),
        )
    )


def decode_etcd_user(data: bytes) -> EtcdUser:
    """
    Decode etcd's protobuf message `authpb.User`.

    @raise ValueError: the message is damaged.
    """
    message = Message.decode(data)
    has_password = not Message.decode(message.text(4)).number(1)
    return EtcdUser(message.text(2), message.texts.get(3, []), has_password)


def encode_etcd_role(name: bytes, permissions: Iterable[Permission]) -> bytes:
    """Encode a role as etcd's protobuf message `authpb.Role`."""
    parts = [_text_field(0x0A, name)]
    for one in permissions:
        fields = _number_field(0x08, one.right) + _text_field(0x12, one.key)
        if one.range_end:
            fields += _text_field(0x1A, one.range_end)
        parts.append(_text_field(0x12, fields))
    return b"".join(parts)


def decode_etcd_role(data: bytes) -> list[Permission]:
    """
    Decode the permissions in etcd's protobuf message `authpb.Role`.

    @raise ValueError: the message is damaged.
    """
    found = map(Message.decode, Message.decode(data).texts.get(2, ()))
    return [Permission(one.number(1), one.text(2), one.text(3)) for one in found]


def _text_field(tag: int, value: bytes) -> bytes:
    """Encode a field of a protobuf message that holds bytes or a nested message."""
    return bytes([tag]) + _varint(len(value)) + value


@lru_cache(CACHED_NUMBERS)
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
