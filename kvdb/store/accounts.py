"""
Users and roles, as in the Auth service of etcd.

=====  =======================================  ==================================
``u``  user name                                its hashed secret and its roles
``o``  role name                                what it may do with which keys
``ma``                                          the rest: `AccountState`
=====  =======================================  ==================================

Nothing is restricted until the accounts are enabled.  The store only keeps them;
`kvdb.access` enforces them.

Rules: a change that fails changes nothing; while accounts are enabled there is a user
`root` with the role `root`, which may do everything; the numbers of users, roles and
grants are limited.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Mapping
from typing import Final

from attrs import define, evolve, field, frozen

from kvdb.key_range import KeyRange
from kvdb.store.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    decode_grant,
    encode_grant,
)
from kvdb.store.commands import Outcome, OutcomeStatus, Reason
from kvdb.store.engine.base import Engine
from kvdb.store.engine.batch import WriteBatch
from kvdb.store.field_codec import FieldReader, encode_text

ROOT: Final = b"root"
"""The user that must exist, and its role."""

MAX_ACCOUNTS: Final = 10_000
"""Users, and as many roles; the same on every member, as are the other limits here:
changing it requires a new format."""

MAX_GRANTS: Final = 1000
"""Ranges of keys in one role."""

_STATE_KEY: Final = b"ma"
_STATE: Final = struct.Struct(">BQQ")


@frozen(slots=True)
class UserRecord:
    """
    @ivar secret: hashed; empty for a user without one, who is known by a certificate.
    @ivar roles: in order.
    """

    secret: bytes = field(repr=False)
    roles: tuple[bytes, ...] = ()


@frozen(slots=True)
class AccountState:
    """
    @ivar revision: counts the changes of users and roles.
    @ivar revoked: the revision of the last change that may have taken rights away.
    @ivar token_key: signs tokens; empty until one is requested.
    """

    is_enabled: bool = False
    revision: int = 1
    revoked: int = 1
    token_key: bytes = field(default=b"", repr=False)


def encode_user(user: UserRecord) -> bytes:
    """Encode a user."""
    return b"".join(map(encode_text, (user.secret, *user.roles)))


def decode_user(data: bytes) -> UserRecord:
    """Decode a user."""
    reader = FieldReader(data)
    secret, roles = reader.text(), []
    while not reader.is_at_end:
        roles.append(reader.text())
    return UserRecord(secret, tuple(roles))


def encode_role(grants: Collection[KeyGrant]) -> bytes:
    """Encode a role."""
    return b"".join(map(encode_grant, grants))


def decode_role(data: bytes) -> tuple[KeyGrant, ...]:
    """Decode a role."""
    reader = FieldReader(data)
    grants = []
    while not reader.is_at_end:
        grants.append(decode_grant(reader))
    return tuple(grants)


def encode_accounts(state: AccountState) -> bytes:
    """Encode what belongs to no single user or role."""
    head = _STATE.pack(state.is_enabled, state.revision, state.revoked)
    return head + state.token_key


def decode_accounts(data: bytes) -> AccountState:
    """Decode what belongs to no single user or role."""
    is_enabled, revision, revoked = _STATE.unpack_from(data)
    return AccountState(bool(is_enabled), revision, revoked, data[_STATE.size :])


@define(slots=True, eq=False)
class AccountTable:
    """
    A change replaces the record of a user, or the grants of a role, and leaves all
    others the same objects: `kvdb.etcd.accounts` relies on that.

    @ivar users: by name.
    @ivar roles: their grants, in order of the keys, by name.
    @ivar state: another object after each change.
    """

    users: dict[bytes, UserRecord] = field(factory=dict)
    roles: dict[bytes, tuple[KeyGrant, ...]] = field(factory=dict)
    state: AccountState = field(factory=AccountState)

    @classmethod
    def load(cls, engine: Engine) -> AccountTable:
        """Load the accounts from an engine."""
        users = {name[1:]: decode_user(data) for name, data in engine.scan(b"u", b"v")}
        roles = {name[1:]: decode_role(data) for name, data in engine.scan(b"o", b"p")}
        data = engine.get(_STATE_KEY)
        return cls(
            users, roles, AccountState() if data is None else decode_accounts(data)
        )

    def change(self, batch: WriteBatch, command: ChangeAccounts) -> Outcome:
        """
        Apply a command.

        @return: the outcome; its revision is that of the accounts.
        """
        reason = _CHANGES[command.kind](self, batch, command)
        if reason is not None:
            return Outcome(OutcomeStatus.REFUSED, reason=reason)
        return Outcome(OutcomeStatus.DONE, self.state.revision)

    def open_if_locked(self, batch: WriteBatch) -> bool:
        """
        Disable the accounts if nobody could manage them, as there is no user `root`.

        @return: whether that was the case.
        """
        root = self.users.get(ROOT)
        if not self.state.is_enabled or (root is not None and ROOT in root.roles):
            return False
        self._disable(batch, ChangeAccounts(AccountChange.DISABLE))
        return True

    # Writing.

    def _set_state(self, batch: WriteBatch, state: AccountState) -> None:
        self.state = state
        batch.changes[_STATE_KEY] = encode_accounts(state)

    def _count(self, batch: WriteBatch, *, revokes: bool = False) -> None:
        """Users or roles were changed."""
        revision = self.state.revision + 1
        revoked = revision if revokes else self.state.revoked
        self._set_state(batch, evolve(self.state, revision=revision, revoked=revoked))

    def _put_user(self, batch: WriteBatch, name: bytes, user: UserRecord) -> None:
        self.users[name] = user
        batch.changes[b"u" + name] = encode_user(user)

    def _put_role(
        self, batch: WriteBatch, name: bytes, grants: tuple[KeyGrant, ...]
    ) -> None:
        self.roles[name] = grants
        batch.changes[b"o" + name] = encode_role(grants)

    # Changes; each returns why it was refused, or None.

    def _enable(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        root = self.users.get(ROOT)
        if root is None:
            return Reason.NO_ROOT_USER
        if ROOT not in root.roles:
            return Reason.NO_ROOT_ROLE
        if not self.state.is_enabled:
            self._set_state(batch, evolve(self.state, is_enabled=True))
        return None

    def _disable(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        if self.state.is_enabled:
            # Without the key, no token is valid that was made before.
            self._set_state(batch, evolve(self.state, is_enabled=False, token_key=b""))
            self._count(batch)
        return None

    def _set_token_key(
        self, batch: WriteBatch, command: ChangeAccounts
    ) -> Reason | None:
        if not self.state.token_key:
            self._set_state(batch, evolve(self.state, token_key=command.secret))
        return None

    def _add_user(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        if command.name in self.users:
            return Reason.USER_EXISTS
        if len(self.users) >= MAX_ACCOUNTS:
            return Reason.TOO_MANY_ACCOUNTS
        self._put_user(batch, command.name, UserRecord(command.secret))
        self._count(batch)
        return None

    def _delete_user(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        if self.state.is_enabled and command.name == ROOT:
            return Reason.ROOT_IS_REQUIRED
        if command.name not in self.users:
            return Reason.NO_USER
        del self.users[command.name]
        batch.changes[b"u" + command.name] = None
        self._count(batch, revokes=True)
        return None

    def _set_secret(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        user = self.users.get(command.name)
        if user is None:
            return Reason.NO_USER
        if user.secret:  # else the user was added to have none
            changed = evolve(user, secret=command.secret)
            self._put_user(batch, command.name, changed)
        self._count(batch, revokes=True)
        return None

    def _grant_role(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        user = self.users.get(command.name)
        if user is None:
            return Reason.NO_USER
        if command.role != ROOT and command.role not in self.roles:
            return Reason.NO_ROLE
        if command.role not in user.roles:
            roles = tuple(sorted((*user.roles, command.role)))
            self._put_user(batch, command.name, evolve(user, roles=roles))
            self._count(batch)
        return None

    def _revoke_role(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        if self.state.is_enabled and command.name == command.role == ROOT:
            return Reason.ROOT_IS_REQUIRED
        user = self.users.get(command.name)
        if user is None:
            return Reason.NO_USER
        if command.role not in user.roles:
            return Reason.ROLE_NOT_GRANTED
        self._take_role(batch, command.name, user, command.role)
        self._count(batch, revokes=True)
        return None

    def _take_role(
        self, batch: WriteBatch, name: bytes, user: UserRecord, role: bytes
    ) -> None:
        roles = tuple([one for one in user.roles if one != role])
        self._put_user(batch, name, evolve(user, roles=roles))

    def _add_role(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        if command.name in self.roles:
            return Reason.ROLE_EXISTS
        if len(self.roles) >= MAX_ACCOUNTS:
            return Reason.TOO_MANY_ACCOUNTS
        self._put_role(batch, command.name, ())
        self._count(batch)
        return None

    def _delete_role(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        if self.state.is_enabled and command.name == ROOT:
            return Reason.ROOT_IS_REQUIRED
        if command.name not in self.roles:
            return Reason.NO_ROLE
        del self.roles[command.name]
        batch.changes[b"o" + command.name] = None
        for name, user in self.users.items():
            if command.name in user.roles:
                self._take_role(batch, name, user, command.name)
        self._count(batch, revokes=True)
        return None

    def _grant_keys(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        assert command.grant is not None, "a grant without keys"
        grants = self.roles.get(command.name)
        if grants is None:
            return Reason.NO_ROLE
        others = _without(grants, command.grant.keys)
        if len(others) >= MAX_GRANTS:
            return Reason.TOO_MANY_ACCOUNTS
        changed = tuple(sorted((*others, command.grant), key=_place))
        self._put_role(batch, command.name, changed)
        # It may replace a greater right to the same keys.
        self._count(batch, revokes=len(others) < len(grants))
        return None

    def _revoke_keys(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        assert command.grant is not None, "a grant without keys"
        grants = self.roles.get(command.name)
        if grants is None:
            return Reason.NO_ROLE
        others = _without(grants, command.grant.keys)
        if len(others) == len(grants):
            return Reason.KEYS_NOT_GRANTED
        self._put_role(batch, command.name, others)
        self._count(batch, revokes=True)
        return None


def _without(grants: Collection[KeyGrant], keys: KeyRange) -> tuple[KeyGrant, ...]:
    """The grants for other ranges."""
    return tuple([grant for grant in grants if grant.keys != keys])


def _place(grant: KeyGrant) -> tuple[bytes, bool, bytes]:
    """The order of grants: by their keys."""
    keys = grant.keys
    return keys.low, keys.high is None, keys.high or b""


_Change = Callable[[AccountTable, WriteBatch, ChangeAccounts], Reason | None]

_CHANGES: Final[Mapping[AccountChange, _Change]] = {
    AccountChange.ENABLE: AccountTable._enable,
    AccountChange.DISABLE: AccountTable._disable,
    AccountChange.ADD_USER: AccountTable._add_user,
    AccountChange.DELETE_USER: AccountTable._delete_user,
    AccountChange.SET_SECRET: AccountTable._set_secret,
    AccountChange.GRANT_ROLE: AccountTable._grant_role,
    AccountChange.REVOKE_ROLE: AccountTable._revoke_role,
    AccountChange.ADD_ROLE: AccountTable._add_role,
    AccountChange.DELETE_ROLE: AccountTable._delete_role,
    AccountChange.GRANT_KEYS: AccountTable._grant_keys,
    AccountChange.REVOKE_KEYS: AccountTable._revoke_keys,
    AccountChange.SET_TOKEN_KEY: AccountTable._set_token_key,
}
