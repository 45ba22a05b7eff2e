"""
The encoding of records in the engine (docs/internals/formats.md).

Rules: the meaning of encoded bytes never changes; numbers are big-endian.
"""

from __future__ import annotations

import struct
from typing import Final

from attrs import define, evolve

from kvdb.core.raft.messages import ConfState
from kvdb.core.store.codecs.command_codec import CommandType
from kvdb.core.store.commands import Member, Outcome, OutcomeStatus, Reason, Record

RECORD: Final = struct.Struct(">QQQQ")
"""
The layout of the start of a key's encoded record: create revision, mod revision,
version and lease id.  The value follows.
"""

EVENT: Final = struct.Struct(">IBQQ")
"""
The layout of the start of an encoded history event: length of the key, operation, the
key's previous mod revision, and time.  The key follows.
"""

JOINS: Final = 0x80
"""
The flag in the operation byte of an encoded put or delete event that says that the
event has the same revision as the event before it, as in a transaction.
"""

EXPIRED: Final = 0x40
"""
The flag in the operation byte of an encoded delete event that says that the key's lease
has expired.
"""

_OPERATIONS: Final = {
    kind | flag: kind
    for kind in (CommandType.PUT, CommandType.DELETE)
    for flag in (0, JOINS)
} | {CommandType.DELETE | EXPIRED | flag: CommandType.DELETE for flag in (0, JOINS)}
_OUTCOME: Final = struct.Struct(">BQ8s")
_DIGITS: Final = frozenset(b"0123456789")
_MOST_DIGITS: Final = 20
_REASONS: Final = {int(reason): reason for reason in Reason}
_MEMBER: Final = struct.Struct(">QQ")
# Precedes the texts in the record of a replica; no peer URL begins like it.  It must be
# UTF-8, or `kvdbctl` 0.4.0 takes a backup for damaged before it has checked the format.
_REPLICA: Final = b"replica "
_FORMER_REPLICA: Final = b"\xff"  # written by some commits before release 0.5.0
_CONF_STATE: Final = struct.Struct(">BHHHH")


def encode_record(record: Record) -> bytes:
    """Encode a key's revisions, version, lease and value for the engine."""
    return (
        RECORD.pack(
            record.create_revision, record.mod_revision, record.version, record.lease
        )
        + record.value
    )


def decode_record(data: bytes) -> Record:
    """
    Decode a key's revisions, version, lease and value from their form in the engine.
    """
    create, mod, version, lease = RECORD.unpack_from(data)
    return Record(data[RECORD.size :], create, mod, version, lease)


@define(slots=True, unsafe_hash=True)  # frozen would triple the time to create one
class Event:
    """
    One put or delete of one key, as the history records it.

    @ivar previous: the key's mod_revision before the change; 0 if the key was absent.
    @ivar joins: whether this event has the same revision as the event before it.
    @ivar expired: whether the key was deleted because its lease had expired.
    """

    operation: CommandType
    previous: int
    time_ms: int
    key: bytes
    joins: bool = False
    expired: bool = False


def encode_event(event: Event) -> bytes:
    """Encode the event that the history keeps for one put or delete of a key."""
    operation = event.operation | JOINS if event.joins else event.operation
    if event.expired:
        operation |= EXPIRED
    head = EVENT.pack(len(event.key), operation, event.previous, event.time_ms)
    return head + event.key


def decode_events(data: bytes) -> list[Event]:
    """
    Decode the concatenated history events of one log entry.

    @raise ValueError: the data is truncated.
    """
    events: list[Event] = []
    # The loop runs for every change, and local names are faster than global ones.
    start, end, unpack, head = 0, len(data), EVENT.unpack_from, EVENT.size
    while start < end:
        key_start = start + head
        if key_start > end:
            raise ValueError("an event is truncated in its header")
        length, operation, previous, time_ms = unpack(data, start)
        start = key_start + length
        if start > end:
            raise ValueError("an event is truncated in its key")
        kind = _OPERATIONS.get(operation) or CommandType(operation & ~JOINS)
        key = data[key_start:start]
        joins, expired = operation >= JOINS, operation & EXPIRED != 0
        events.append(Event(kind, previous, time_ms, key, joins, expired))
    return events


