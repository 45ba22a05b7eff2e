"""
The accounts of simulated clients.  With accounts, a member checks permissions before
it serves a request, and so may wait for things that it otherwise does not need.
"""

from __future__ import annotations

import hashlib
from typing import Final

from kvdb.common.key_range import KeyRange
from kvdb.core.access.secrets import SALT_BYTES, SCRYPT_BYTES, Hashed
from kvdb.core.node.node import Node
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)

ROOT_SECRET: Final = "simulated"

AUTHORIZATION: Final = f"Bearer root.{ROOT_SECRET}"
"""The header `Authorization` with which a simulated client acts as the user root."""

GUEST: Final = b"guest"
"""The name of a user whose permissions come and go, and of its role."""

GUEST_AUTHORIZATION: Final = f"Bearer guest.{ROOT_SECRET}"
"""The header `Authorization` with which a simulated client acts as the user guest."""

CHEAPEST_LOG_N: Final = 10
"""The lowest cost of scrypt that a member accepts, which keeps simulated runs fast."""


def enable_accounts(node: Node) -> None:
    """Have `node` propose the commands that add the user root and enable accounts."""
    _add_user(node, b"root")
    node.write(ChangeAccounts(AccountChange.ENABLE))


def add_guest(node: Node, keys: KeyRange) -> None:
    """Have `node` propose the commands that add the user guest, who may use `keys`."""
    _add_user(node, GUEST)
    grant = KeyGrant(keys, KeyRight.READ_WRITE)
    node.write(ChangeAccounts(AccountChange.GRANT_KEYS, GUEST, grant=grant))


def _add_user(node: Node, name: bytes) -> None:
    salt = bytes(SALT_BYTES)
    digest = hashlib.scrypt(
        ROOT_SECRET.encode(),
        salt=salt,
        n=1 << CHEAPEST_LOG_N,
        r=1,
        p=1,
        dklen=SCRYPT_BYTES,
    )
    secret = str(Hashed(CHEAPEST_LOG_N, 1, 1, salt, digest)).encode()
    node.write(ChangeAccounts(AccountChange.ADD_USER, name, secret=secret))
    node.write(ChangeAccounts(AccountChange.ADD_ROLE, name))
    node.write(ChangeAccounts(AccountChange.GRANT_ROLE, name, name))
