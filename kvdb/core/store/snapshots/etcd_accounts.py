"""
The users and roles of a store as the buckets of an etcd snapshot.

etcd checks only bcrypt hashes.  Users that came from etcd and have kept their password
still have one.  Every other password becomes a hash that nothing matches.

Rule: an etcd that is restored from the snapshot admits nobody whom kvdb would refuse.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvdb.core.access.bcrypt_hashes import join_bcrypt
from kvdb.core.access.secrets import parse_hashed
from kvdb.core.bolt.records import (
    AUTH_ENABLED,
    AUTH_REVISION,
    EtcdUser,
    Permission,
    encode_etcd_role,
    encode_etcd_user,
)
from kvdb.core.store.access.account_change import KeyGrant
from kvdb.core.store.access.accounts import AccountState, decode_role, decode_user
from kvdb.core.store.access.first_enabling import WAS_ENABLED
from kvdb.core.store.engine.base import Pair, View
from kvdb.core.store.layout import ROLE_END, ROLE_PREFIX, USER_END, USER_PREFIX

UNMATCHED_BCRYPT: Final = b"$2a$10$" + b"." * 53
"""A valid bcrypt hash whose checksum is all zeros, so that no password matches it."""


def auth_pairs(state: AccountState) -> Iterator[Pair]:
    """Yield the records of etcd's bucket `auth`; none if accounts were never used."""
    if state != AccountState():
        yield AUTH_ENABLED, bytes([state.is_enabled])
        yield AUTH_REVISION, state.revision.to_bytes(8, "big")


def user_pairs(view: View) -> Iterator[Pair]:
    """Yield the users in `view` as the records of etcd's bucket `authUsers`."""
    for key, data in view.scan(USER_PREFIX, USER_END):
        record, password = decode_user(data), b""
        if record.secret:
            hashed = parse_hashed(record.secret.decode())
            password = join_bcrypt(hashed.salt, hashed.hash) or UNMATCHED_BCRYPT
        user = EtcdUser(password, record.roles, has_password=bool(record.secret))
        yield key[1:], encode_etcd_user(key[1:], user)


def role_pairs(view: View) -> Iterator[Pair]:
    """Yield the roles in `view` as the records of etcd's bucket `authRoles`."""
    for key, data in view.scan(ROLE_PREFIX, ROLE_END):
        name = key[1:]
        if name != WAS_ENABLED:
            yield name, encode_etcd_role(name, map(_permission, decode_role(data)))


def _permission(grant: KeyGrant) -> Permission:
    keys = grant.keys
    range_end = b"" if keys.is_one_key else keys.high or b"\0"
    return Permission(grant.right, keys.low, range_end)
