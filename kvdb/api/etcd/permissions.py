"""
Authentication and permission checks for the callers of etcd's API.

The credentials are a token from `Auth/Authenticate`, in the metadata `token` or the
header `Authorization`, which may also be one of HTTP's schemes, as in the HTTP API.
Without either, the common name in the client's certificate is the user.

Rules: permissions are checked after a read barrier, so that a member which lags behind
does not grant what was revoked.  Only stale reads, and writes that carry a permit
(`kvdb.api.rights.permits`), are checked without a barrier.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from attrs import define, field
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from kvdb.api.etcd import errors, limit_errors
from kvdb.api.etcd.calls import Caller
from kvdb.api.rights.accounts import require_accounts
from kvdb.api.rights.watch_rights import selection_for
from kvdb.common.key_range import KeyRange
from kvdb.common.tasks import Wait, completion_of, ready, wait_for
from kvdb.core.access.guard import AccessDenied, Guard, TooBusy, TooManyFailures
from kvdb.core.access.rights import Need
from kvdb.core.access.rules import UNRESTRICTED, Principal
from kvdb.core.database import Selection
from kvdb.core.health import Ability, Health

Needs = Callable[[], Sequence[Need]]
"""Returns the permissions that a call requires; not called without access control."""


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
        """Whether access is unrestricted now, so that a write needs no read barrier."""
        return self.guard is None or self.guard.is_open

    async def check(self, caller: Caller, needs: Sequence[Need]) -> None:
        """
        Check that `caller` has all permissions in `needs`, after a read barrier if this
        member's users and roles could be out of date.

        @raise EtcdError: it has not.
        """
        if self.guard is not None and self.guard.confirm is not None:
            await completion_of(self.guard.confirm)
        await wait_for(self.check_here(caller, lambda: needs))

    def check_here(self, caller: Caller, needs: Needs) -> Deferred[None] | None:
        """
        Check that `caller` has all permissions that `needs` returns, by the users and
        roles that this member has now.  Use it after a barrier, or for a stale read.

        @return: None if the caller has them.  Only for a password that is not known
            yet, a Deferred that fires or fails once it is checked.
        @raise EtcdError: the credentials are invalid, or a permission is missing.
        """
        guard = self.guard
        if guard is None or guard.access is None:
            return None
        if guard.awaits_accounts:
            require_accounts(guard)
        # While the member replays its log, its users and roles are those of the past,
        # and could grant a permission that has since been revoked.
        if self.health.ruled_out and guard.uses_accounts:
            self.health.require(Ability.CHECK_RIGHTS)
        found = _identify(guard, caller)
        if isinstance(found, Deferred):
            return found.addCallback(check_all, needs())
        check_all(found, needs())
        return None

    def allowed_for_now(self, caller: Caller, needs: Needs) -> Principal | None:
        """
        Return the user of `caller` if this member's rules allow the call without the
        check of a password.  None refuses nothing, and counts as no failed login.
        """
        if (found := self._current_principal(caller)) is not None:
            for need in needs():
                if not need.is_met_by(found):
                    return None
        return found

    def identify(self, guard: Guard, caller: Caller) -> Wait[Principal]:
        """
        Find the user whose credentials `caller` has sent.

        @raise EtcdError: the credentials are invalid.
        """
        found = _identify(guard, caller)
        return wait_for(found) if isinstance(found, Deferred) else ready(found)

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
            found = _known_principal(self.guard, caller)
        except errors.EtcdError:
            return None
        return found if isinstance(found, Principal) else None


def _identify(guard: Guard, caller: Caller) -> Principal | Deferred[Principal]:
    """Return the user of `caller`, or a Deferred if its password must be checked."""
    found, action = _known_principal(guard, caller), caller.action
    if isinstance(found, Principal):
        return found if action is None else action.note_user(found)
    checking = maybeDeferred(guard.identify, found, caller.address)
    if action is not None:
        checking = checking.addCallback(action.note_user)
    return checking.addErrback(_convert_denial)


def _known_principal(guard: Guard, caller: Caller) -> Principal | bytes:
    """
    Return the user of `caller`, or its header if that has a password to be checked.

    @raise EtcdError: the token is invalid, or the certificate is not a user's.
    """
    metadata = caller.metadata
    token = metadata.get("token") or metadata.get("authorization")
    if token is None:
        name = caller.certificate_name
        principal = guard.by_certificate(name)
        if name is not None and principal.name is None and guard.uses_accounts:
            raise errors.permission_denied()
        return principal
    if " " in token:
        # etcd accepts its token after this scheme too.  Such a token has no dot, unlike
        # `Bearer NAME.SECRET`.
        if "." not in token:
            token = token.removeprefix("Bearer ")
        # A space marks an HTTP scheme such as `Basic`.  etcd's clients send none.
        if " " in token.strip():
            header = token.encode("latin-1")
            return guard.known(header) or header
    if (found := guard.by_token(token)) is None:
        raise errors.invalid_auth_token()
    return found


def _convert_denial(failure: Failure) -> Failure:
    if isinstance(error := failure.value, TooBusy | TooManyFailures):
        raise limit_errors.exhausted(error.limit, str(error))
    if failure.check(AccessDenied):
        raise errors.invalid_auth_token()
    return failure


def check_all(principal: Principal, needs: Sequence[Need]) -> None:
    """Raise `EtcdError` unless `principal` has all permissions in `needs`."""
    for need in needs:
        if not need.is_met_by(principal):
            raise denial_for(principal)


def denial_for(principal: Principal) -> errors.EtcdError:
    """
    Build the error for a client that lacks a permission.  As in etcd, a client without
    a user gets "user name is empty", and any other "permission denied".
    """
    return errors.user_empty() if principal.name is None else errors.permission_denied()
