"""
Commands of the store, and their outcomes.

Log entries are made of commands.  Everything that is not deterministic (time, ids,
random values) is chosen by the proposer and is part of the command, so that applying it
gives the same state on every member.

Rules: the meaning of an encoded command never changes; new kinds get new numbers; this
module does not depend on Raft, peers or HTTP. Instances are never modified.  The
classes that every request instantiates are still not frozen, because freezing triples
the cost of creating them.

To add a command, list it in `Command`, and in `adds_data` if a full disk must refuse
it.  Encode it in `codecs.command_codec`, apply it in `store`, bound it in `limits`,
name the keys that it reads in `applying.preparation`, and describe it in
`kvdb.tools.offline.dump`.  Its row in `releases` names a protocol version that no
release speaks yet.  Add examples to tests/support/everything.py, and to
command_examples.py and test_limits.py in tests/core/store.  Specify its bytes in
docs/internals/formats.md.
"""

from __future__ import annotations

import enum
from typing import Final

from attrs import define, field, frozen

from kvdb.core.store.access.account_change import ChangeAccounts
from kvdb.core.store.transaction import PutKey, Transaction

NO_REVISION: Final = 0
"""The revision that is reported for a key that does not exist."""

REVISION_STEP: Final = 10**9
"""
The number of revisions that a restored cluster skips where no clock tells it which ones
clients have already seen (`kvdb.core.store.restored_revisions`).  The step is meant to
exceed what a cluster writes between its last backup and its loss.
"""

MAX_FIRST_REVISION: Final = 2**53
"""
The highest revision at which a cluster restored from a backup may start, because
JavaScript cannot represent all integers above it.
"""

MAX_IDEMPOTENCY_KEY_BYTES: Final = 256


class ConditionKind(enum.IntEnum):
    """The condition on a key under which a write is done."""

    ALWAYS = 0
    EXISTS = 1
    """The write requires that the key exists (`If-Match: *`)."""
    ABSENT = 2
    """The write requires that the key does not exist (`If-None-Match: *`)."""
    REVISION = 3
    """
    The write requires that the key was last changed at revision N (`If-Match: "N"`).
    """


@define(slots=True, unsafe_hash=True)
class Condition:
    """The condition that a key must meet for a put or delete to take effect."""

    kind: ConditionKind = ConditionKind.ALWAYS
    revision: int = NO_REVISION


ALWAYS: Final = Condition()


@define(slots=True, unsafe_hash=True)
class Put:
    """
    The command that sets a key to a value, if its condition holds.

    @ivar idempotency_key: empty for none.  A retry with the same idempotency key gets
        the first outcome, and changes nothing.
    @ivar lease: the lease that the key is attached to; 0 for none.
    @ivar ttl: if not 0, the command also creates `lease`, with this time to live.  The
        lease is abandoned when the key leaves it (`kvdb.core.store.leases`).
    """

    key: bytes
    value: bytes
    condition: Condition = ALWAYS
    idempotency_key: bytes = b""
    lease: int = 0
    ttl: int = 0


@define(slots=True, unsafe_hash=True)
class Delete:
    """The command that removes one key, if its condition holds."""

    key: bytes
    condition: Condition = ALWAYS
    idempotency_key: bytes = b""


@define(slots=True, unsafe_hash=True)
class Add:
    """
    The command that adds `amount` to the integer in a key, and keeps the key's lease
    (`kvdb.core.store.addition`).

    @ivar ttl: if not 0 and the key is missing, the command also creates `lease` for the
        key, as a `Put` does.
    """

    key: bytes
    amount: int
    idempotency_key: bytes = b""
    lease: int = 0
    ttl: int = 0


@frozen(slots=True)
class Compact:
    """
    The command that discards the history before `revision`, and keeps current records.
    It is refused if `revision` is in the future, or not newer than the last compaction.
    """

    revision: int


@frozen(slots=True)
class AdvanceRevision:
    """
    The command that raises the store's revision to `revision`, if it is lower, and
    discards the history before `revision`.  Revisions that clients remember from
    another cluster then count as compacted.
    """

    revision: int


@frozen(slots=True)
class RegisterInstance:
    """
    The command that records the random id that identifies a member's data directory
    (its instance id), if none is recorded yet.
    """

    node_id: int
    instance_id: int


@frozen(slots=True)
class GrantLease:
    """
    The command that creates a lease.

    @ivar lease_id: an unsigned 64-bit number, not 0.
    @ivar ttl: the seconds for which the lease lasts after each renewal.
    """

    lease_id: int
    ttl: int


