"""
Limits on the size of what one command may store.

Each command becomes an entry of the log, and what it stores becomes records of the
engine.  An entry must fit in a record of the log and in a frame between members, and an
engine record must fit in a chunk of a snapshot or backup.  The limits here are chosen
so that they do; tests/core/store/test_limits.py carries the largest allowed form of
each command through all of these formats.

Rules:

* every command is checked before it is proposed, whoever proposes it: `excess_of` is
  the one place for that;
* what was committed is applied, whatever its size: a limit here can be changed, or
  added, without a new format;
* only what is stored has a limit of its own: a longer key can still be deleted, and a
  longer range be revoked.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.access.accounts import MAX_ACCOUNTS, MAX_GRANTS
from kvdb.core.store.alarms import MAX_ALARMS
from kvdb.core.store.commands import (
    MAX_IDEMPOTENCY_KEY_BYTES,
    Add,
    Command,
    Put,
    Reason,
    SetMember,
)
from kvdb.core.store.leases import MAX_LEASES, RESERVED_LEASES
from kvdb.core.store.transaction import (
    MAX_CHANGED_KEYS,
    MAX_COMPARED_BYTES,
    MAX_COMPARED_KEYS,
    MAX_DELETED_BYTES,
    MAX_DELETED_KEYS,
    MAX_REPLACED_BYTES,
    PutKey,
    Transaction,
)
from kvdb.core.telemetry.limits import Limit
from kvdb.core.wal.records import MAX_ENTRY_BYTES

MAX_KEY_BYTES: Final = 8 << 10
"""
The longest key, and the longest bound of a key range in a role.  `--max-key-bytes`
cannot exceed this limit.

The limit is this low because one record holds a role's key ranges (up to 1000),
and because two percent-encoded keys must fit into an HTTP request line.
"""

MAX_STORED_BYTES: Final = MAX_ENTRY_BYTES - (1 << 20)
"""
The longest value, and the highest setting of `--max-request-bytes`.

The limit is 1 MiB below the largest log entry, which leaves space for the encoding of a
transaction with the most operations allowed.
"""

MAX_NAME_BYTES: Final = 256
"""
The longest name of a user or role.  The names of a user's roles, up to 10,000, must fit
in one engine record.
"""

MAX_HASH_BYTES: Final = 1024
"""The longest hashed secret of a user, and the longest key for signing tokens."""

MAX_MEMBER_BYTES: Final = 16 << 10
"""The maximum total size of a member's name, peer URL and client URLs."""

NEVER_TOO_LONG: Final = 256
"""
An encoded command of at most this many bytes cannot exceed any size limit, so its parts
need no check.
"""

APPLIED_LIMITS: Final[Mapping[Reason, tuple[Limit, str]]] = {
    Reason.TOO_MANY_KEYS: (
        Limit.TRANSACTION_KEYS,
        f"a transaction deletes more than {MAX_DELETED_KEYS} keys or"
        f" {MAX_DELETED_BYTES >> 20} MiB, or compares more than"
        f" {MAX_COMPARED_KEYS} keys or {MAX_COMPARED_BYTES >> 20} MiB; until all"
        f" members are upgraded, it may set or delete only {MAX_CHANGED_KEYS} keys and"
        f" {MAX_REPLACED_BYTES >> 20} MiB",
    ),
    Reason.TOO_MANY_LEASES: (
        Limit.LEASES,
        f"there are {MAX_LEASES} leases, which is the maximum apart from a reserve of"
        f" {RESERVED_LEASES} for those that clients create explicitly.  Each put with a"
        " ttl needs a new lease, even for a key that has one: retry when keys have"
        " expired, choose a shorter ttl, or attach many keys to one lease",
    ),
    Reason.TOO_MANY_ACCOUNTS: (
        Limit.ACCOUNTS,
        f"there can be at most {MAX_ACCOUNTS} users, as many roles, and {MAX_GRANTS}"
        " permissions of a role",
    ),
    Reason.TOO_MANY_ALARMS: (
        Limit.ALARMS,
        f"{MAX_ALARMS} alarms are active, which is the maximum",
    ),
}
"""
The limits that can be checked only when a command is applied.  Maps the reason of each
refusal to the limit and a message for users.
"""

_LENGTH_BYTES: Final = 4
"""The size of the length prefix that precedes each command in an entry."""

_Part = tuple[str, int, int]
"""A part of a command to check: its description for users, its size, and its limit."""


def excess_of(command: Command, encoded: bytes) -> str | None:
    """
    A message for users that says which part of a command is too long to be proposed;
    None if the command is within all size limits.

    @param encoded: the encoding of `command`, as it will appear in its entry.
    """
    if len(encoded) <= NEVER_TOO_LONG:
        return None
    length = _LENGTH_BYTES + len(encoded)
    if length > MAX_ENTRY_BYTES:
        return (
            f"the request takes {length} bytes in the log, the limit is"
            f" {MAX_ENTRY_BYTES}"
        )
    for what, size, limit in _parts(command):
        if size > limit:
            return f"{what} has {size} bytes, the limit is {limit}"
    return None


def _parts(command: Command) -> Iterable[_Part]:
    """The parts of a command that the store keeps, each with its size and limit."""
    match command:
        case Put():
            return (
                ("the key", len(command.key), MAX_KEY_BYTES),
                ("the value", len(command.value), MAX_STORED_BYTES),
                _idempotency_key_part(command.idempotency_key),
            )
        case Add():
            return (
                ("the key", len(command.key), MAX_KEY_BYTES),
                _idempotency_key_part(command.idempotency_key),
            )
        case Transaction():
            return (
                _idempotency_key_part(command.idempotency_key),
                *_transaction_parts(command),
            )
        case ChangeAccounts():
            return _account_parts(command)
        case SetMember():
            return _member_parts(command)
    token = getattr(command, "idempotency_key", b"")
    return (_idempotency_key_part(token),) if token else ()


def _idempotency_key_part(key: bytes) -> _Part:
    return "the idempotency key", len(key), MAX_IDEMPOTENCY_KEY_BYTES


def _transaction_parts(transaction: Transaction) -> Iterable[_Part]:
    for step in (*transaction.success, *transaction.failure):
        if isinstance(step, PutKey):
            yield "a key", len(step.key), MAX_KEY_BYTES
            yield "a value", len(step.value or b""), MAX_STORED_BYTES
        elif isinstance(step, Transaction):
            yield from _transaction_parts(step)


def _account_parts(command: ChangeAccounts) -> Iterable[_Part]:
    yield "the hashed secret", len(command.secret), MAX_HASH_BYTES
    if command.kind in (AccountChange.ADD_USER, AccountChange.ADD_ROLE):
        yield "the name", len(command.name), MAX_NAME_BYTES
    if command.kind is AccountChange.GRANT_KEYS and command.grant is not None:
        keys = command.grant.keys
        yield "the key", len(keys.low), MAX_KEY_BYTES
        # The range of one key ends with that key and a zero byte.
        high = (keys.high or b"").removesuffix(b"\0")
        yield "the end of the range", len(high), MAX_KEY_BYTES


def _member_parts(command: SetMember) -> Iterable[_Part]:
    texts = (command.url, command.name, *command.client_urls)
    yield "the member's record", len("\0".join(texts).encode()), MAX_MEMBER_BYTES
