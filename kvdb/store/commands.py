"""
Commands of the store, and their outcomes.

Log entries are made of commands.  Everything that is not deterministic (time, ids,
random values) is chosen by the proposer and is part of the command, so that applying it
gives the same state on every member.

Rules: the meaning of an encoded command never changes; new kinds get new numbers; this
module does not depend on Raft, peers or HTTP.  No instance is changed; those that each
request makes are not frozen, as that triples their cost.
"""

from __future__ import annotations

import enum
from typing import Final

from attrs import define, frozen

from kvdb.store.account_change import ChangeAccounts
from kvdb.store.transaction import Transaction

NO_REVISION: Final = 0
"""The revision of a missing key."""

REVISION_STEP: Final = 10**9
"""How far revisions are advanced by default: more than a cluster writes between its
last backup and its loss."""

MAX_FIRST_REVISION: Final = 2**53
"""How far they may be advanced: the highest integer that is exact in JavaScript."""

MAX_IDEMPOTENCY_KEY_BYTES: Final = 256


class ConditionKind(enum.IntEnum):
    """The condition on a key under which a write is done."""

    ALWAYS = 0
    EXISTS = 1
    """`If-Match: *`"""
    ABSENT = 2
    """`If-None-Match: *`"""
    REVISION = 3
    """`If-Match: "N"`: the key exists and was last changed at revision N."""


@define(slots=True, unsafe_hash=True)
class Condition:
    """A compare-and-set's compare."""

    kind: ConditionKind = ConditionKind.ALWAYS
    revision: int = NO_REVISION


ALWAYS: Final = Condition()


@define(slots=True, unsafe_hash=True)
class Put:
    """
    Set a key.

    @ivar idempotency_key: empty for none; otherwise a retry with the same one gets the
        first outcome, and changes nothing.
    @ivar lease: the lease that the key is attached to; 0 for none.
    """

    key: bytes
    value: bytes
    condition: Condition = ALWAYS
    idempotency_key: bytes = b""
    lease: int = 0


@frozen(slots=True)
class Delete:
    """Remove a key."""

    key: bytes
    condition: Condition = ALWAYS
    idempotency_key: bytes = b""


@frozen(slots=True)
class Compact:
    """
    Discard the history before `revision`; current records are kept.  Refused if that is
    not newer than the last compaction, or in the future.
    """

    revision: int


@frozen(slots=True)
class AdvanceRevision:
    """
    Continue at `revision`, unless the store is beyond it, and discard the history
    before it: a revision of another store then counts as compacted.
    """

    revision: int


@frozen(slots=True)
class RegisterInstance:
    """Record a member's data directory, if none is recorded yet."""

    node_id: int
    instance_id: int


@frozen(slots=True)
class GrantLease:
    """
    Create a lease.

    @ivar lease_id: an unsigned 64-bit number, not 0.
    @ivar ttl: seconds that it lasts after each renewal.
    """

    lease_id: int
    ttl: int


@frozen(slots=True)
class RenewLease:
    """Let a lease last for its whole time again."""

    lease_id: int


@frozen(slots=True)
class RenewLeases:
    """The same for several; `Outcome.results` has 1 or 0 for each."""

    lease_ids: tuple[int, ...]


@frozen(slots=True)
class EndLease:
    """
    End a lease, and delete its keys.

    @ivar renewed_index: only if the entry with this index was the last one to grant or
        renew it; 0: in any case.
    """

    lease_id: int
    renewed_index: int = 0


@frozen(slots=True)
class AdvanceLeaseClock:
    """
    Record that so many milliseconds have passed, as measured by the leader of `term`;
    ignored in an entry of another term.
    """

    term: int
    milliseconds: int


@frozen(slots=True)
class SetAlarm:
    """
    Activate or deactivate the alarm `NOSPACE`; see `kvdb.store.alarms`.

    @ivar member_id: whom it concerns, as clients name it: 0 for all.
    """

    member_id: int
    is_active: bool


@frozen(slots=True)
class SetMember:
    """
    Change what is recorded of a member; what is empty here stays as it is.  None of the
    texts contains a NUL character.

    @ivar url: its new peer URL, validated as that of a new member is.
    @ivar client_urls: where it serves clients.
    """

    node_id: int
    url: str = ""
    name: str = ""
    client_urls: tuple[str, ...] = ()


