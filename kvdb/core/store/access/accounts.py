"""
Users and roles, as in the Auth service of etcd.

=====  =======================================  ==================================
``u``  user name                                its hashed secret and its roles
``o``  role name                                its permissions on key ranges
``ma``                                          the `AccountState`
=====  =======================================  ==================================

"Accounts" means users and roles together.  Nothing is restricted until the accounts are
enabled.  The store only keeps the accounts; `kvdb.core.access` enforces their
permissions.

Rules: a change that fails changes nothing; while accounts are enabled there is a user
`root` with the role `root`, which may do everything; the numbers of users, roles and
grants are limited.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import chain
from typing import Final

from attrs import define, evolve, field, frozen

from kvdb.common.key_range import KeyRange
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    decode_grant,
    encode_grant,
)
from kvdb.core.store.codecs.field_codec import FieldReader, encode_text
from kvdb.core.store.commands import Outcome, OutcomeStatus, Reason
from kvdb.core.store.engine.base import Engine, Pair
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.layout import (
    ACCOUNTS_KEY,
    ROLE_END,
    ROLE_PREFIX,
    USER_END,
    USER_PREFIX,
)

ROOT: Final = b"root"
"""
The name of the administrator, who must exist while access control is enabled, and of
the role that has every permission.
"""

MAX_ACCOUNTS: Final = 10_000
"""
The maximum number of users, and also of roles.  The limit must be equal on all members,
so changing it requires a new store format.
"""

MAX_GRANTS: Final = 1000
"""
The maximum number of key ranges on which one role has permissions.  Changing the limit
requires a new store format.
"""

_STATE: Final = struct.Struct(">BQQ")


@frozen(slots=True)
class UserRecord:
    """
    The stored secret and roles of one user.

    @ivar secret: the hashed secret; empty for a user who authenticates by certificate
        only.
    @ivar roles: the names of the user's roles, sorted.
    """

    secret: bytes = field(repr=False)
    roles: tuple[bytes, ...] = ()


@frozen(slots=True)
class AccountState:
    """
    The state of access control that belongs to no single user or role.

    @ivar revision: a counter of the changes to users and roles, which permits refer to.
        Setting `token_key` must not advance it, because backups leave that key out.
    @ivar revoked: the value of `revision` at the last change that may have removed a
        permission.
    @ivar token_key: the key that signs authentication tokens; empty until the first
        token is requested.
    """

    is_enabled: bool = False
    revision: int = 1
    revoked: int = 1
    token_key: bytes = field(default=b"", repr=False)


def encode_user(user: UserRecord) -> bytes:
    """Encode a user's hashed secret and role names as the value of an engine record."""
    return b"".join(map(encode_text, (user.secret, *user.roles)))


def decode_user(data: bytes) -> UserRecord:
    """
    Decode a user's hashed secret and role names from the value of an engine record.
    """
    reader = FieldReader(data)
    secret, roles = reader.text(), []
    while not reader.is_at_end:
        roles.append(reader.text())
    return UserRecord(secret, tuple(roles))


def encode_role(grants: Collection[KeyGrant]) -> bytes:
    """Encode the permissions of a role as the value of an engine record."""
    return b"".join(map(encode_grant, grants))


def decode_role(data: bytes) -> tuple[KeyGrant, ...]:
    """Decode the permissions of a role from the value of an engine record."""
    reader = FieldReader(data)
    grants = []
    while not reader.is_at_end:
        grants.append(decode_grant(reader))
    return tuple(grants)


def encode_accounts(state: AccountState) -> bytes:
    """
    Encode the global state of access control (whether it is enabled, its change
    counters, and the key that signs tokens) for the storage engine.
    """
    head = _STATE.pack(state.is_enabled, state.revision, state.revoked)
    return head + state.token_key


def decode_accounts(data: bytes) -> AccountState:
    """
    Decode the global state of access control (whether it is enabled, its change
    counters, and the key that signs tokens) from its record in the storage engine.
    """
    is_enabled, revision, revoked = _STATE.unpack_from(data)
    return AccountState(bool(is_enabled), revision, revoked, data[_STATE.size :])


