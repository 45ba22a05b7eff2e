"""
Whether a cluster's accounts have ever been enabled.

A member with `--initial-accounts` must tell a new cluster, which it has to close, from
one whose administrator has disabled accounts.  The stored state has no field for that,
and earlier releases must be able to apply every entry.  So a role without permissions,
`WAS_ENABLED`, is added before accounts are disabled.  It is replicated, backed up and
dropped together with the other accounts, and clients can neither see nor change it.
"""

from __future__ import annotations

from typing import Final

from kvdb.store.accounts import AccountTable

WAS_ENABLED: Final = b"kvdb:was-enabled"
"""The name of the role which records that accounts were once enabled."""


def was_ever_enabled(accounts: AccountTable) -> bool:
    """Whether `accounts` are enabled, or were until an administrator disabled them."""
    return accounts.state.is_enabled or WAS_ENABLED in accounts.roles
