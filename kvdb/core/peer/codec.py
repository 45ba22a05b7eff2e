"""
The encoding of Raft messages.

A message is a fixed part, then the records of its entries, then its snapshot
if it has one, then its context; see docs/internals/protocol.md.
The body of a MESSAGES frame is a sequence of messages.

Rules:

* An entry is not encoded here: the record made by its proposer is copied, and
  its own checksum is verified again by `decode_entries`.  What surrounds it
  is covered by the frame's checksum.
* Messages of a node to itself are never sent: their types are neither encoded
  nor decoded.
* Any bytes either decode or raise `ProtocolError`, and what they decode to
  is no larger than a small multiple of them.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from kvdb.core.peer.framing import MAX_FRAME_BYTES, ProtocolError
from kvdb.core.raft.messages import ConfState, Entry, Message, MessageType, Snapshot
from kvdb.core.wal.records import BadRecord, decode_entries, encode_entry

TRAVELLING: Final = {
    int(kind): kind
    for kind in (
        MessageType.PROP,
        MessageType.APP,
        MessageType.APP_RESP,
        MessageType.VOTE,
        MessageType.VOTE_RESP,
        MessageType.SNAP,
        MessageType.HEARTBEAT,
        MessageType.HEARTBEAT_RESP,
        MessageType.TRANSFER_LEADER,
        MessageType.TIMEOUT_NOW,
        MessageType.READ_INDEX,
        MessageType.READ_INDEX_RESP,
        MessageType.PRE_VOTE,
        MessageType.PRE_VOTE_RESP,
        MessageType.CALL,
        MessageType.CALL_RESP,
    )
}
"""
The Raft message types that may be sent between members, by their numbers on the wire.
"""

FRAME_SOFT_BYTES: Final = 2**20
"""
The size in bytes at which a frame takes no more Raft messages; the following messages
go into the next frame.
"""

MAX_CONTEXT_BYTES: Final = 2**16 - 1
"""The maximum size of a Raft message's `context`, whose length is sent in two bytes."""

_FIXED: Final = struct.Struct(">BBHII7Q")
_SNAPSHOT: Final = struct.Struct(">QQBHHHHI")

_REJECT: Final = 1
_HAS_SNAPSHOT: Final = 2


def encode_frames(messages: Sequence[Message]) -> Iterable[tuple[bytes, int]]:
    """
    The bodies of MESSAGES frames that carry `messages` in order, and how many messages
    each holds.

    @raise ValueError: a message is longer than a frame may be, or is of a type that is
        never sent.
    """
    if len(messages) == 1:  # for speed: the common case needs no generator or join
        return ((encode_message(messages[0]), 1),)
    return _fill_frames(messages)


def _fill_frames(messages: Iterable[Message]) -> Iterator[tuple[bytes, int]]:
    parts: list[bytes] = []
    size = 0
    for message in messages:
        encoded = encode_message(message)
        if size and size + len(encoded) > FRAME_SOFT_BYTES:
            yield b"".join(parts), len(parts)
            parts, size = [], 0
        parts.append(encoded)
        size += len(encoded)
    if parts:
        yield b"".join(parts), len(parts)


def encode_message(message: Message) -> bytes:
    """
    Encode one Raft message for the body of a frame.

    @raise ValueError: the message is longer than a frame may be, or is of a type that
        is never sent.
    """
    kind = message.type
    if kind not in TRAVELLING or message.responses or message.vote:
        raise ValueError(f"a {kind.name} like this is never sent to other members")
    context = message.context
    flags = _REJECT if message.reject else 0
    rest = b""
    count = entry_bytes = 0
    if message.entries:
        rest = b"".join(map(encode_entry, message.entries))
        count, entry_bytes = len(message.entries), len(rest)
    if message.snapshot is not None:
        flags |= _HAS_SNAPSHOT
        rest += _encode_snapshot(message.snapshot)
    rest += context
    if rest and (
        _FIXED.size + len(rest) > MAX_FRAME_BYTES or len(context) > MAX_CONTEXT_BYTES
    ):
        raise ValueError(
            f"a {kind.name} with {entry_bytes} bytes of entries and"
            f" {len(context)} of context is too long"
        )
    fixed = _FIXED.pack(
        kind,
        flags,
        len(context),
        count,
        entry_bytes,
        message.to,
        message.from_,
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.reject_hint,
    )
    return fixed + rest