@define(slots=True, eq=False)
class AccountTable:
    """
    All users and roles, kept in memory and written through to the engine.

    A change replaces only the object of the affected user or role.
    `kvdb.api.rights.accounts` caches decoded users, and compares these objects by
    identity to notice which ones have changed.

    @ivar users: the users, by name.
    @ivar roles: the permissions of each role, sorted by key range, by role name.
    @ivar state: the global state of access control, such as whether it is enabled; each
        change replaces the object.
    """

    users: dict[bytes, UserRecord] = field(factory=dict)
    roles: dict[bytes, tuple[KeyGrant, ...]] = field(factory=dict)
    state: AccountState = field(factory=AccountState)

    @classmethod
    def load(cls, engine: Engine) -> AccountTable:
        """Load all users and roles from an engine."""
        state = engine.get(ACCOUNTS_KEY)
        return cls.of_records(
            chain(
                engine.scan(USER_PREFIX, USER_END),
                engine.scan(ROLE_PREFIX, ROLE_END),
                [] if state is None else [(ACCOUNTS_KEY, state)],
            )
        )

    @classmethod
    def of_records(cls, records: Iterable[Pair]) -> AccountTable:
        """Decode the engine records of users and roles, and of their global state."""
        table = cls()
        for key, data in records:
            if key.startswith(USER_PREFIX):
                table.users[key[1:]] = decode_user(data)
            elif key.startswith(ROLE_PREFIX):
                table.roles[key[1:]] = decode_role(data)
            else:
                table.state = decode_accounts(data)
        return table

    def records(self) -> dict[bytes, bytes]:
        """Return the engine records of the whole table."""
        return {
            ACCOUNTS_KEY: encode_accounts(self.state),
            **{USER_PREFIX + n: encode_user(one) for n, one in self.users.items()},
            **{ROLE_PREFIX + n: encode_role(one) for n, one in self.roles.items()},
        }

    def change(self, batch: WriteBatch, command: ChangeAccounts) -> Outcome:
        """
        Apply a command that changes users or roles.

        @return: the outcome, whose revision is the counter of changes to users and
            roles (`AccountState.revision`), not the store's revision.
        """
        reason = _CHANGES[command.kind](self, batch, command)
        if reason is not None:
            return Outcome(OutcomeStatus.REFUSED, reason=reason)
        return Outcome(OutcomeStatus.DONE, self.state.revision)

    def open_if_locked(self, batch: WriteBatch) -> bool:
        """
        Disable access control if it is enabled without a user `root` who has the role
        `root`, because nobody could then manage the accounts.

        @return: whether access control was disabled by this call.
        """
        root = self.users.get(ROOT)
        if not self.state.is_enabled or (root is not None and ROOT in root.roles):
            return False
        self._disable(batch, ChangeAccounts(AccountChange.DISABLE))
        return True

    # Writing.

    def _set_state(self, batch: WriteBatch, state: AccountState) -> None:
        self.state = state
        batch.changes[ACCOUNTS_KEY] = encode_accounts(state)

    def _advance_revision(self, batch: WriteBatch, *, revokes: bool = False) -> None:
        """
        Increase the counter of changes to users and roles.

        @param revokes: whether the change may remove a permission; if so, it is also
            recorded as the last change that did.
        """
        revision = self.state.revision + 1
        revoked = revision if revokes else self.state.revoked
        self._set_state(batch, evolve(self.state, revision=revision, revoked=revoked))

    def _put_user(self, batch: WriteBatch, name: bytes, user: UserRecord) -> None:
        self.users[name] = user
        batch.changes[USER_PREFIX + name] = encode_user(user)

    def _put_role(
        self, batch: WriteBatch, name: bytes, grants: tuple[KeyGrant, ...]
    ) -> None:
        self.roles[name] = grants
        batch.changes[ROLE_PREFIX + name] = encode_role(grants)

    # One method for each `AccountChange`.  Each returns why it refused, or None.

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
            # Dropping the signing key invalidates every token that was issued so far.
            self._set_state(batch, evolve(self.state, is_enabled=False, token_key=b""))
            self._advance_revision(batch)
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
        self._advance_revision(batch)
        return None

    def _delete_user(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        if self.state.is_enabled and command.name == ROOT:
            return Reason.ROOT_IS_REQUIRED
        if command.name not in self.users:
            return Reason.NO_USER
        del self.users[command.name]
        batch.changes[USER_PREFIX + command.name] = None
        self._advance_revision(batch, revokes=True)
        return None

    def _set_secret(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        user = self.users.get(command.name)
        if user is None:
            return Reason.NO_USER
        if user.secret:  # a user who was added without a secret never gets one
            changed = evolve(user, secret=command.secret)
            self._put_user(batch, command.name, changed)
        self._advance_revision(batch, revokes=True)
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
            self._advance_revision(batch)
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
        self._advance_revision(batch, revokes=True)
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
        self._advance_revision(batch)
        return None

    def _delete_role(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        if self.state.is_enabled and command.name == ROOT:
            return Reason.ROOT_IS_REQUIRED
        if command.name not in self.roles:
            return Reason.NO_ROLE
        del self.roles[command.name]
        batch.changes[ROLE_PREFIX + command.name] = None
        for name, user in self.users.items():
            if command.name in user.roles:
                self._take_role(batch, name, user, command.name)
        self._advance_revision(batch, revokes=True)
        return None

    def _grant_keys(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        assert command.grant is not None, "a grant without keys"
        grants = self.roles.get(command.name)
        if grants is None:
            return Reason.NO_ROLE
        others = _grants_except(grants, command.grant.keys)
        if len(others) >= MAX_GRANTS:
            return Reason.TOO_MANY_ACCOUNTS
        changed = tuple(sorted((*others, command.grant), key=grant_order))
        self._put_role(batch, command.name, changed)
        # The grant may replace a wider permission on the same keys.
        self._advance_revision(batch, revokes=len(others) < len(grants))
        return None

    def _revoke_keys(self, batch: WriteBatch, command: ChangeAccounts) -> Reason | None:
        assert command.grant is not None, "a grant without keys"
        grants = self.roles.get(command.name)
        if grants is None:
            return Reason.NO_ROLE
        others = _grants_except(grants, command.grant.keys)
        if len(others) == len(grants):
            return Reason.KEYS_NOT_GRANTED
        self._put_role(batch, command.name, others)
        self._advance_revision(batch, revokes=True)
        return None


def _grants_except(
    grants: Collection[KeyGrant], keys: KeyRange
) -> tuple[KeyGrant, ...]:
    """The grants whose key range is not exactly `keys`."""
    return tuple([grant for grant in grants if grant.keys != keys])


def grant_order(grant: KeyGrant) -> tuple[bytes, bool, bytes]:
    """The sort key of a grant: its first key, then the end of its range."""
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