@frozen(slots=True)
class RenewLease:
    """The command that restarts a lease's time to live."""

    lease_id: int


@frozen(slots=True)
class RenewLeases:
    """
    The command that restarts the time to live of several leases.  For each lease,
    `Outcome.results` has 1 if it was renewed, and 0 if it had ended.
    """

    lease_ids: tuple[int, ...]


@frozen(slots=True)
class EndLease:
    """
    The command that ends a lease and deletes its keys.

    @ivar renewed_index: if not 0, the lease ends only if its grant or last renewal is
        in the log entry with this index, so that a lease that was renewed meanwhile
        does not expire.
    @ivar is_short_of_space: whether to delete no more than `MAX_CHANGED_KEYS` keys and
        `MAX_REPLACED_BYTES`, because the history of more might not fit on a full disk.
    """

    lease_id: int
    renewed_index: int = 0
    is_short_of_space: bool = False


@frozen(slots=True)
class ForgetLeases:
    """
    The command that ends those of several leases that are still abandoned when it is
    applied (`kvdb.core.store.leases`).
    """

    lease_ids: tuple[int, ...]


@frozen(slots=True)
class AdvanceLeaseClock:
    """
    The command that adds `milliseconds`, measured by the leader of `term`, to the lease
    clock: the replicated count of elapsed time from which a restarted member learns the
    age of leases.  The command is ignored in a log entry of another term.
    """

    term: int
    milliseconds: int


@frozen(slots=True)
class SetAlarm:
    """
    The command that activates or deactivates the alarm `NOSPACE`, during which no key
    can be set.

    @ivar member_id: the member that the client named; 0 for all members.
    """

    member_id: int
    is_active: bool


@frozen(slots=True)
class SetMember:
    """
    The command that changes a member's peer URL, name or client URLs.  An empty field
    leaves the recorded value unchanged.  No field may contain a NUL character.

    @ivar url: the new peer URL, which is validated like that of a new member.
    @ivar client_urls: the URLs at which the member serves clients.
    """

    node_id: int
    url: str = ""
    name: str = ""
    client_urls: tuple[str, ...] = ()


@frozen(slots=True)
class RecordVersion:
    """
    The command that records that all members support the peer protocol `version`.  It
    raises the store's format, and changes nothing else (`kvdb.core.store.releases`).
    """

    version: int


LeaseCommand = (
    GrantLease | RenewLease | RenewLeases | EndLease | ForgetLeases | AdvanceLeaseClock
)
Command = (
    Put
    | Delete
    | Add
    | Compact
    | AdvanceRevision
    | RegisterInstance
    | SetMember
    | SetAlarm
    | Transaction
    | LeaseCommand
    | ChangeAccounts
    | RecordVersion
)


def adds_data(command: Command) -> bool:
    """
    Whether a command adds data, and so is refused while a disk is full.  The other
    commands free space, or keep the cluster and its leases alive.
    """
    if isinstance(command, Transaction):
        return command.sets_keys or command.created_lease != 0
    return isinstance(command, Put | Add | GrantLease)


def may_be_long(command: Command) -> bool:
    """
    Whether applying a command may take long, because the command can touch many more
    keys than it names.
    """
    if isinstance(command, Transaction):
        return command.has_ranges
    return isinstance(command, EndLease)


def value_bytes(command: Command) -> int:
    """The total length of the values in a command, apart from nested transactions."""
    if isinstance(command, Put):
        return len(command.value)
    if isinstance(command, Transaction):
        steps = (*command.success, *command.failure)
        return sum([len(one.value or b"") for one in steps if isinstance(one, PutKey)])
    return 0


@frozen(slots=True)
class Member:
    """
    A member of the cluster, as the replicated state records it.

    @ivar url: its peer URL, `http://host:port`.
    @ivar instance_id: the random id of its data directory; 0 until known.
    @ivar name: empty until the member has started.
    @ivar client_urls: the URLs at which the member serves clients; empty until it has
        started.
    @ivar replica: whether the member was added as a learner on purpose, and so stays
        one until an operator promotes it.  Other learners are joining: the leader
        promotes them once they have caught up.
    """

    id: int
    url: str
    instance_id: int = 0
    learner: bool = False
    name: str = ""
    client_urls: tuple[str, ...] = ()
    replica: bool = False


@define(slots=True, unsafe_hash=True)
class Record:
    """
    A key's value and its revisions (etcd's data model).

    @ivar create_revision: the store's revision when the key was created.
    @ivar mod_revision: the store's revision at its last change.
    @ivar version: the number of changes since it was created, from 1.
    """

    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


