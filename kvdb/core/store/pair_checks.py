"""
The checks with which `kvdbctl fsck` finds engine records that contradict each other.
`kvdb.core.store.pair_kinds` says which check belongs to which kind of record.

Rules: a check raises `WrongPair`, with a remedy, for a known fault of an earlier
release of kvdb; any other `ValueError` means damage.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Final

from attrs import frozen

from kvdb.core.store.access.accounts import ROOT, AccountState, UserRecord, decode_user
from kvdb.core.store.codecs.command_codec import CommandType
from kvdb.core.store.codecs.record_codec import RECORD, Event
from kvdb.core.store.commands import Member, Record
from kvdb.core.store.history import part_key
from kvdb.core.store.layout import (
    ATTACHED_PREFIX,
    LEASE_PREFIX,
    OUTCOME_PREFIX,
    RECORD_PREFIX,
    ROLE_PREFIX,
    USER_PREFIX,
)
from kvdb.core.store.leases import Lease

_U64: Final = struct.Struct(">Q")
_CHANGES: Final = (CommandType.PUT, CommandType.DELETE)

_RESTORE_COMMANDS: Final = (
    "`kvdbctl snapshot save` and `snapshot restore`, or `kvdbctl recover`"
)


@frozen(slots=True)
class Beside:
    """
    The rest of the store, against which one engine record is checked.

    @ivar get: returns the value at an engine key, or None.
    @ivar newest: the revision of the newest change.
    """

    get: Callable[[bytes], bytes | None]
    newest: int


class WrongPair(ValueError):
    """
    An engine record is inconsistent because of a known fault of an earlier release.

    @ivar remedy: what the operator should do.
    @ivar is_error: whether the data is certainly wrong; otherwise it may be intended.
    """

    def __init__(self, what: str, remedy: str, *, is_error: bool = True) -> None:
        super().__init__(what)
        self.remedy = remedy
        self.is_error = is_error


def check_record(found: tuple[bytes, Record], beside: Beside) -> None:
    """
    Check that a key's create and mod revisions are in order and not beyond the store's
    revision, and that a key that names a lease is also listed among that lease's keys.
    """
    key, record = found
    if not 0 < record.create_revision <= record.mod_revision <= beside.newest:
        raise ValueError(
            f"a key of revisions {record.create_revision} to {record.mod_revision}"
        )
    if not record.version:
        raise ValueError("a key without a version")
    if not record.lease:
        return
    lease = _U64.pack(record.lease)
    if beside.get(ATTACHED_PREFIX + lease + key) is not None:
        return
    if beside.get(LEASE_PREFIX + lease) is None:
        raise WrongPair(
            f"a key has outlived its lease {record.lease:016x}: an earlier release of"
            " kvdb restored it without attaching it, or it came so from etcd",
            "delete such keys, or write them again; `kvdbctl dump --show-keys` lists"
            " them with their leases",
            is_error=False,
        )
    raise WrongPair(
        f"a key names lease {record.lease:016x}, but is not attached, and will outlive"
        " it: an earlier release of kvdb restored it",
        f"{_RESTORE_COMMANDS} with this release: they attach it again",
    )


def check_lease(lease: Lease, beside: Beside) -> None:
    """
    Check that a lease has an id, a time to live, and the index of its last renewal.
    """
    if not lease.id or not lease.renewed_index or not lease.ttl:
        raise ValueError(
            f"lease {lease.id:016x} of {lease.ttl} s was renewed at index"
            f" {lease.renewed_index}"
        )


def check_attached(found: tuple[int, bytes], beside: Beside) -> None:
    """
    Check a record that attaches a key to a lease: the lease must exist, and the key's
    own record must name that lease.
    """
    lease, key = found
    if beside.get(LEASE_PREFIX + _U64.pack(lease)) is None:
        raise ValueError(f"a key is attached to lease {lease:016x}, which is missing")
    record = beside.get(RECORD_PREFIX + key)
    if record is None or RECORD.unpack_from(record)[3] != lease:
        raise ValueError(f"lease {lease:016x} has a key that does not name it")


def check_replaced(found: tuple[int, Record | None], beside: Beside) -> None:
    """
    Check that a past record of a key has the mod revision that its storage key names.
    """
    revision, record = found
    if record is not None and record.mod_revision != revision:
        raise ValueError(f"a record of {record.mod_revision} kept as of {revision}")


def check_events(found: tuple[int, int, int, Sequence[Event]], beside: Beside) -> None:
    """
    Check the history that is stored for one log entry: its events must be puts and
    deletes, at revisions that the store has reached.
    """
    last, number, count, events = found
    if number >= count:
        raise ValueError(f"revision {last} has a part {number} of {count}")
    # A sweep removes the parts in order, so only a later one must exist.
    if number + 1 < count and beside.get(part_key(last, number + 1, count)) is None:
        raise ValueError(f"revision {last} lacks its part {number + 1}")
    if not events or (events[0].joins and not number):
        raise ValueError(f"revision {last} has no first event")
    revisions = sum(not event.joins for event in events)
    if not revisions <= last <= beside.newest:
        raise ValueError(f"{revisions} revisions up to {last}")
    if any(event.operation not in _CHANGES for event in events):
        raise ValueError(f"an event of revision {last} is not a change of a key")


def check_mark(found: tuple[int, int], beside: Beside) -> None:
    """
    Check that a record of the history's size at some revision, which compaction by size
    uses, does not name a revision beyond the store's.
    """
    if found[0] > beside.newest:
        raise ValueError("a mark for a revision that does not exist")


def check_token(found: tuple[int, bytes], beside: Beside) -> None:
    """
    Check that an idempotency key in the oldest-first list of such keys also has the
    outcome of its request stored.
    """
    if beside.get(OUTCOME_PREFIX + found[1]) is None:
        raise ValueError("the outcome is missing")


def check_member(found: tuple[int, Member], beside: Beside) -> None:
    """Check that a member's record is stored under the member's own id."""
    if found[0] != found[1].id:
        raise ValueError(f"member {found[1].id} is stored as {found[0]}")


def check_user(found: tuple[bytes, UserRecord], beside: Beside) -> None:
    """Check that every role of a user exists."""
    for role in found[1].roles:
        if role != ROOT and beside.get(ROLE_PREFIX + role) is None:
            raise ValueError("a user has a role that is missing")


def check_accounts(state: AccountState, beside: Beside) -> None:
    """
    Check that a user `root` with the role `root` exists if access control is enabled.
    """
    root = beside.get(USER_PREFIX + ROOT)
    if state.is_enabled and (root is None or ROOT not in decode_user(root).roles):
        raise WrongPair(
            "users and roles are enabled, but there is no user root: an earlier release"
            " of kvdb restored them without users, and nobody can log in",
            f"{_RESTORE_COMMANDS} with this release: the new cluster has them disabled",
        )
