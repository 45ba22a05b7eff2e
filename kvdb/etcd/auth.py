"""
`etcdserverpb.Auth`: users, roles and tokens.

Rules:

* With an access file, its users can get tokens, and everything else is refused.
* Users may read their own record, and their roles; all else requires the role `root`
  while accounts are enabled.
* An unknown name, a wrong password and a user without one get the same response.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from attrs import define
from twisted.internet.defer import inlineCallbacks

from kvdb.access.guard import AccessDenied, Guard, TooBusy, TooManyFailures
from kvdb.access.rights import ADMIN
from kvdb.access.secrets import MAX_SECRET_BYTES
from kvdb.etcd import errors, limit_errors
from kvdb.etcd.backend import Backend, range_of
from kvdb.etcd.calls import Caller, Services
from kvdb.etcd.errors import Code, EtcdError
from kvdb.etcd.kv import check_outcome
from kvdb.etcd.messages import (
    AuthDisableResponse,
    AuthEnableResponse,
    AuthenticateRequest,
    AuthenticateResponse,
    AuthRoleAddRequest,
    AuthRoleAddResponse,
    AuthRoleDeleteRequest,
    AuthRoleDeleteResponse,
    AuthRoleGetRequest,
    AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse,
    AuthRoleListRequest,
    AuthRoleListResponse,
    AuthRoleRevokePermissionRequest,
    AuthRoleRevokePermissionResponse,
    AuthStatusRequest,
    AuthStatusResponse,
    AuthUserAddRequest,
    AuthUserAddResponse,
    AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse,
    AuthUserDeleteRequest,
    AuthUserDeleteResponse,
    AuthUserGetRequest,
    AuthUserGetResponse,
    AuthUserGrantRoleRequest,
    AuthUserGrantRoleResponse,
    AuthUserListRequest,
    AuthUserListResponse,
    AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse,
    Permission,
)
from kvdb.etcd.permissions import check_all
from kvdb.http.turns import Steps
from kvdb.key_range import KeyRange
from kvdb.store.account_change import AccountChange, ChangeAccounts, KeyGrant, KeyRight
from kvdb.store.accounts import AccountTable
from kvdb.store.limits import MAX_NAME_BYTES

TOKEN_KEY_BYTES: Final = 32

_RIGHTS: Final = {
    Permission.READ: KeyRight.READ,
    Permission.WRITE: KeyRight.WRITE,
    Permission.READWRITE: KeyRight.READ_WRITE,
}

_PREFIX: Final = "etcdserverpb.Auth/"

_Made = Steps[Any]


def _user_delete(request: AuthUserDeleteRequest) -> ChangeAccounts:
    return ChangeAccounts(AccountChange.DELETE_USER, request.name.encode())


def _grant_role(request: AuthUserGrantRoleRequest) -> ChangeAccounts:
    name, role = request.user.encode(), request.role.encode()
    return ChangeAccounts(AccountChange.GRANT_ROLE, name, role)


def _revoke_role(request: AuthUserRevokeRoleRequest) -> ChangeAccounts:
    name, role = request.name.encode(), request.role.encode()
    return ChangeAccounts(AccountChange.REVOKE_ROLE, name, role)


def _role_add(request: AuthRoleAddRequest) -> ChangeAccounts:
    if not request.name:
        raise errors.role_empty()
    return ChangeAccounts(AccountChange.ADD_ROLE, _checked(request.name))


def _role_delete(request: AuthRoleDeleteRequest) -> ChangeAccounts:
    return ChangeAccounts(AccountChange.DELETE_ROLE, request.role.encode())


def _grant_keys(request: AuthRoleGrantPermissionRequest) -> ChangeAccounts:
    if not request.HasField("perm"):
        raise errors.permission_not_given()
    given = request.perm
    keys, right = range_of(given.key, given.range_end), _RIGHTS.get(given.permType)
    is_empty = keys.high is not None and keys.high <= keys.low
    if not given.key or is_empty or right is None:
        raise errors.invalid_auth_management()
    name = request.name.encode()
    grant = KeyGrant(keys, right)
    return ChangeAccounts(AccountChange.GRANT_KEYS, name, grant=grant)


def _revoke_keys(request: AuthRoleRevokePermissionRequest) -> ChangeAccounts:
    keys = range_of(request.key, request.range_end)
    name, grant = request.role.encode(), KeyGrant(keys, KeyRight.READ)
    return ChangeAccounts(AccountChange.REVOKE_KEYS, name, grant=grant)


_CHANGES: Final[dict[str, tuple[Callable[[Any], ChangeAccounts], type[Any]]]] = {
    "AuthEnable": (
        lambda _: ChangeAccounts(AccountChange.ENABLE),
        AuthEnableResponse,
    ),
    "AuthDisable": (
        lambda _: ChangeAccounts(AccountChange.DISABLE),
        AuthDisableResponse,
    ),
    "UserDelete": (_user_delete, AuthUserDeleteResponse),
    "UserGrantRole": (_grant_role, AuthUserGrantRoleResponse),
    "UserRevokeRole": (_revoke_role, AuthUserRevokeRoleResponse),
    "RoleAdd": (_role_add, AuthRoleAddResponse),
    "RoleDelete": (_role_delete, AuthRoleDeleteResponse),
    "RoleGrantPermission": (_grant_keys, AuthRoleGrantPermissionResponse),
    "RoleRevokePermission": (_revoke_keys, AuthRoleRevokePermissionResponse),
}
"""The methods that only propose a command, which is made of the request."""


def _checked(name: str) -> bytes:
    """@raise EtcdError: a new name is too long."""
    encoded = name.encode()
    if len(encoded) > MAX_NAME_BYTES:
        text = f"etcdserver: the name has more than {MAX_NAME_BYTES} bytes"
        raise EtcdError(Code.INVALID_ARGUMENT, text)
    return encoded


@define(slots=True, eq=False)
class Auth:
    """See the head of this module."""

    backend: Backend

    def services(self) -> Services:
        """Its methods."""
        changes = {
            _PREFIX + name: partial(self._request_change, make, response)
            for name, (make, response) in _CHANGES.items()
        }
        return {
            **changes,
            _PREFIX + "Authenticate": self.authenticate,
            _PREFIX + "AuthStatus": self.status,
            _PREFIX + "UserAdd": self.add_user,
            _PREFIX + "UserChangePassword": self.change_password,
            _PREFIX + "UserGet": self.user,
            _PREFIX + "UserList": self.users,
            _PREFIX + "RoleGet": self.role,
            _PREFIX + "RoleList": self.roles,
        }

    def _guard(self) -> Guard:
        """@raise EtcdError: users and roles are not those in the store."""
        guard = self.backend.permissions.guard
        if guard is None:
            raise errors.auth_not_enabled()
        if guard.has_file:
            raise errors.accounts_in_file()
        return guard

    # Changes.

    @inlineCallbacks
    def _request_change(
        self,
        make: Callable[[Any], ChangeAccounts],
        response: type[Any],
        request: Any,
        caller: Caller,
    ) -> _Made:
        self._guard()
        command = make(request)
        if command.kind is AccountChange.GRANT_KEYS and command.grant is not None:
            self.backend.check_range(command.grant.keys)
        yield self.backend.linearize(caller, [ADMIN])
        yield from self._propose(command)
        return response(header=self.backend.header())

    def _propose(self, command: ChangeAccounts) -> _Made:
        outcome = yield self.backend.database.write(command)
        check_outcome(outcome)

    @inlineCallbacks
    def add_user(self, request: AuthUserAddRequest, caller: Caller) -> _Made:
        """Add a user."""
        guard = self._guard()
        if not request.name:
            raise errors.user_empty()
        name, secret = _checked(request.name), b""
        yield self.backend.linearize(caller, [ADMIN])
        if not request.options.no_password:
            secret = yield from self._hash(guard, request)
        command = ChangeAccounts(AccountChange.ADD_USER, name, secret=secret)
        yield from self._propose(command)
        return AuthUserAddResponse(header=self.backend.header())

    @inlineCallbacks
    def change_password(
        self, request: AuthUserChangePasswordRequest, caller: Caller
    ) -> _Made:
        """Change a user's password; one that was added without keeps none."""
        guard = self._guard()
        yield self.backend.linearize(caller, [ADMIN])
        secret = yield from self._hash(guard, request)
        name = request.name.encode()
        command = ChangeAccounts(AccountChange.SET_SECRET, name, secret=secret)
        yield from self._propose(command)
        return AuthUserChangePasswordResponse(header=self.backend.header())

    @staticmethod
    def _hash(
        guard: Guard, request: AuthUserAddRequest | AuthUserChangePasswordRequest
    ) -> _Made:
        """The hash of the password in a request."""
        if request.hashedPassword and not request.password:
            text = "etcdserver: hashed passwords are not supported"
            raise EtcdError(Code.INVALID_ARGUMENT, text)
        secret = request.password.encode()
        if len(secret) > MAX_SECRET_BYTES:
            text = f"etcdserver: the password has more than {MAX_SECRET_BYTES} bytes"
            raise EtcdError(Code.INVALID_ARGUMENT, text)
        try:
            hashed = yield guard.hash(secret)
        except TooBusy as error:
            raise limit_errors.exhausted(error.limit, str(error)) from error
        return str(hashed).encode()

    # Tokens.

    @inlineCallbacks
    def authenticate(self, request: AuthenticateRequest, caller: Caller) -> _Made:
        """Exchange a name and a password for a token."""
        guard = self.backend.permissions.guard
        yield self.backend.barrier()  # whatever credentials the caller still sends
        if guard is None or guard.access is None:
            raise errors.auth_not_enabled()
        try:
            yield guard.authenticate(request.name, request.password, caller.address)
        except (TooBusy, TooManyFailures) as error:
            raise limit_errors.exhausted(error.limit, str(error)) from error
        except AccessDenied as error:
            raise errors.authentication_failed() from error
        while not guard.token_key:
            key = guard.entropy(TOKEN_KEY_BYTES)
            command = ChangeAccounts(AccountChange.SET_TOKEN_KEY, secret=key)
            yield from self._propose(command)
        try:
            token = guard.token_of(request.name)
        except KeyError as error:  # deleted meanwhile
            raise errors.authentication_failed() from error
        return AuthenticateResponse(header=self.backend.header(), token=token)

    # Reading.

    @inlineCallbacks
    def _read(self, caller: Caller, **allowed: str) -> _Made:
        """
        The accounts.

        @param allowed: the `user` or the `role` to read, which may be the caller's own.
        @raise EtcdError: the caller may not read that.
        """
        guard = self._guard()
        yield self.backend.linearize(caller, [])
        accounts = self.backend.database.store.accounts
        principal = yield self.backend.permissions.identify(guard, caller)
        name = principal.name
        if name is None or not _owns(accounts, name, **allowed):
            check_all(principal, [ADMIN])
        return accounts

    @inlineCallbacks
    def status(self, request: AuthStatusRequest, caller: Caller) -> _Made:
        """Whether access is restricted; anybody may ask, as in etcd 3.7."""
        self._guard()
        yield self.backend.barrier()
        accounts = self.backend.database.store.accounts
        return AuthStatusResponse(
            header=self.backend.header(),
            enabled=accounts.state.is_enabled,
            authRevision=accounts.state.revision,
        )

    @inlineCallbacks
    def user(self, request: AuthUserGetRequest, caller: Caller) -> _Made:
        """A user's roles."""
        accounts = yield self._read(caller, user=request.name)
        user = accounts.users.get(request.name.encode())
        if user is None:
            raise errors.user_not_found()
        roles = [role.decode() for role in user.roles]
        return AuthUserGetResponse(header=self.backend.header(), roles=roles)

    @inlineCallbacks
    def users(self, request: AuthUserListRequest, caller: Caller) -> _Made:
        """The names of all users."""
        accounts = yield self._read(caller)
        users = [name.decode() for name in sorted(accounts.users)]
        return AuthUserListResponse(header=self.backend.header(), users=users)

    @inlineCallbacks
    def role(self, request: AuthRoleGetRequest, caller: Caller) -> _Made:
        """A role's rights."""
        accounts = yield self._read(caller, role=request.role)
        grants = accounts.roles.get(request.role.encode())
        if grants is None:
            raise errors.role_not_found()
        perm = [
            Permission(
                permType=grant.right,
                key=grant.keys.low,
                range_end=_range_end(grant.keys),
            )
            for grant in grants
        ]
        return AuthRoleGetResponse(header=self.backend.header(), perm=perm)

    @inlineCallbacks
    def roles(self, request: AuthRoleListRequest, caller: Caller) -> _Made:
        """The names of all roles."""
        accounts = yield self._read(caller)
        roles = [name.decode() for name in sorted(accounts.roles)]
        return AuthRoleListResponse(header=self.backend.header(), roles=roles)


def _owns(
    accounts: AccountTable, name: str, user: str | None = None, role: str | None = None
) -> bool:
    """Whether `user` is the user `name`, or has the role `role`."""
    record = accounts.users.get(name.encode())
    has_role = role is not None and record is not None and role.encode() in record.roles
    return name == user or has_role


def _range_end(keys: KeyRange) -> bytes:
    """The inverse of `range_of`."""
    if keys.is_one_key:
        return b""
    return b"\0" if keys.high is None else keys.high
