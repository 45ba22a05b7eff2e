"""
`etcdserverpb.Auth`: users, roles and tokens.

Rules:

* If there is an access file, its users can get tokens, and all other methods are
  refused.
* Users may read their own record, and their roles; all else requires the role `root`
  while accounts are enabled.
* An unknown name, a wrong password and a user without a password get the same response,
  so that a client cannot find out which users exist.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from attrs import define
from google.protobuf.message import Message

from kvdb.api.etcd import errors, limit_errors
from kvdb.api.etcd.backend import Backend, range_of
from kvdb.api.etcd.calls import Caller, Services
from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.etcd.messages import (
    AuthDisableResponse,
    AuthEnableRequest,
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
from kvdb.api.etcd.permissions import check_all
from kvdb.api.etcd.services.kv import check_outcome
from kvdb.api.rights.protection import Protection
from kvdb.common.key_range import KeyRange
from kvdb.common.tasks import wait_for
from kvdb.core.access.guard import AccessDenied, Guard, TooBusy, TooManyFailures
from kvdb.core.access.rights import ADMIN
from kvdb.core.access.secrets import MAX_SECRET_BYTES
from kvdb.core.store.access.account_change import (
    AccountChange,
    ChangeAccounts,
    KeyGrant,
    KeyRight,
)
from kvdb.core.store.access.accounts import ROOT, AccountTable
from kvdb.core.store.access.first_enabling import (
    RECORD_ENABLING,
    WAS_ENABLED,
    is_unrecorded,
)
from kvdb.core.store.commands import Reason
from kvdb.core.store.limits import MAX_NAME_BYTES

TOKEN_KEY_BYTES: Final = 32

_RIGHTS: Final = {
    Permission.READ: KeyRight.READ,
    Permission.WRITE: KeyRight.WRITE,
    Permission.READWRITE: KeyRight.READ_WRITE,
}

_PREFIX: Final = "etcdserverpb.Auth/"


def _role_name(name: str) -> bytes:
    """
    Encode the name of an existing role.  The role that kvdb keeps for itself becomes
    the empty name, which no role has.
    """
    encoded = name.encode()
    return b"" if encoded == WAS_ENABLED else encoded


def _user_delete(request: AuthUserDeleteRequest) -> ChangeAccounts:
    return ChangeAccounts(AccountChange.DELETE_USER, request.name.encode())


def _grant_role(request: AuthUserGrantRoleRequest) -> ChangeAccounts:
    name, role = request.user.encode(), _role_name(request.role)
    return ChangeAccounts(AccountChange.GRANT_ROLE, name, role)


def _revoke_role(request: AuthUserRevokeRoleRequest) -> ChangeAccounts:
    name, role = request.name.encode(), request.role.encode()
    return ChangeAccounts(AccountChange.REVOKE_ROLE, name, role)


def _role_add(request: AuthRoleAddRequest) -> ChangeAccounts:
    if not request.name:
        raise errors.role_empty()
    if request.name.encode() == WAS_ENABLED:
        raise EtcdError(Code.INVALID_ARGUMENT, "etcdserver: the role name is reserved")
    return ChangeAccounts(AccountChange.ADD_ROLE, _encode_new_name(request.name))


def _role_delete(request: AuthRoleDeleteRequest) -> ChangeAccounts:
    return ChangeAccounts(AccountChange.DELETE_ROLE, _role_name(request.role))


def _grant_keys(request: AuthRoleGrantPermissionRequest) -> ChangeAccounts:
    if not request.HasField("perm"):
        raise errors.permission_not_given()
    given = request.perm
    keys, right = range_of(given.key, given.range_end), _RIGHTS.get(given.permType)
    is_empty = keys.high is not None and keys.high <= keys.low
    if not given.key or is_empty or right is None:
        raise errors.invalid_auth_management()
    name = _role_name(request.name)
    grant = KeyGrant(keys, right)
    return ChangeAccounts(AccountChange.GRANT_KEYS, name, grant=grant)


def _revoke_keys(request: AuthRoleRevokePermissionRequest) -> ChangeAccounts:
    keys = range_of(request.key, request.range_end)
    name, grant = _role_name(request.role), KeyGrant(keys, KeyRight.READ)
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
"""
The methods of `Auth` that only propose one command.  Each has a function that converts
the request into the command, and the class of its response.
"""


def _encode_new_name(name: str) -> bytes:
    """
    Encode the name of a new user or role as UTF-8.

    @raise EtcdError: the name is longer than `MAX_NAME_BYTES`.
    """
    encoded = name.encode()
    if len(encoded) > MAX_NAME_BYTES:
        text = f"etcdserver: the name has more than {MAX_NAME_BYTES} bytes"
        raise EtcdError(Code.INVALID_ARGUMENT, text)
    return encoded


@define(slots=True, eq=False)
class Auth:
    """
    etcd's service `Auth`, which manages users and roles and issues tokens.

    @ivar protection: whom the member serves without accounts; None for all.
    """

    backend: Backend
    protection: Protection | None = None

    def services(self) -> Services:
        """Return the handlers of the service `Auth`, by the full name of the method."""
        changes = {
            _PREFIX + name: partial(self._request_change, to_command, response)
            for name, (to_command, response) in _CHANGES.items()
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

    def _require_stored_accounts(self) -> Guard:
        """
        Return the `Guard`, which authenticates clients, provided that it takes its
        users and roles from the store.

        @raise EtcdError: the member has no access control, or reads its users from a
            file.
        """
        guard = self.backend.permissions.guard
        if guard is None:
            raise errors.auth_not_enabled()
        if guard.has_file:
            raise errors.accounts_in_file()
        return guard

    # Changes.

    async def _request_change(
        self,
        to_command: Callable[[Any], ChangeAccounts],
        response: Callable[..., Message],
        request: Any,
        caller: Caller,
    ) -> Message:
        guard = self._require_stored_accounts()
        command = to_command(request)
        if command.kind is AccountChange.GRANT_KEYS and command.grant is not None:
            self.backend.check_range(command.grant.keys)
        await self.backend.linearize(caller, [ADMIN])
        if command.kind is AccountChange.DISABLE:
            self._refuse_lockout(caller)
            if guard.has_initial_accounts:
                await self._record_enabling()
        await self._propose(command)
        return response(header=self.backend.header())

    def _refuse_lockout(self, caller: Caller) -> None:
        """Raise `EtcdError` if this member would refuse `caller` without accounts."""
        if self.protection is not None:
            why = self.protection.objection_to_disabling(
                caller.address, caller.has_certificate
            )
            if why:
                raise EtcdError(Code.FAILED_PRECONDITION, why)

    async def _record_enabling(self) -> None:
        """
        Record that accounts were enabled, so that no member with initial accounts takes
        the cluster for a new one after they are disabled.
        """
        database = self.backend.database
        if is_unrecorded(database.store.accounts):
            outcome = await wait_for(database.write(RECORD_ENABLING))
            if outcome.reason is not Reason.ROLE_EXISTS:
                check_outcome(outcome)

    async def _propose(self, command: ChangeAccounts) -> None:
        outcome = await wait_for(self.backend.database.write(command))
        check_outcome(outcome)

    async def add_user(
        self, request: AuthUserAddRequest, caller: Caller
    ) -> AuthUserAddResponse:
        """
        Serve `UserAdd`: create a user, with a password unless the request says not to.
        """
        guard = self._require_stored_accounts()
        if not request.name:
            raise errors.user_empty()
        name, secret = _encode_new_name(request.name), b""
        await self.backend.linearize(caller, [ADMIN])
        if not request.options.no_password:
            secret = await self._hash(guard, request, caller)
        command = ChangeAccounts(AccountChange.ADD_USER, name, secret=secret)
        await self._propose(command)
        return AuthUserAddResponse(header=self.backend.header())

    async def change_password(
        self, request: AuthUserChangePasswordRequest, caller: Caller
    ) -> AuthUserChangePasswordResponse:
        """
        Serve `UserChangePassword`.  A user that was created without a password stays
        without one.  As in etcd, that is no error, unless the call has the metadata
        `kvdb-require-password`.
        """
        guard = self._require_stored_accounts()
        await self.backend.linearize(caller, [ADMIN])
        secret = await self._hash(guard, request, caller)
        name = request.name.encode()
        user = self.backend.database.store.accounts.users.get(name)
        is_futile = user is not None and not user.secret
        if is_futile and caller.metadata.get("kvdb-require-password") is not None:
            raise errors.no_password()
        command = ChangeAccounts(AccountChange.SET_SECRET, name, secret=secret)
        await self._propose(command)
        return AuthUserChangePasswordResponse(header=self.backend.header())

    async def _hash(
        self,
        guard: Guard,
        request: AuthUserAddRequest | AuthUserChangePasswordRequest,
        caller: Caller,
    ) -> bytes:
        """Hash the password in `request`, and return the hash as the store keeps it."""
        if request.hashedPassword and not request.password:
            text = "etcdserver: hashed passwords are not supported"
            raise EtcdError(Code.INVALID_ARGUMENT, text)
        secret = request.password.encode()
        if len(secret) > MAX_SECRET_BYTES:
            text = f"etcdserver: the password has more than {MAX_SECRET_BYTES} bytes"
            raise EtcdError(Code.INVALID_ARGUMENT, text)
        try:
            hashed = await self.backend.wait(guard.hash(secret), caller, [ADMIN])
        except TooBusy as error:
            raise limit_errors.exhausted(error.limit, str(error)) from error
        return str(hashed).encode()

    # Tokens.

    async def authenticate(
        self, request: AuthenticateRequest, caller: Caller
    ) -> AuthenticateResponse:
        """Serve `Authenticate`: exchange a user's name and password for a token."""
        guard = self.backend.permissions.guard
        # The caller's credentials are not checked here: a client that logs in again may
        # still send the token that is no longer valid.
        await self.backend.barrier()
        while True:
            if guard is None or guard.access is None:
                raise errors.auth_not_enabled()
            try:
                await wait_for(
                    guard.authenticate(request.name, request.password, caller.address)
                )
            except (TooBusy, TooManyFailures) as error:
                raise limit_errors.exhausted(error.limit, str(error)) from error
            except AccessDenied as error:
                raise errors.authentication_failed() from error
            if guard.token_key:
                break
            # The first login creates the key that signs tokens.  The key goes through
            # the log, so that every member accepts the tokens of the others.  Then the
            # password is checked again: if it was changed meanwhile, the old one would
            # otherwise earn a token of the new one.
            key = guard.entropy(TOKEN_KEY_BYTES)
            command = ChangeAccounts(AccountChange.SET_TOKEN_KEY, secret=key)
            await self._propose(command)
        token = guard.token_of(request.name)
        return AuthenticateResponse(header=self.backend.header(), token=token)

    async def rotate_key(
        self, request: AuthEnableRequest, caller: Caller
    ) -> AuthEnableResponse:
        """
        Serve kvdb's own call `auth/rotate-key`: discard the key that signs tokens,
        which makes all tokens invalid.  The next login creates a new key.
        """
        self._require_stored_accounts()
        await self.backend.linearize(caller, [ADMIN])
        database = self.backend.database
        accounts = database.store.accounts
        if not accounts.state.is_enabled:
            raise errors.auth_not_enabled()
        # Without this user, the accounts could be disabled but not enabled again.
        root = accounts.users.get(ROOT)
        if root is None or ROOT not in root.roles:
            raise errors.invalid_auth_management()
        # Disabling drops the key, in every release.  A member updates its access rules
        # only after whole entries, so it is never open in between.
        kinds = AccountChange.DISABLE, AccountChange.ENABLE
        outcome = await wait_for(database.write_together([*map(ChangeAccounts, kinds)]))
        check_outcome(outcome)
        return AuthEnableResponse(header=self.backend.header())

    # Reading.

    async def _read_accounts(self, caller: Caller, **allowed: str) -> AccountTable:
        """
        Return the table of users and roles after a read barrier.

        @param allowed: the `user` or the `role` to read.  Callers may read their own
            user and their own roles without being an administrator.
        @raise EtcdError: the caller lacks the permission.
        """
        guard = self._require_stored_accounts()
        await self.backend.linearize(caller, [])
        accounts = self.backend.database.store.accounts
        principal = await self.backend.permissions.identify(guard, caller)
        name = principal.name
        if name is None or not _is_own_account(accounts, name, **allowed):
            check_all(principal, [ADMIN])
        return accounts

    async def status(
        self, request: AuthStatusRequest, caller: Caller
    ) -> AuthStatusResponse:
        """
        Serve `AuthStatus`: report whether authentication is enabled.  Any client may
        ask, as in etcd 3.7.
        """
        self._require_stored_accounts()
        await self.backend.barrier()
        accounts = self.backend.database.store.accounts
        return AuthStatusResponse(
            header=self.backend.header(),
            enabled=accounts.state.is_enabled,
            authRevision=accounts.state.revision,
        )

    async def user(
        self, request: AuthUserGetRequest, caller: Caller
    ) -> AuthUserGetResponse:
        """Serve `UserGet`: return the names of a user's roles."""
        accounts = await self._read_accounts(caller, user=request.name)
        user = accounts.users.get(request.name.encode())
        if user is None:
            raise errors.user_not_found()
        roles = [role.decode() for role in user.roles]
        return AuthUserGetResponse(header=self.backend.header(), roles=roles)

    async def users(
        self, request: AuthUserListRequest, caller: Caller
    ) -> AuthUserListResponse:
        """Serve `UserList`: return the names of all users, sorted."""
        accounts = await self._read_accounts(caller)
        users = [name.decode() for name in sorted(accounts.users)]
        return AuthUserListResponse(header=self.backend.header(), users=users)

    async def role(
        self, request: AuthRoleGetRequest, caller: Caller
    ) -> AuthRoleGetResponse:
        """Serve `RoleGet`: return the ranges of keys that a role may read or write."""
        accounts = await self._read_accounts(caller, role=request.role)
        grants = accounts.roles.get(_role_name(request.role))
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

    async def roles(
        self, request: AuthRoleListRequest, caller: Caller
    ) -> AuthRoleListResponse:
        """Serve `RoleList`: return the names of all roles, sorted."""
        accounts = await self._read_accounts(caller)
        roles = [
            name.decode() for name in sorted(accounts.roles.keys() - {WAS_ENABLED})
        ]
        return AuthRoleListResponse(header=self.backend.header(), roles=roles)


def _is_own_account(
    accounts: AccountTable, name: str, user: str | None = None, role: str | None = None
) -> bool:
    """Whether the user called `name` is `user`, or has been granted `role`."""
    record = accounts.users.get(name.encode())
    has_role = role is not None and record is not None and role.encode() in record.roles
    return name == user or has_role


def _range_end(keys: KeyRange) -> bytes:
    """Return the `range_end` with which etcd's API describes the range `keys`."""
    if keys.is_one_key:
        return b""
    return b"\0" if keys.high is None else keys.high