def encode_outcome(outcome: Outcome, fingerprint: bytes) -> bytes:
    """
    Encode the outcome of a request with an idempotency key, to be stored for retries.
    `fingerprint` is a hash of the request, which tells a retry from a different
    request.
    """
    fixed = _OUTCOME.pack(outcome.status, outcome.revision, fingerprint)
    if outcome.results:
        return fixed + struct.pack(f">{len(outcome.results)}I", *outcome.results)
    if outcome.status is not OutcomeStatus.REFUSED:
        return fixed
    # Earlier releases read a text here, so the numbers are written in decimal.
    return fixed + b"%d %d" % (outcome.reason, outcome.number)


def decode_outcome(data: bytes) -> tuple[Outcome, bytes]:
    """
    Decode the stored outcome of a request with an idempotency key, and the hash of that
    request, which tells a retry from a different request.
    """
    status, revision, fingerprint = _OUTCOME.unpack_from(data)
    reason, number = Reason.NOT_KEPT, 0
    rest = data[_OUTCOME.size :]
    if status == OutcomeStatus.DONE:
        results = struct.unpack(f">{len(rest) // 4}I", rest)
        return Outcome(OutcomeStatus.DONE, revision, results=results), fingerprint
    # Earlier releases stored the reason as a message, which decodes as `NOT_KEPT`.
    words = rest.split(b" ")
    if len(words) == 2 and all(map(_is_number, words)):
        reason = _REASONS.get(int(words[0]), Reason.NOT_KEPT)
        number = int(words[1])
    return Outcome(OutcomeStatus(status), revision, reason, number), fingerprint


def _is_number(word: bytes) -> bool:
    return 0 < len(word) <= _MOST_DIGITS and _DIGITS.issuperset(word)


def encode_member(member: Member) -> bytes:
    """
    Encode a member for the engine.  Whether the member is a learner is stored
    separately, by `encode_conf_state`.
    """
    texts = member.url
    if member.name or member.client_urls:
        texts = "\0".join((texts, member.name, *member.client_urls))
    mark = _REPLICA if member.replica else b""
    return _MEMBER.pack(member.id, member.instance_id) + mark + texts.encode()


def decode_member(data: bytes) -> Member:
    """
    Decode a member's id, the id of its data directory, its URLs, its name and whether
    it is a replica from its engine record.
    """
    node, instance = _MEMBER.unpack_from(data)
    rest = data[_MEMBER.size :]
    unmarked = rest.removeprefix(_FORMER_REPLICA).removeprefix(_REPLICA)
    url, *texts = unmarked.decode().split("\0")
    member = Member(node, url, instance, replica=unmarked != rest)
    if not texts:  # it has not started since it was added
        return member
    return evolve(member, name=texts[0], client_urls=tuple(texts[1:]))


def encode_conf_state(state: ConfState) -> bytes:
    """Encode the ids of the voters and learners for the engine."""
    groups = (
        state.voters,
        state.learners,
        state.voters_outgoing,
        state.learners_next,
    )
    ids = [node for group in groups for node in group]
    fixed = _CONF_STATE.pack(state.auto_leave, *map(len, groups))
    return fixed + struct.pack(f">{len(ids)}Q", *ids)


def decode_conf_state(data: bytes) -> ConfState:
    """Decode the ids of the voters and learners from their engine record."""
    auto_leave, *counts = _CONF_STATE.unpack_from(data)
    offset = _CONF_STATE.size
    groups: list[tuple[int, ...]] = []
    for count in counts:
        groups.append(struct.unpack_from(f">{count}Q", data, offset))
        offset += 8 * count
    voters, learners, outgoing, learners_next = groups
    return ConfState(voters, learners, outgoing, learners_next, bool(auto_leave))