LeaseCommand = GrantLease | RenewLease | RenewLeases | EndLease | AdvanceLeaseClock
Command = (
    Put
    | Delete
    | Compact
    | AdvanceRevision
    | RegisterInstance
    | SetMember
    | SetAlarm
    | Transaction
    | LeaseCommand
    | ChangeAccounts
)


def adds_data(command: Command) -> bool:
    """Whether a full disk refuses a command.  The others free space, or keep the
    cluster and its leases alive meanwhile."""
    if isinstance(command, Transaction):
        return command.sets_keys
    return isinstance(command, Put | GrantLease)


def may_be_long(command: Command) -> bool:
    """Whether a command may concern many more keys than it names."""
    if isinstance(command, Transaction):
        return command.has_ranges
    return isinstance(command, EndLease)


@frozen(slots=True)
class Member:
    """
    A member in the replicated membership.

    @ivar url: its peer URL, `http://host:port`.
    @ivar instance_id: the random id of its data directory; 0 until known.
    @ivar name: empty until the member has started.
    @ivar client_urls: where it serves clients, likewise.
    """

    id: int
    url: str
    instance_id: int = 0
    learner: bool = False
    name: str = ""
    client_urls: tuple[str, ...] = ()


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
    """The result of a command."""

    DONE = 0
    NOT_FOUND = 1
    """A delete of a missing key: nothing was changed."""
    CONDITION_FAILED = 2
    """Nothing was changed; `Outcome.revision` is the key's current
    mod_revision, or `NO_REVISION`."""
    REFUSED = 3
    """Nothing was changed, for the reason in `Outcome.reason`."""
    UNFINISHED = 4
    """The end of a lease with many keys: repeat the command for the rest."""


class Reason(enum.IntEnum):
    """
    Why a command was refused; the values are those on disk.  The message for users is
    made when it is shown, by the API.
    """

    NOT_KEPT = 0
    """An earlier release refused it, and stored a text."""
    OTHER_REQUEST = 1
    """The idempotency key was used for another request."""
    OTHER_DIRECTORY = 2
    """The member is registered with another data directory."""
    NOT_ONE_MEMBER = 3
    """A change must concern exactly one member."""
    NOT_SUPPORTED = 4
    """This release does not support this kind of change."""
    NO_MEMBER = 5
    ONLY_VOTER = 6
    IS_MEMBER = 7
    WAS_REMOVED = 8
    BAD_URL = 9
    URL_TAKEN = 10
    """`Outcome.number` is the member that uses it."""
    NO_LEARNER = 11
    TOO_FEW_REACHED = 12
    """`Outcome.number` is the number of reachable voters among those after the
    change."""
    NOT_CAUGHT_UP = 13
    """`Outcome.number` is the number of entries that the learner was behind."""
    LEASE_EXISTS = 14
    NO_LEASE = 15
    """The lease was not granted, or has ended."""
    TOO_MANY_LEASES = 16
    NO_KEY = 17
    """A transaction keeps the value or the lease of a missing key."""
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
    """The role has no right to the range that is to be revoked."""
    NO_ROOT_USER = 28
    NO_ROOT_ROLE = 29
    """The user `root` does not have the role `root`."""
    ROOT_IS_REQUIRED = 30
    TOO_MANY_ACCOUNTS = 31
    ALARM = 32
    """An alarm is active: no key can be set."""
    TOO_MANY_ALARMS = 33


@define(slots=True, unsafe_hash=True)
class Outcome:
    """
    The outcome of a command.

    @ivar revision: the key's mod_revision after the command; for a delete, the revision
        of the deletion.
    @ivar reason: only with REFUSED.
    @ivar number: a detail of the reason, if it has one.
    @ivar results: of a transaction: 1 or 0, whether its compares held; the same for
        each nested one in the branches executed; then for each deletion the number of
        keys deleted.
    """

    status: OutcomeStatus
    revision: int = NO_REVISION
    reason: Reason = Reason.NOT_KEPT
    number: int = 0
    results: tuple[int, ...] = ()
