"""
Whether a cluster's accounts have ever been enabled.

A member with `--initial-accounts` must tell a new cluster, which it has to close, from
one whose administrator has disabled accounts.  The stored state has no field for that,
and earlier releases must be able to apply every entry.  So a role without permissions,
`WAS_ENABLED`, is added once accounts are enabled.  Clients can neither see nor change
it.  Disabling accounts is a decision about one cluster, so a restore does not carry it
over (`forget_disabling`), and snapshots for etcd lack the role.

Only members with that option add the role: the leader as soon as accounts are enabled,
and any of them before it disables accounts, in case no such leader has done so yet.

Whether any user exists would not do as the test.  Creating the initial accounts takes
several commands, so a leader that failed after the first would leave the cluster open.
"""

from __future__ import annotations

from typing import Final

from kvdb.core.store.access.account_change import AccountChange, ChangeAccounts
from kvdb.core.store.access.accounts import AccountTable
from kvdb.core.store.engine.batch import WriteBatch

WAS_ENABLED: Final = b"kvdb:was-enabled"
"""The name of the role which records that accounts were once enabled."""

RECORD_ENABLING: Final = ChangeAccounts(AccountChange.ADD_ROLE, WAS_ENABLED)
"""The command that adds that role."""


def is_unrecorded(accounts: AccountTable) -> bool:
    """Whether `accounts` are enabled, but disabling them would leave no sign of it."""
    return accounts.state.is_enabled and WAS_ENABLED not in accounts.roles


def was_ever_enabled(accounts: AccountTable) -> bool:
    """Whether `accounts` are enabled, or were until an administrator disabled them."""
    return accounts.state.is_enabled or WAS_ENABLED in accounts.roles


def forget_disabling(accounts: AccountTable, batch: WriteBatch) -> None:
    """
    Make restored `accounts` that are disabled count as never enabled, so that a member
    with initial accounts closes the new cluster.

    Enabled accounts stay as they are.  The role is then true of the new cluster too,
    and its founders start with the same state whichever release has restored them.
    """
    if not accounts.state.is_enabled and WAS_ENABLED in accounts.roles:
        accounts.change(batch, ChangeAccounts(AccountChange.DELETE_ROLE, WAS_ENABLED))
