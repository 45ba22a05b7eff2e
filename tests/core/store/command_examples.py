"""An example of each command in the log."""

from __future__ import annotations

from typing import Final

from kvdb.common.key_range import ALL_KEYS
from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.commands import (
    Add,
    AdvanceLeaseClock,
    AdvanceRevision,
    Command,
    Compact,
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
from kvdb.core.store.transaction import DeleteKeys, Transaction

EXAMPLES: Final[dict[type[Command], Command]] = {
    type(command): command
    for command in (
        Put(b"k", b"v"),
        Delete(b"k"),
        Compact(1),
        AdvanceRevision(9),
        RegisterInstance(1, 2),
        Transaction(success=[DeleteKeys(ALL_KEYS)]),
        GrantLease(1, 60),
        RenewLease(1),
        RenewLeases((1, 2)),
        RecordVersion(8),
        EndLease(1),
        ForgetLeases((1, 2)),
        Add(b"/n", -1, b"token", 9, 60),
        AdvanceLeaseClock(1, 1),
        ChangeAccounts(AccountChange.ADD_USER, b"u"),
        SetMember(1, name="one"),
        SetAlarm(1, is_active=True),
    )
}
"""One command of each type."""
