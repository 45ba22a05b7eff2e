"""
Authentication and permission checks for the callers of etcd's API.

The credentials are a token from `Auth/Authenticate`, in the metadata `token` or the
header `Authorization`, which may also be one of HTTP's schemes, as in the HTTP API.
Without either, the common name in the client's certificate is the user.

Rules: permissions are checked after a read barrier, so that a member which lags behind
does not grant what was revoked.  Only stale reads are checked without a barrier.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from attrs import define, field
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from kvdb.access.guard import AccessDenied, Guard, TooBusy, TooManyFailures
from kvdb.access.rights import Need
from kvdb.access.rules import UNRESTRICTED, Principal
from kvdb.common.key_range import KeyRange
from kvdb.database import Selection
from kvdb.etcd import errors, limit_errors
from kvdb.etcd.calls import Caller
from kvdb.health import Ability, Health
from kvdb.rights.accounts import require_accounts
from kvdb.rights.watch_rights import selection_for


@define(slots=True, eq=False)
class Permissions:
    """
    Identifies the callers of etcd's API, and checks their permissions.

    @ivar guard: checks credentials; None without access control.
    @ivar health: this member's health, which shows when its users and roles are out of
        date because it is replaying its log.
    """

    guard: Guard | None
    health: Health = field(factory=Health)

    @property
    def is_open(self) -> bool:
        """Whether access is unrestricted now, so that permissions need no check."""
        return self.guard is None or self.guard.is_open

    def check(self, caller: Caller, needs: Sequence[Need]) -> Deferred[None] | None:
        """
        Check that `caller` has all permissions in `needs`, after a read barrier if this
        member's users and roles could be out of date.

        @return: None if access is unrestricted, or else a Deferred that fires if the
            caller has the permissions, and fails with `EtcdError` if not.
        """
        guard = self.guard
        if guard is None or guard.confirm is None:
            return self.check_here(caller, needs)
        return guard.confirm(False).addCallback(
            lambda _: self.check_here(caller, needs)
        )

    def check_here(
        self, caller: Caller, needs: Sequence[Need]
    ) -> Deferred[None] | None:
        """
        Check that `caller` has all permissions in `needs`, by the users and roles that
        this member has now.  Use it after a read barrier, or for a stale read.

        @return: None if access is unrestricted, or else a Deferred that fires if the
            caller has the permissions, and fails with `EtcdError` if not.
        """
        if self.guard is None or self.guard.access is None:
            return None
        require_accounts(self.guard)
        # While the member replays its log, its users and roles are those of the past,
        # and could grant a permission that has since been revoked.
        if self.health.ruled_out and self.guard.uses_accounts:
            self.health.require(Ability.CHECK_RIGHTS)
        return self.identify(self.guard, caller).addCallback(check_all, needs)

    def identify(self, guard: Guard, caller: Caller) -> Deferred[Principal]:
        """
        Find the user whose credentials `caller` has sent.

        @raise EtcdError: through the Deferred, if the credentials are invalid.
        """
        by_header = partial(guard.identify, address=caller.address)
        done: Deferred[Principal] = maybeDeferred(
            self._find_principal, guard, caller, by_header
        )
        if caller.action is not None:
            done.addCallback(caller.action.note_user)
        return done.addErrback(_convert_denial)

    def selection(
        self,
        caller: Caller,
        keys: KeyRange,
        replaced: bool = False,
        *,
        ends_in_outage: bool = True,
    ) -> Selection:
        """
        Build the `Selection` (the description of what a watch receives) for a watch of
        `keys`, with a check that ends the watch when `caller` may no longer read them.

        @param replaced: whether the watch also needs the records that changes replace.
        @param ends_in_outage: see `Selection`.
        """
        client = partial(self._current_principal, caller)
        return selection_for(
            client, keys, replaced, caller.address, caller.connection, ends_in_outage
        )

    def _current_principal(self, caller: Caller) -> Principal | None:
        if self.guard is None:
            return UNRESTRICTED
        try:
            found: Principal | None = self._find_principal(
                self.guard, caller, self.guard.known
            )
        except errors.EtcdError:
            return None
        return found

    @staticmethod
    def _find_principal(
        guard: Guard, caller: Caller, by_header: Callable[[bytes], Any]
    ) -> Any:
        metadata = caller.metadata
        token = metadata.get("token") or metadata.get("authorization")
        # etcd accepts its token after this scheme too.  Such a token has no dot, unlike
        # `Bearer NAME.SECRET`.
        if token is not None and "." not in token:
            token = token.removeprefix("Bearer ")
        # A space marks an HTTP scheme such as `Basic`. etcd's clients send a bare
        # token.
        if token is not None and " " in token.strip():
            return by_header(token.encode("latin-1"))
        if token is not None:
            principal = guard.by_token(token)
            if principal is None:
                raise errors.invalid_auth_token()
            return principal
        name = caller.certificate_name
        principal = guard.by_certificate(name)
        if name is not None and principal.name is None and guard.uses_accounts:
            raise errors.permission_denied()
        return principal


def _convert_denial(failure: Failure) -> Failure:
    if isinstance(error := failure.value, TooBusy | TooManyFailures):
        raise limit_errors.exhausted(error.limit, str(error))
    if failure.check(AccessDenied):
        raise errors.invalid_auth_token()
    return failure


def check_all(principal: Principal, needs: Sequence[Need]) -> None:
    """Raise `EtcdError` unless `principal` has all permissions in `needs`."""
    if not all(need.is_met_by(principal) for need in needs):
        raise denial_for(principal)


def denial_for(principal: Principal) -> errors.EtcdError:
    """
    Build the error for a client that lacks a permission.  As in etcd, a client without
    a user gets "user name is empty", and any other "permission denied".
    """
    return errors.user_empty() if principal.name is None else errors.permission_denied()
