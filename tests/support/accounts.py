"""Accounts in the store of a test, with secrets that are cheap to check."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from kvdb.common.key_range import KeyRange
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from tests.support.access_files import cheap

Grants = Mapping[str, Sequence[tuple[KeyRight, KeyRange]]]


def account_changes(grants: Grants) -> list[ChangeAccounts]:
    """
    The commands that make a user for each item, and `root`, and then enable accounts.

    The secret of each user, and its role, are its name.
    """
    made = []
    for name in ("root", *grants):
        user, secret = name.encode(), cheap(name.encode()).encode()
        made += [
            ChangeAccounts(AccountChange.ADD_USER, user, secret=secret),
            ChangeAccounts(AccountChange.ADD_ROLE, user),
            ChangeAccounts(AccountChange.GRANT_ROLE, user, user),
        ]
        made += [
            ChangeAccounts(AccountChange.GRANT_KEYS, user, grant=KeyGrant(keys, right))
            for right, keys in grants.get(name, ())
        ]
    return [*made, ChangeAccounts(AccountChange.ENABLE)]


def enable_accounts(database: Any, grants: Grants) -> None:
    """Apply `account_changes` to a `LocalDatabase`."""
    for command in account_changes(grants):
        database.write(command)
