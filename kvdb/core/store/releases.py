"""
The first version that supports each command, each form of a command, and each format.

Two releases may have the same name, so they are distinguished by the highest version of
the peer protocol that they speak, which is in the first message between two members.
The numbers below are those versions::

    1, 2   before release 0.1.0
    3      release 0.1.0
    4      transactions, leases, users, alarms, names of members
    5      release 0.2.0: revisions that are advanced
    6      release 0.3.0: many leases renewed together, longer compares
    7      release 0.4.0: renewals through the leader, long frames in parts, layout 2 of
           continuous backups; no new command or store format
    8      release 0.5.0: large deletions at one revision, abandoned leases, replicas
    9      release 0.6.0: the records that the compacted revision replaced are swept,
           and members that have lost their data are replaced
    10     release 0.7.0: additions, the mark of an expiry, the reserve of leases,
           transactions that create or end a lease; also releases 0.8.0 to 0.10.0
    11     release 0.11.0: permits; also releases 0.12.0 to 0.14.0

A member stops at a command that it does not know, and cannot open a later format.  So a
command is proposed, and a format used, only once all members know it
(`kvdb.core.node.members.capabilities`).  The store records that by its own format: it
has the lowest one that can hold what was applied, so the first command of a version
raises it on every member, at the same entry.

Rules:

* what entries, stores, logs and peers may contain has a row here;
* a row never changes once it is released;
* a version that adds commands adds a format of the store, and members propose one of
  these commands as soon as they can: the store's format then proves that all members
  support the version, even while a member is down.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from enum import IntEnum
from typing import Final

from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyRight,
)
from kvdb.core.store.commands import (
    Add,
    AdvanceLeaseClock,
    AdvanceRevision,
    Command,
    Compact,
    ConditionKind,
    Delete,
    EndLease,
    ForgetLeases,
    GrantLease,
    Put,
    RecordVersion,
    RegisterInstance,
    RenewLease,
    RenewLeases,
    SetAlarm,
    SetMember,
)
from kvdb.core.store.transaction import (
    DeleteKeys,
    Operation,
    PutKey,
    ReadAt,
    Relation,
    Target,
    Transaction,
)

MIN_VERSION: Final = 11
"""
The oldest version of the peer protocol that this release speaks.  A member proposes
nothing until its cluster may use this version, so only the store knows lower ones.
"""

MAX_VERSION: Final = 11
"""The newest version of the peer protocol that this release speaks."""

NEWEST_STORED_VERSION: Final = 11
"""
The newest version of the peer protocol that adds a command or a format, and so the
newest that a store records.  What later versions add concerns only the two members of
a connection, and is used as soon as both speak that version.
"""

COMMAND_VERSIONS: Final[Mapping[type[Command], int]] = {
    Put: 1,
    Delete: 1,
    Compact: 1,
    RegisterInstance: 1,
    Transaction: 4,
    GrantLease: 4,
    RenewLease: 4,
    EndLease: 4,
    AdvanceLeaseClock: 4,
    ChangeAccounts: 4,
    SetMember: 4,
    SetAlarm: 4,
    AdvanceRevision: 5,
    RenewLeases: 6,
    RecordVersion: 8,
    ForgetLeases: 8,
    Add: 10,
}
"""The first protocol version whose members can apply each kind of command."""

NEWEST: Final = RecordVersion(NEWEST_STORED_VERSION)
"""
The command that raises the store to the newest format, which records that all members
support the peer protocol version `NEWEST_STORED_VERSION`.
"""

RECORDING_COMMANDS: Final[Sequence[Command]] = (NEWEST,)
"""
The commands that change no data and raise the store's format, the newest first.
Members propose the first one that all of them know.
"""

OPERATIONS: Final[Mapping[type[Operation], int]] = {
    PutKey: 4,
    DeleteKeys: 4,
    ReadAt: 4,
    Transaction: 4,
}
"""
The first protocol version whose members can apply each operation of a transaction.
"""

KIND_VERSIONS: Final[Mapping[type[IntEnum], Mapping[int, int]]] = {
    ConditionKind: {
        ConditionKind.ALWAYS: 1,
        ConditionKind.EXISTS: 1,
        ConditionKind.ABSENT: 1,
        ConditionKind.REVISION: 1,
    },
    Target: {
        Target.VERSION: 4,
        Target.CREATE: 4,
        Target.MOD: 4,
        Target.VALUE: 4,
        Target.LEASE: 4,
    },
    Relation: {
        Relation.EQUAL: 4,
        Relation.GREATER: 4,
        Relation.LESS: 4,
        Relation.NOT_EQUAL: 4,
    },
    AccountChange: {
        AccountChange.ENABLE: 4,
        AccountChange.DISABLE: 4,
        AccountChange.ADD_USER: 4,
        AccountChange.DELETE_USER: 4,
        AccountChange.SET_SECRET: 4,
        AccountChange.GRANT_ROLE: 4,
        AccountChange.REVOKE_ROLE: 4,
        AccountChange.ADD_ROLE: 4,
        AccountChange.DELETE_ROLE: 4,
        AccountChange.GRANT_KEYS: 4,
        AccountChange.REVOKE_KEYS: 4,
        AccountChange.SET_TOKEN_KEY: 4,
    },
    KeyRight: {
        KeyRight.READ: 4,
        KeyRight.WRITE: 4,
        KeyRight.READ_WRITE: 4,
    },
}
"""
The first protocol version that supports each value of the enumerations in commands.
"""

LEASED_PUT: Final = 4
"""
The first protocol version that supports a `Put` with a lease.  Earlier releases would
store the lease id, but have no leases.
"""

PUT_WITH_TTL: Final = 8
"""The first protocol version that supports a `Put` which creates its own lease."""

STRICT_COMPACTION: Final = 4
"""
The first protocol version that refuses a `Compact` whose revision is compacted or in
the future.  Earlier releases ignore a compacted revision, and treat a future revision
as the newest one.
"""

LONG_COMPARES: Final = 6
"""
The first protocol version in which a transaction's compares may read
`MAX_COMPARED_KEYS` keys instead of `FORMER_COMPARED_KEYS`.
"""

ALARM_STOPS_GRANTS: Final = 6
"""The first protocol version that refuses a `GrantLease` while an alarm is active."""

LARGE_CHANGES: Final = 8
"""
The first protocol version in which one command may delete `MAX_DELETED_KEYS` keys and
set `MAX_PUT_KEYS`, instead of `MAX_CHANGED_KEYS` each.
"""

FULL_SWEEP_FORMAT: Final = 6
"""
The first store format in which the records that the compacted revision replaced are
swept, while its events stay.  Earlier releases assert that each event has its record,
and could get a store without them in a snapshot.
"""

REPLICAS_VERSION: Final = 8
"""
The first protocol version with replicas, the learners that are promoted only on
request: the mark in the entry that adds one and in its record, and the call by which a
follower has its leader promote one (`kvdb.core.node.members.promotion`).
"""


REJOIN_VERSION: Final = 9
"""
The first protocol version in which a removal can leave the record of a replacement
(`kvdb.core.store.membership.replacements`).
"""

EXPIRY_MARKS: Final = 10
"""
The first protocol version in which the deletions of an expired lease are marked as such
in the history.  Earlier releases cannot decode those events.
"""

LEASE_RESERVE: Final = 10
"""
The first protocol version in which `GrantLease` may exceed `MAX_LEASES` by
`RESERVED_LEASES`.
"""

LEASE_TRANSACTIONS: Final = 10
"""The first protocol version in which a transaction can create or end a lease."""

PERMITS: Final = 11
"""
The first protocol version in which a command can have a permit.  A member gives one
only once its store has recorded this version.
"""


STORE_FORMATS: Final[Mapping[int, int]] = {
    1: 1,
    2: 4,
    3: 5,
    4: 6,
    5: 8,
    6: 9,
    7: 10,
    8: 11,
}
"""
The first protocol version that can open each store format.  Snapshots and backups
contain a store, so the table also applies to them.
"""

FOUNDING_FORMAT: Final = 3
"""
The store format in which a new cluster of several members starts.  Each initial member
creates that state by itself, perhaps with another release, so it must stay exactly what
release 0.2.0 creates: whatever is newer must come through the log.
"""


LOG_FORMATS: Final[Mapping[int, int]] = {1: 1, 2: 3}
"""The first protocol version that can open each format of the write-ahead log."""


def since(command: Command) -> int:
    """The first protocol version whose members can apply `command`."""
    return max(_versions(command))


def _versions(command: Command) -> Iterator[int]:
    yield COMMAND_VERSIONS[type(command)]
    if isinstance(command, Put | Delete):
        yield _since_kind(command.condition.kind)
        if isinstance(command, Put) and command.lease:
            yield PUT_WITH_TTL if command.ttl else LEASED_PUT
    elif isinstance(command, Transaction):
        yield from _parts(command)
    elif isinstance(command, EndLease) and command.is_short_of_space:
        yield LARGE_CHANGES
    elif isinstance(command, RecordVersion):
        yield command.version
    elif isinstance(command, ChangeAccounts):
        yield _since_kind(command.kind)
        if command.grant is not None:
            yield _since_kind(command.grant.right)


def _parts(transaction: Transaction) -> Iterator[int]:
    if transaction.created_lease or transaction.ended_lease:
        yield LEASE_TRANSACTIONS
    for compare in transaction.compares:
        yield _since_kind(compare.target)
        yield _since_kind(compare.relation)
    for operation in (*transaction.success, *transaction.failure):
        yield OPERATIONS[type(operation)]
        if isinstance(operation, Transaction):
            yield from _parts(operation)


def _since_kind(kind: IntEnum) -> int:
    return KIND_VERSIONS[type(kind)][kind]


def newest_format(formats: Mapping[int, int], version: int) -> int:
    """
    The newest format that members of peer protocol `version` support.

    @param formats: maps each format's number to the first protocol version that
        supports it.
    """
    return max(number for number, since_ in formats.items() if since_ <= version)
