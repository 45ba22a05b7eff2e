"""
Copies the users and roles of an etcd database.

Rule: no user gains a permission or a way to log in that etcd did not give.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvdb.api.etcd.backend import range_of
from kvdb.common.key_range import KeyRange
from kvdb.core.access.bcrypt_hashes import MAX_BCRYPT_COST, bcrypt_cost, split_bcrypt
from kvdb.core.access.secrets import SALT_BYTES, SCRYPT_BYTES, Hashed
from kvdb.core.bolt.reader import BoltReader
from kvdb.core.bolt.records import (
    AUTH_BUCKET,
    AUTH_ENABLED,
    AUTH_REVISION,
    ROLES_BUCKET,
    USERS_BUCKET,
    Permission,
    decode_etcd_role,
    decode_etcd_user,
)
from kvdb.core.store.access.account_change import KeyGrant, KeyRight
from kvdb.core.store.access.accounts import (
    ROOT,
    AccountState,
    AccountTable,
    UserRecord,
    grant_order,
)


def read_accounts(reader: BoltReader) -> tuple[AccountTable, list[str]]:
    """
    Read the users and roles of etcd, and whether they are enabled.

    @return: the accounts, and the names of the users whose password cannot be checked.
    @raise BadBoltFile, ValueError: the database is damaged.
    """
    settings = dict(reader.pairs(AUTH_BUCKET))
    revision = int.from_bytes(settings.get(AUTH_REVISION, b"")[:8], "big") or 1
    enabled = settings.get(AUTH_ENABLED, b"\0")
    if enabled not in (b"\0", b"\1"):
        raise ValueError("the record that enables authentication is damaged")
    table = AccountTable(state=AccountState(enabled == b"\1", revision, revision))
    for name, data in reader.pairs(ROLES_BUCKET):
        table.roles[_checked_name(name)] = _grants_of(decode_etcd_role(data))
    locked_out = []
    for name, data in reader.pairs(USERS_BUCKET):
        user = decode_etcd_user(data)
        roles = {role for role in user.roles if role == ROOT or role in table.roles}
        secret = b""
        if user.has_password:
            # A user without a stored secret can never be given one.  So an unusable
            # hash is replaced by one that no password matches.
            unusable = bytes(SALT_BYTES), bytes(SCRYPT_BYTES)
            salt, hashed = split_bcrypt(user.password) or unusable
            # These are the cheapest parameters that a stored hash may have.
            secret = str(Hashed(10, 1, 1, salt, hashed)).encode()
            cost = bcrypt_cost(salt)
            if cost is None or cost > MAX_BCRYPT_COST:
                locked_out.append(_checked_name(name).decode())
        table.users[_checked_name(name)] = UserRecord(secret, tuple(sorted(roles)))
    return table, locked_out


def _checked_name(name: bytes) -> bytes:
    try:
        name.decode()
    except UnicodeDecodeError:
        raise ValueError(f"the user or role name {name[:50]!r} is not UTF-8") from None
    return name


def _grants_of(permissions: Iterable[Permission]) -> tuple[KeyGrant, ...]:
    """Convert the permissions of a role, which may name one range twice in etcd."""
    rights: dict[KeyRange, KeyRight] = {}
    for one in permissions:
        keys, right = range_of(one.key, one.range_end), KeyRight(one.right)
        if keys.low in keys:  # etcd 3.4 accepts empty ranges, which permit nothing
            is_same = rights.get(keys, right) is right
            rights[keys] = right if is_same else KeyRight.READ_WRITE
    grants = (KeyGrant(keys, right) for keys, right in rights.items())
    return tuple(sorted(grants, key=grant_order))