def _encode_snapshot(snapshot: Snapshot) -> bytes:
    conf = snapshot.conf_state
    groups = (
        conf.voters,
        conf.learners,
        conf.voters_outgoing,
        conf.learners_next,
    )
    ids = [node for group in groups for node in group]
    fixed = _SNAPSHOT.pack(
        snapshot.index,
        snapshot.term,
        conf.auto_leave,
        *map(len, groups),
        len(snapshot.data),
    )
    return fixed + struct.pack(f">{len(ids)}Q", *ids) + snapshot.data


def decode_messages(body: bytes) -> list[Message]:
    """
    The messages in the body of a MESSAGES frame, at least one.

    @raise ProtocolError: the body is invalid.
    """
    if not body:
        raise ProtocolError("a MESSAGES frame without a message")
    message, offset = _decode_message(body, 0)
    messages = [message]
    while offset < len(body):
        message, offset = _decode_message(body, offset)
        messages.append(message)
    return messages


def _decode_message(body: bytes, offset: int) -> tuple[Message, int]:
    """
    Decode the message at `offset` of a frame's body; return it and the offset of its
    end.
    """
    start, size = offset + _FIXED.size, len(body)
    if size < start:
        raise ProtocolError(f"a message truncated after {len(body) - offset} bytes")
    (number, flags, context_length, count, entry_bytes, *numbers) = _FIXED.unpack_from(
        body, offset
    )
    if number not in TRAVELLING:
        raise ProtocolError(f"a message of invalid type {number}")
    if flags & ~(_REJECT | _HAS_SNAPSHOT):
        raise ProtocolError(f"a message with unknown flags {flags:#x}")
    end = start + entry_bytes
    if size < end + context_length:
        raise ProtocolError("a message truncated within its entries or its context")
    entries: list[Entry] | tuple[()] = ()
    if count or entry_bytes:
        entries = _decode_entries(body, start, count, entry_bytes)
    snapshot = None
    if flags & _HAS_SNAPSHOT:
        snapshot, end = _decode_snapshot(body, end)
    context = body[end : end + context_length]
    if size < end + context_length:
        raise ProtocolError("a message truncated within its context")
    to, from_, term, log_term, index, commit, reject_hint = numbers
    message = Message(
        TRAVELLING[number],
        to,
        from_,
        term,
        log_term,
        index,
        commit,
        reject=bool(flags & _REJECT),
        reject_hint=reject_hint,
        entries=entries,
        snapshot=snapshot,
        context=context,
    )
    return message, end + context_length


def _decode_entries(body: bytes, offset: int, count: int, length: int) -> list[Entry]:
    """
    Decode `count` log entries, which must take exactly `length` bytes from `offset` on.
    """
    try:
        entries = decode_entries(body, offset, count)
    except BadRecord as error:
        raise ProtocolError(f"a message with {error}") from error
    if sum(len(entry.encoded or b"") for entry in entries) != length:
        raise ProtocolError("a message whose entries do not match their length")
    return entries


def _decode_snapshot(body: bytes, offset: int) -> tuple[Snapshot, int]:
    """
    Decode the description of a snapshot at `offset`; return it and the offset of its
    end.
    """
    start = offset + _SNAPSHOT.size
    if len(body) < start:
        raise ProtocolError("a snapshot truncated within its fixed part")
    index, term, auto_leave, *counts, length = _SNAPSHOT.unpack_from(body, offset)
    middle = start + 8 * sum(counts)
    end = middle + length
    if len(body) < end or auto_leave > 1:
        raise ProtocolError("a snapshot truncated within its membership or its data")
    groups: list[tuple[int, ...]] = []
    for count in counts:
        groups.append(struct.unpack_from(f">{count}Q", body, start))
        start += 8 * count
    voters, learners, outgoing, learners_next = groups
    conf_state = ConfState(voters, learners, outgoing, learners_next, bool(auto_leave))
    return Snapshot(index, term, conf_state, body[middle:end]), end
