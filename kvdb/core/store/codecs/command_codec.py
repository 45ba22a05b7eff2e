"""
The encoding of commands in log entries.

The data of a log entry is a sequence of commands that one member proposed together,
each preceded by its length (4 bytes, big-endian).  A command is (big-endian)::

     0  8  session      identifies the run of the member that waits for the outcome
     8  8  sequence     identifies the proposal within the session
    16  8  time         milliseconds since 1970, by the proposer's clock
    24  1  operation
    25  n  its arguments, see docs/internals/formats.md

If the command has a permit, `CommandType.PERMIT` and the permit precede its operation.

Rules: the meaning of encoded bytes never changes; an unknown operation was written by a
later release, and must not be skipped.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Iterable
from typing import Final

from attrs import define, frozen

from kvdb.core.store.access.account_change import (
    ChangeAccounts,
    decode_account_change,
    encode_account_change,
)
from kvdb.core.store.access.permit import Permit, decode_permit, encode_permit
from kvdb.core.store.codecs.transaction_codec import (
    decode_transaction,
    encode_transaction,
)
from kvdb.core.store.commands import (
    ALWAYS,
    Add,
    AdvanceLeaseClock,
    AdvanceRevision,
    Command,
    Compact,
    Condition,
    ConditionKind,
    Delete,
    EndLease,
    ForgetLeases,
    GrantLease,
    LeaseCommand,
    Put,
    RecordVersion,
    RegisterInstance,
    RenewLease,
    RenewLeases,
    SetAlarm,
    SetMember,
)
from kvdb.core.store.transaction import Transaction


class CommandType(enum.IntEnum):
    """The number that identifies each kind of command in log entries and on disk."""

    PUT = 1
    DELETE = 2
    COMPACT = 3
    REGISTER_INSTANCE = 4
    TRANSACTION = 5
    GRANT_LEASE = 6
    RENEW_LEASE = 7
    END_LEASE = 8
    ADVANCE_LEASE_CLOCK = 9
    CHANGE_ACCOUNTS = 10
    SET_MEMBER = 11
    SET_ALARM = 12
    ADVANCE_REVISION = 13
    RENEW_LEASES = 14
    RECORD_VERSION = 15
    PUT_WITH_TTL = 16
    FORGET_LEASES = 17
    ADD = 18
    LEASE_TRANSACTION = 19
    PERMIT = 20


class UnknownCommand(Exception):
    """A log entry is malformed, or has a command that this release cannot apply."""


# The class is not frozen, because that would triple the cost of creating it.
@define(slots=True, unsafe_hash=True)
class Envelope:
    """
    The header of an encoded command: which proposal it is, and when it was proposed.

    @ivar session: identifies the run of the proposing member, from its start to its
        exit.
    @ivar sequence: the number of the proposal within that run.
    @ivar payload: the encoded operation and arguments, without the idempotency key.
        Two commands with the same payload are the same request.
    """

    session: int
    sequence: int
    time_ms: int
    payload: bytes


_PUT: Final = int(CommandType.PUT)
_DELETE: Final = int(CommandType.DELETE)
_PUT_WITH_TTL: Final = int(CommandType.PUT_WITH_TTL)
_TRANSACTION: Final = int(CommandType.TRANSACTION)
_PERMIT: Final = bytes([CommandType.PERMIT])
_PERMITTED: Final = frozenset(
    {
        CommandType.PUT,
        CommandType.DELETE,
        CommandType.TRANSACTION,
        CommandType.GRANT_LEASE,
        CommandType.END_LEASE,
        CommandType.PUT_WITH_TTL,
        CommandType.ADD,
        CommandType.LEASE_TRANSACTION,
    }
)
"""The operations that can have a permit."""
_LENGTH: Final = struct.Struct(">I")
_ENVELOPE: Final = struct.Struct(">QQQ")
# Envelope, operation, condition kind, its revision, lease, lengths of idempotency
# key and key.
_WRITE_ENTRY: Final = struct.Struct(">QQQBBQQHI")
# Operation, amount, lease, its TTL, length of the idempotency key.
_ADDITION: Final = struct.Struct(">BqQQH")
# The lease that a transaction creates, its TTL, and the lease that it ends.
_TRANSACTION_LEASES: Final = struct.Struct(">QQQ")
_TWO_U64: Final = struct.Struct(">QQ")
_U64: Final = struct.Struct(">Q")
_SHORT_OF_SPACE: Final = b"\x01"
_IDEMPOTENCY_KEY_LENGTH: Final = struct.Struct(">H")
_CHANGE: Final = struct.Struct(">QQQQHH")
# Index up to which the learner was known to have the log, number of reachable members,
# length of the idempotency key.
_VALIDATION_FACTS: Final = struct.Struct(">QHH")
_HAS_VALIDATION_FACTS: Final = 0xFFFF
"""
A sentinel in the field of an encoded membership change that otherwise holds the length
of the idempotency key.  It announces that the peer URL is followed by the facts for
validating the change: the reachable members and the learner's progress.
"""

_ADDS_REPLICA: Final = 0xFFFE
"""
Takes the place of `_HAS_VALIDATION_FACTS` in a membership change that adds a replica.
An earlier release reads it as the length of an idempotency key that is cut off.  So it
stops at the entry, instead of adding a learner that it would promote.
"""

_REPLACES: Final = 0xFFFD
"""
Takes the place of `_HAS_VALIDATION_FACTS` in the removal that begins a replacement.
"""

MAX_REACHED: Final = 4096
"""
The maximum number of members that the proposer of a membership change may record in the
log entry as reachable.  The list is used to check that a majority remains.
"""

_CONDITIONS: Final = {int(kind): kind for kind in ConditionKind}


def encode_command(
    session: int, sequence: int, time_ms: int, command: Command
) -> bytes:
    """
    Encode a command for a log entry.

    @param session: identifies the run of the proposing member, from its start to its
        exit.
    @param sequence: the number of the proposal within that run.
    @param time_ms: when the command was proposed, in milliseconds since 1970.
    """
    if isinstance(command, (Put, Delete)):
        operation, lease, value = _DELETE, 0, b""
        if type(command) is Put:
            operation, lease, value = _PUT, command.lease, command.value
            if command.ttl:
                operation, value = _PUT_WITH_TTL, _U64.pack(command.ttl) + value
        key, token, condition = command.key, command.idempotency_key, command.condition
        fixed = _WRITE_ENTRY.pack(
            session,
            sequence,
            time_ms,
            operation,
            condition.kind,
            condition.revision,
            lease,
            len(token),
            len(key),
        )
        return fixed + token + key + value
    envelope = _ENVELOPE.pack(session, sequence, time_ms)
    if isinstance(command, Add):
        token = command.idempotency_key
        fixed = _ADDITION.pack(
            CommandType.ADD, command.amount, command.lease, command.ttl, len(token)
        )
        return envelope + fixed + token + command.key
    if isinstance(command, Compact):
        return envelope + bytes([CommandType.COMPACT]) + _U64.pack(command.revision)
    if isinstance(command, Transaction):
        token = command.idempotency_key
        kind, leases = CommandType.TRANSACTION, b""
        if command.created_lease or command.ended_lease:
            kind = CommandType.LEASE_TRANSACTION
            leases = _TRANSACTION_LEASES.pack(
                command.created_lease, command.ttl, command.ended_lease
            )
        head = bytes([kind]) + _IDEMPOTENCY_KEY_LENGTH.pack(len(token)) + token
        return envelope + head + leases + encode_transaction(command)
    if isinstance(command, ChangeAccounts):
        arguments = encode_account_change(command)
        return envelope + bytes([CommandType.CHANGE_ACCOUNTS]) + arguments
    if isinstance(command, SetMember):
        texts = "\0".join((command.url, command.name, *command.client_urls))
        head = bytes([CommandType.SET_MEMBER]) + _U64.pack(command.node_id)
        return envelope + head + texts.encode()
    if isinstance(command, SetAlarm):
        numbers = _TWO_U64.pack(command.member_id, command.is_active)
        return envelope + bytes([CommandType.SET_ALARM]) + numbers
    return envelope + _encode_numbers(command)


def _encode_numbers(
    command: RegisterInstance | AdvanceRevision | RecordVersion | LeaseCommand,
) -> bytes:
    """Encode a command whose arguments are numbers."""
    if isinstance(command, RegisterInstance):
        numbers = _TWO_U64.pack(command.node_id, command.instance_id)
        return bytes([CommandType.REGISTER_INSTANCE]) + numbers
    if isinstance(command, AdvanceLeaseClock):
        numbers = _TWO_U64.pack(command.term, command.milliseconds)
        return bytes([CommandType.ADVANCE_LEASE_CLOCK]) + numbers
    if isinstance(command, AdvanceRevision):
        return bytes([CommandType.ADVANCE_REVISION]) + _U64.pack(command.revision)
    if isinstance(command, RecordVersion):
        return bytes([CommandType.RECORD_VERSION]) + _U64.pack(command.version)
    if isinstance(command, RenewLeases):
        ids = command.lease_ids
        return struct.pack(f">B{len(ids)}Q", CommandType.RENEW_LEASES, *ids)
    if isinstance(command, ForgetLeases):
        ids = command.lease_ids
        return struct.pack(f">B{len(ids)}Q", CommandType.FORGET_LEASES, *ids)
    lease = command.lease_id
    if isinstance(command, GrantLease):
        return bytes([CommandType.GRANT_LEASE]) + _TWO_U64.pack(lease, command.ttl)
    if isinstance(command, RenewLease):
        return bytes([CommandType.RENEW_LEASE]) + _U64.pack(lease)
    numbers = _TWO_U64.pack(lease, command.renewed_index)
    flag = _SHORT_OF_SPACE if command.is_short_of_space else b""
    return bytes([CommandType.END_LEASE]) + numbers + flag


def with_permit(data: bytes, permit: Permit) -> bytes:
    """Add a permit to an encoded command."""
    start = _ENVELOPE.size
    return b"".join((data[:start], _PERMIT, encode_permit(permit), data[start:]))


def split_permit(data: bytes) -> tuple[Permit | None, bytes]:
    """
    Return the permit of an encoded command if it has one, and the command without it.

    @raise UnknownCommand: the permit is malformed, or the command cannot have one.
    """
    start = _ENVELOPE.size
    if data[start : start + 1] != _PERMIT:
        return None, data
    try:
        permit, end = decode_permit(data, start + 1)
        operation = data[end]
    except (struct.error, IndexError, ValueError) as error:
        raise UnknownCommand("a command has a malformed permit") from error
    if operation not in _PERMITTED:
        raise UnknownCommand(f"a permit precedes operation {operation}")
    return permit, data[:start] + data[end:]


def join_commands(commands: Iterable[bytes]) -> bytes:
    """Join encoded commands into the data of one log entry, each after its length."""
    parts: list[bytes] = []
    for command in commands:
        parts += (_LENGTH.pack(len(command)), command)
    return b"".join(parts)


def split_commands(data: bytes) -> list[bytes]:
    """
    Split the data of an entry into its commands.

    @raise UnknownCommand: the data is malformed.
    """
    commands: list[bytes] = []
    size = len(data)
    start = 0
    try:
        while start < size:
            body = start + 4  # the length
            start = body + _LENGTH.unpack_from(data, start)[0]
            commands.append(data[body:start])
    except struct.error as error:
        raise UnknownCommand(
            f"an entry of {size} bytes is truncated in a length"
        ) from error
    if start > size:
        raise UnknownCommand(f"an entry of {size} bytes is truncated in a command")
    return commands


def decode_plain_put(
    data: bytes,
) -> tuple[int, int, int, bytes, bytes, int, int] | None:
    """
    Decode the most frequent command, a put without lease or idempotency key, without
    creating objects for it.

    @return: the ids that identify the proposal (session and sequence number), its time,
        the key, value, and the condition's kind and revision; None for any other
        command, which needs `decode_command`.
    """
    start, size = _WRITE_ENTRY.size, len(data)
    if size < start or data[_ENVELOPE.size] != _PUT:
        return None
    session, sequence, time_ms, _, kind, revision, lease, token_length, key_length = (
        _WRITE_ENTRY.unpack_from(data)
    )
    end = start + key_length
    if lease or token_length or size < end or kind not in _CONDITIONS:
        return None
    return session, sequence, time_ms, data[start:end], data[end:], kind, revision


def decode_command(data: bytes) -> tuple[Envelope, Command]:
    """
    Decode one command of a log entry into its header (which proposal it is, and when it
    was proposed) and the command itself.  A permit is left out, so the command may have
    had no effect (`split_permit`).

    @raise UnknownCommand: the command is malformed, or unknown to this release.
    """
    try:
        return _decode(data)
    except (struct.error, IndexError, KeyError, ValueError) as error:
        raise UnknownCommand(
            f"{len(data)} bytes in an entry are not a command"
        ) from error


def _decode(data: bytes) -> tuple[Envelope, Command]:
    session, sequence, time_ms = _ENVELOPE.unpack_from(data)
    operation = data[_ENVELOPE.size]
    if operation in (_PUT, _DELETE, _PUT_WITH_TTL):
        return _decode_write(data)
    if operation in (_TRANSACTION, CommandType.LEASE_TRANSACTION):
        return _decode_transaction(data)
    if operation == CommandType.PERMIT:
        return _decode(split_permit(data)[1])
    if operation == CommandType.ADD:
        return _decode_addition(data)
    body = data[_ENVELOPE.size + 1 :]
    envelope = Envelope(session, sequence, time_ms, body)
    if operation == CommandType.COMPACT:
        return envelope, Compact(*_U64.unpack(body))
    if operation == CommandType.ADVANCE_REVISION:
        return envelope, AdvanceRevision(*_U64.unpack(body))
    if operation == CommandType.RECORD_VERSION:
        return envelope, RecordVersion(*_U64.unpack(body))
    if operation == CommandType.REGISTER_INSTANCE:
        return envelope, RegisterInstance(*_TWO_U64.unpack(body))
    if operation == CommandType.GRANT_LEASE:
        return envelope, GrantLease(*_TWO_U64.unpack(body))
    if operation == CommandType.RENEW_LEASE:
        return envelope, RenewLease(*_U64.unpack(body))
    if operation == CommandType.RENEW_LEASES:
        return envelope, RenewLeases(struct.unpack(f">{len(body) // 8}Q", body))
    if operation == CommandType.FORGET_LEASES:
        return envelope, ForgetLeases(struct.unpack(f">{len(body) // 8}Q", body))
    if operation == CommandType.END_LEASE:
        is_short = body[_TWO_U64.size :] == _SHORT_OF_SPACE
        lease, index = _TWO_U64.unpack(body[:-1] if is_short else body)
        return envelope, EndLease(lease, index, is_short)
    if operation == CommandType.ADVANCE_LEASE_CLOCK:
        return envelope, AdvanceLeaseClock(*_TWO_U64.unpack(body))
    if operation == CommandType.CHANGE_ACCOUNTS:
        return envelope, decode_account_change(body)
    if operation == CommandType.SET_ALARM:
        member_id, is_active = _TWO_U64.unpack(body)
        return envelope, SetAlarm(member_id, bool(is_active))
    if operation == CommandType.SET_MEMBER:
        url, name, *client_urls = body[_U64.size :].decode().split("\0")
        node_id = _U64.unpack_from(body)[0]
        return envelope, SetMember(node_id, url, name, tuple(client_urls))
    raise UnknownCommand(
        f"an entry has operation {operation}, which is unknown to this release of kvdb:"
        " a later one wrote it.  Start this member with that release"
    )


def _decode_transaction(data: bytes) -> tuple[Envelope, Command]:
    start = _ENVELOPE.size + 1
    length = _IDEMPOTENCY_KEY_LENGTH.unpack_from(data, start)[0]
    start += _IDEMPOTENCY_KEY_LENGTH.size
    token = data[start : start + length]
    start += length
    if data[_ENVELOPE.size] == _TRANSACTION:
        transaction = decode_transaction(data, start, token)
    else:
        transaction = decode_transaction(data, start + _TRANSACTION_LEASES.size, token)
        created, ttl, ended = _TRANSACTION_LEASES.unpack_from(data, start)
        if bool(created) != bool(ttl) or created == ended:
            raise UnknownCommand("a transaction lacks its lease's id or TTL")
        transaction.created_lease, transaction.ttl = created, ttl
        transaction.ended_lease = ended
    payload = data[_ENVELOPE.size : _ENVELOPE.size + 1] + data[start:] if token else b""
    session, sequence, time_ms = _ENVELOPE.unpack_from(data)
    return Envelope(session, sequence, time_ms, payload), transaction


def _decode_addition(data: bytes) -> tuple[Envelope, Command]:
    _, amount, lease, ttl, token_length = _ADDITION.unpack_from(data, _ENVELOPE.size)
    start = _ENVELOPE.size + _ADDITION.size
    key_start = start + token_length
    if len(data) <= key_start or bool(lease) != bool(ttl):
        raise UnknownCommand("an addition lacks its key, or its lease's id or TTL")
    key = data[key_start:]
    session, sequence, time_ms = _ENVELOPE.unpack_from(data)
    envelope = Envelope(session, sequence, time_ms, data[_ENVELOPE.size : start] + key)
    return envelope, Add(key, amount, data[start:key_start], lease, ttl)


def _decode_write(data: bytes) -> tuple[Envelope, Command]:
    (
        session,
        sequence,
        time_ms,
        operation,
        kind,
        revision,
        lease,
        token_length,
        key_length,
    ) = _WRITE_ENTRY.unpack_from(data)
    start = _WRITE_ENTRY.size
    key_start = start + token_length
    value_start = key_start + key_length
    if len(data) < value_start:
        raise UnknownCommand(f"a write truncated after {len(data)} bytes")
    token = data[start:key_start]
    key = data[key_start:value_start]
    condition = ALWAYS if not kind else Condition(_CONDITIONS[kind], revision)
    ttl = 0
    if operation == _PUT_WITH_TTL:
        (ttl,) = _U64.unpack_from(data, value_start)
        if not ttl or not lease:
            raise UnknownCommand("a put creates a lease without an id or a TTL")
        operation, value_start = _PUT, value_start + _U64.size
    value, payload = data[value_start:], b""
    if token:
        # The TTL is left out, because a retry may come as a grant and a plain put.
        payload = bytes([operation]) + data[_ENVELOPE.size + 1 : start] + key + value
    envelope = Envelope(session, sequence, time_ms, payload)
    if operation == _PUT:
        return envelope, Put(key, value, condition, token, lease, ttl)
    return envelope, Delete(key, condition, token)


@frozen(slots=True)
class Judged:
    """
    The facts on which the proposer accepted a membership change.  They are recorded in
    the entry, so that every member can validate the change again when applying it.

    @ivar reached: ids of the reachable members, including the proposer.
    @ivar match: for the promotion of a learner, the index up to which the learner was
        known to have the log; otherwise 0.
    """

    reached: tuple[int, ...]
    match: int = 0


@frozen(slots=True)
class MemberChange:
    """
    What kvdb stores in the context field of a Raft membership change: the proposal's
    identity, and the member that is added, promoted or removed.

    @ivar url: the peer URL of a member that is added; otherwise empty.
    @ivar judged: which members were reachable and how far a learner had caught up when
        the change was proposed; None in entries from releases before protocol version
        3.
    @ivar replica: whether the member that is added is a replica (`Member.replica`).
    @ivar replaces: whether the member that is removed is to get a successor
        (`kvdb.core.store.membership.replacements`).
    """

    session: int
    sequence: int
    time_ms: int
    member_id: int
    url: str
    idempotency_key: bytes
    judged: Judged | None = None
    replica: bool = False
    replaces: bool = False


def encode_member_change(
    session: int,
    sequence: int,
    time_ms: int,
    member_id: int,
    url: str,
    idempotency_key: bytes,
    judged: Judged | None = None,
    replica: bool = False,
    replaces: bool = False,
) -> bytes:
    """
    Encode the details of a Raft membership change for its context field: which proposal
    it is (`session`, `sequence`), and which member it concerns.

    @param judged: which members were reachable and how far a learner had caught up, so
        that every member can validate the change; None for the form in old logs.
    @param replica: whether the member is added as a replica, which requires `judged`.
    @param replaces: whether the removal begins a replacement, which requires `judged`.
    @raise ValueError: `judged` lists more than `MAX_REACHED` reachable members.
    """
    encoded = url.encode()
    token = len(idempotency_key)
    if judged is None:
        assert not (replica or replaces), "a mark in an entry for earlier releases"
        length, rest = token, b""
    else:
        count = len(judged.reached)
        if count > MAX_REACHED:
            raise ValueError(f"{count} reachable members; the limit is {MAX_REACHED}")
        length = _ADDS_REPLICA if replica else _HAS_VALIDATION_FACTS
        if replaces:
            length = _REPLACES
        rest = _VALIDATION_FACTS.pack(judged.match, count, token)
        rest += struct.pack(f">{count}Q", *judged.reached)
    fixed = _CHANGE.pack(session, sequence, time_ms, member_id, len(encoded), length)
    return fixed + encoded + rest + idempotency_key


def decode_member_change(context: bytes) -> MemberChange:
    """
    Decode a `MemberChange` from the context field of a Raft membership change.

    @raise UnknownCommand: the context is malformed.
    """
    judged: Judged | None = None
    try:
        session, sequence, time_ms, member, url_length, token_length = (
            _CHANGE.unpack_from(context)
        )
        start = _CHANGE.size
        url = context[start : start + url_length].decode()
        start += url_length
        is_replica = token_length == _ADDS_REPLICA
        replaces = token_length == _REPLACES
        if is_replica or replaces or token_length == _HAS_VALIDATION_FACTS:
            match, count, token_length = _VALIDATION_FACTS.unpack_from(context, start)
            start += _VALIDATION_FACTS.size
            reached = struct.unpack_from(f">{count}Q", context, start)
            start += 8 * count
            judged = Judged(reached, match)
    except (struct.error, UnicodeDecodeError) as error:
        raise UnknownCommand("a membership change without its record") from error
    token = context[start:][:token_length]
    if len(token) < token_length:
        raise UnknownCommand(
            f"a membership change truncated after {len(context)} bytes"
        )
    return MemberChange(
        session, sequence, time_ms, member, url, token, judged, is_replica, replaces
    )