class OutcomeStatus(enum.IntEnum):
    """The kind of result that applying a command had."""

    DONE = 0
    NOT_FOUND = 1
    """
    The command changed nothing, because its key, lease or member does not exist, or its
    alarm already had the requested state.
    """
    CONDITION_FAILED = 2
    """
    The command changed nothing, because its condition did not hold.  For a put or
    delete, `Outcome.revision` is the key's current mod_revision, or `NO_REVISION`.
    """
    REFUSED = 3
    """The command changed nothing, for the reason in `Outcome.reason`."""
    UNFINISHED = 4
    """
    An `EndLease` deleted only some of the lease's keys, and must be proposed again for
    the rest.
    """


class Reason(enum.IntEnum):
    """
    Why a command was refused.  The numbers are stored on disk, and each API turns them
    into its own messages for users.
    """

    NOT_KEPT = 0
    """
    No reason is known: the command was not refused, or an earlier release refused it
    and stored a message instead of a number.
    """
    OTHER_REQUEST = 1
    """The command's idempotency key was already used for a different request."""
    OTHER_DIRECTORY = 2
    """
    The cluster has already recorded the id of a different data directory for the
    member.
    """
    NOT_ONE_MEMBER = 3
    """A membership change does not concern exactly one member."""
    NOT_SUPPORTED = 4
    """This release does not support the requested kind of membership change."""
    NO_MEMBER = 5
    ONLY_VOTER = 6
    IS_MEMBER = 7
    WAS_REMOVED = 8
    BAD_URL = 9
    URL_TAKEN = 10
    """
    Another member has the requested peer URL; `Outcome.number` is that member's id.
    """
    NO_LEARNER = 11
    TOO_FEW_REACHED = 12
    """
    No majority would be reachable after a membership change; `Outcome.number` is the
    number of voters that would be reachable.
    """
    NOT_CAUGHT_UP = 13
    """
    A learner is too far behind to become a voter; `Outcome.number` is the number of
    entries that the learner lacks.
    """
    LEASE_EXISTS = 14
    NO_LEASE = 15
    """The lease was not granted, or has ended."""
    TOO_MANY_LEASES = 16
    NO_KEY = 17
    """
    A put in a transaction asks to keep the key's current value or lease (etcd's
    `ignore_value` or `ignore_lease`), but the key does not exist.
    """
    DUPLICATE_KEY = 18
    """A transaction changes a key twice."""
    TOO_MANY_KEYS = 19
    """A transaction changes or compares more keys than allowed."""
    FUTURE_REVISION = 20
    COMPACTED_REVISION = 21
    USER_EXISTS = 22
    NO_USER = 23
    ROLE_EXISTS = 24
    NO_ROLE = 25
    ROLE_NOT_GRANTED = 26
    """The user does not have the role that is to be revoked."""
    KEYS_NOT_GRANTED = 27
    """The role has no permission on the key range that is to be revoked."""
    NO_ROOT_USER = 28
    NO_ROOT_ROLE = 29
    """The user `root` does not have the role `root`."""
    ROOT_IS_REQUIRED = 30
    TOO_MANY_ACCOUNTS = 31
    ALARM = 32
    """An alarm is active: no key can be set."""
    TOO_MANY_ALARMS = 33
    NOT_AN_INTEGER = 34
    """The key to which an amount is to be added holds something else."""
    SUM_OUT_OF_RANGE = 35
    VOID_PERMIT = 36
    """The proposer must check its client again.  No client sees this reason."""


@define(slots=True, unsafe_hash=True)
class Outcome:
    """
    The result of applying a command, which the proposer turns into a response.

    @ivar revision: the key's mod_revision after the command; for a delete, the revision
        of the deletion.
    @ivar reason: why the command was refused; meaningful only with the status REFUSED.
    @ivar number: a number that some refusals report, such as how many entries a learner
        lacks.
    @ivar results: for a transaction, first 1 or 0 for whether its compares held, then 1
        or 0 for each nested transaction that was executed, then the number of keys that
        each deletion deleted.  For `RenewLeases`, 1 or 0 for whether each lease was
        renewed.  For `Add`, the sum (`kvdb.core.store.addition.sum_of`).
    @ivar absent_at: for a delete of a missing key, the store's revision at that moment.
        Unlike `revision`, it is not hashed or stored, so releases may differ in it.
    """

    status: OutcomeStatus
    revision: int = NO_REVISION
    reason: Reason = Reason.NOT_KEPT
    number: int = 0
    results: tuple[int, ...] = ()
    absent_at: int = field(default=NO_REVISION, eq=False, repr=False)
