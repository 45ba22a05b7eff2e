"""
The accounts in the store as access rules: etcd's users and roles for all APIs.

::

    ChangeAccounts --log--> store.accounts --update--> Guard --> HTTP, gRPC, JSON

A member applies a change some time after the others.  So while accounts are enabled,
permissions are checked after a read barrier, which waits for everything that was
committed before the request (`Guard.confirm`).  Most writes carry a permit instead
(`kvdb.api.rights.permits`).  The barrier is also required until this member has caught
up after its start, since accounts may have been enabled in the meantime.

Rules: the access file takes precedence over the accounts; a user with the role `root`
may do everything, any user may read the metrics, and clients without a user nothing.  A
member with initial accounts serves nobody until accounts have first been enabled.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from operator import is_
from typing import Any, Final
from weakref import WeakValueDictionary

from attrs import define, field, frozen
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvdb.common.key_range import KeyRange, with_prefix
from kvdb.common.tasks import Completion, Wait, completion_of, detach
from kvdb.core.access.guard import Barrier, Guard
from kvdb.core.access.rules import MAX_PREFIXES, Access, Principal, User
from kvdb.core.access.secrets import parse_hashed
from kvdb.core.database import Database, Unavailable, barrier_of
from kvdb.core.store.access.account_change import KeyGrant, KeyRight
from kvdb.core.store.access.accounts import (
    MAX_ACCOUNTS,
    ROOT,
    AccountState,
    AccountTable,
    UserRecord,
)
from kvdb.core.store.access.first_enabling import was_ever_enabled

INITIAL_ACCOUNTS_SECONDS: Final = 0.5
"""How long a request waits for the leader to create the initial accounts."""

_ALL_KEYS: Final = KeyRange(b"\0", None)
"""The range with which clients of etcd select all keys; no key is empty."""


_ROOT_PRINCIPAL: Final = Principal(None, (b"",), (b"",), admin=True, metrics=True)

_Grants = tuple[KeyGrant, ...]


@define(slots=True, eq=False)
class _RolePermissions:
    """
    The permissions that a list of roles gives, shared by all users with these roles.

    @ivar grants: the grants of each role, from which `principal` was computed.
    @ivar state: the state of the accounts when `grants` were last found to be current.
    """

    grants: Sequence[_Grants]
    principal: Principal
    state: AccountState


@frozen(slots=True)
class _CachedUser:
    """A decoded user, with the record and the permissions from which it was built."""

    record: UserRecord
    rights: _RolePermissions
    user: User


@define(slots=True, eq=False)
class Users(Mapping[str, User]):
    """
    The users in the store, as they are at the time of each lookup.

    A user is decoded when it is first needed, and again only if its record or one of
    its roles has changed.  The `AccountTable` replaces records instead of modifying
    them, so a comparison with `is` detects a change.  Users with the same roles share
    their permissions.
    """

    accounts: AccountTable
    _decoded: OrderedDict[str, _CachedUser] = field(factory=OrderedDict, repr=False)
    _permissions_by_roles: WeakValueDictionary[tuple[bytes, ...], _RolePermissions] = (
        field(factory=WeakValueDictionary, repr=False)
    )

    def __getitem__(self, name: str) -> User:
        user: User | None = self.get(name)
        if user is None:
            raise KeyError(name)
        return user

    def get(self, name: str, default: Any = None) -> Any:
        if (record := self.accounts.users.get(name.encode())) is None:
            return default
        found = self._decoded.get(name)
        if (
            found is None
            or found.record is not record
            or not self._is_current(found.rights, record.roles)
        ):
            found = self._decoded[name] = self._decode(name, record)
            # The store holds at most MAX_ACCOUNTS users, so the cache can only be
            # larger because it still holds deleted ones.
            if len(self._decoded) > MAX_ACCOUNTS:
                self._decoded.popitem(last=False)
        return found.user

    def __iter__(self) -> Iterator[str]:
        return (name.decode() for name in self.accounts.users)

    def __len__(self) -> int:
        return len(self.accounts.users)

    def _decode(self, name: str, record: UserRecord) -> _CachedUser:
        hashed = parse_hashed(record.secret.decode()) if record.secret else None
        roles = record.roles
        rights = self._permissions_by_roles.get(roles)
        if rights is None or not self._is_current(rights, roles):
            grants = self._grants_of(roles)
            principal = _ROOT_PRINCIPAL if ROOT in roles else _principal_with(grants)
            rights = _RolePermissions(grants, principal, self.accounts.state)
            self._permissions_by_roles[roles] = rights
        return _CachedUser(record, rights, User(hashed, rights.principal.named(name)))

    def _is_current(self, rights: _RolePermissions, roles: Sequence[bytes]) -> bool:
        """Whether none of `roles` has changed since `rights` was computed from them."""
        if rights.state is not self.accounts.state:
            if not all(map(is_, rights.grants, self._grants_of(roles))):
                return False
            rights.state = self.accounts.state
        return True

    def _grants_of(self, roles: Sequence[bytes]) -> Sequence[_Grants]:
        """
        Return the grants of each of `roles`, or an empty list if one of them is the
        role `root`, which permits everything.
        """
        return [] if ROOT in roles else [self.accounts.roles[role] for role in roles]


def _principal_with(grants: Iterable[_Grants]) -> Principal:
    """Return the permissions of a user whose roles have the given `grants`."""
    read = Ranges()
    write = Ranges()
    for grant in chain.from_iterable(grants):
        if grant.right is not KeyRight.WRITE:
            read.add(grant.keys)
        if grant.right is not KeyRight.READ:
            write.add(grant.keys)
    return Principal(
        None,
        tuple(read.prefixes),
        tuple(write.prefixes),
        metrics=True,
        read_ranges=tuple(read.others),
        write_ranges=tuple(write.others),
    )


@define(slots=True)
class Ranges:
    """
    Ranges of keys, divided into prefixes and other ranges as a `Principal` needs them.
    """

    prefixes: list[bytes] = field(factory=list)
    others: list[KeyRange] = field(factory=list)

    def add(self, keys: KeyRange) -> None:
        """
        Add the range `keys` to `prefixes` if it covers exactly the keys with some
        prefix and fewer than `MAX_PREFIXES` are stored; otherwise add it to `others`.
        """
        if keys == _ALL_KEYS:
            keys = with_prefix(b"")
        if keys == with_prefix(keys.low) and len(self.prefixes) < MAX_PREFIXES:
            self.prefixes.append(keys.low)
        else:
            self.others.append(keys)


def require_accounts(guard: Guard) -> None:
    """
    Raise `Unavailable` if the initial accounts do not exist yet.  Unlike a refusal of
    its credentials, this error makes a client retry.
    """
    if guard.awaits_accounts:
        raise Unavailable(
            "the cluster has not created its initial accounts yet",
            "Retry.  That takes a majority of the members, and a leader that was"
            " started with --initial-accounts.",
        )


@define(slots=True, eq=False)
class EnforcedAccounts:
    """
    Keeps the access rules of the `Guard`, which authenticates clients, equal to the
    users and roles in the store.
    """

    _database: Database
    _guard: Guard
    _state: AccountState = field(factory=AccountState)
    _has_caught_up: bool = False
    _users: Users | None = None

    def start(self) -> None:
        """Enforce the store's users and roles now, and again whenever they change."""
        self._database.store.accounts_changed = self.update
        self.update()

    def update(self) -> None:
        """
        Pass the store's current users, roles and key for signing tokens to the `Guard`,
        which authenticates clients.
        """
        accounts, guard = self._database.store.accounts, self._guard
        before, self._state = self._state, accounts.state
        now = self._state
        guard.token_key = now.token_key
        # An access file takes precedence over the users and roles in the store.
        if guard.has_file:
            return
        # A member that lags could grant a permission that has been revoked, or not know
        # yet that authentication is enabled.  So requests must pass a read barrier.
        guard.awaits_accounts = guard.has_initial_accounts and not was_ever_enabled(
            accounts
        )
        is_closed = now.is_enabled or guard.awaits_accounts
        if guard.awaits_accounts or not self._has_caught_up:
            guard.confirm = self._confirm
        else:
            guard.confirm = self._database.read_for if now.is_enabled else None
        is_current = now.is_enabled and self._has_caught_up
        guard.accounts_revision = now.revision if is_current else 0
        may_have_lost_access = (
            not before.is_enabled
            or now.revoked > before.revision
            or before.token_key not in (b"", now.token_key)
        )
        revokes = is_closed and may_have_lost_access
        guard.revocations += revokes
        guard.replace(self._access_of(accounts))
        if revokes:
            guard.revoked("users or roles have changed")

    def _access_of(self, accounts: AccountTable) -> Access | None:
        """
        Return the access rules of `accounts`, or None if authentication is disabled.
        """
        if self._guard.awaits_accounts:
            return Access({}, Principal(None))
        if not accounts.state.is_enabled:
            self._users = None
            return None
        # A snapshot replaces the whole table.
        if self._users is None or self._users.accounts is not accounts:
            self._users = Users(accounts)
        return Access(self._users, Principal(None))

    def _confirm(self, caller: Completion[None], is_urgent: bool = False) -> None:
        """Pass the barrier of a member that has just started, or awaits accounts."""
        barrier = barrier_of(self._database, is_urgent=is_urgent)
        confirmed = barrier.addCallback(self._confirmed)
        detach(
            confirmed.addCallbacks(
                caller.callback, lambda why: caller.errback(why.value)
            )
        )

    def _confirmed(self, _: None) -> Deferred[None] | None:
        if not self._has_caught_up:
            self._has_caught_up = True
            self.update()
        guard = self._guard
        if not guard.awaits_accounts:
            return None
        return deferLater(
            guard.clock, INITIAL_ACCOUNTS_SECONDS, require_accounts, guard
        )


def barrier_for(database: Database, guard: Guard | None) -> Barrier:
    """Return the barrier after which this member's keys and accounts are current."""
    return (guard and guard.confirm) or database.read_for


def rights_barrier(
    database: Database, guard: Guard | None, *, is_urgent: bool
) -> Wait[None]:
    """
    Wait until this member's keys, users and roles are current.

    @param is_urgent: see `Database.read_for`.
    """
    barrier = barrier_for(database, guard)
    return completion_of(partial(barrier, is_urgent=True) if is_urgent else barrier)
