"""
Rights of the callers of etcd's API.

The credentials are a token from `Auth/Authenticate`, in the metadata `token` or the
header `Authorization`, which may also be one of HTTP's schemes, as in the HTTP API.
Without either, the common name in the client's certificate is the user, unless there is
an access file.

Rules: rights are checked after a read barrier, so that a member which lags behind does
not grant what was revoked; only stale reads are checked by the rules as they are here.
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
from kvdb.database import Selection
from kvdb.etcd import errors, limit_errors
from kvdb.etcd.calls import Caller
from kvdb.health import Ability, Health
from kvdb.key_range import KeyRange
from kvdb.queries.watch_rights import selection_for


@define(slots=True, eq=False)
class Permissions:
    """
    @ivar guard: checks credentials; None without access control.
    @ivar health: of this member, whose accounts are out of date during a replay.
    """

    guard: Guard | None
    health: Health = field(factory=Health)

    @property
    def is_open(self) -> bool:
        """Whether every client may do everything now."""
        return self.guard is None or self.guard.is_open

    def check(self, caller: Caller, needs: Sequence[Need]) -> Deferred[None] | None:
        """
        Check that a caller has all of these rights.

        @return: None if they are not restricted, or a Deferred that fires if it has.
        @raise EtcdError: through the Deferred.
        """
        guard = self.guard
        if guard is None or guard.confirm is None:
            return self.check_here(caller, needs)
        return guard.confirm().addCallback(lambda _: self.check_here(caller, needs))

    def check_here(
        self, caller: Caller, needs: Sequence[Need]
    ) -> Deferred[None] | None:
        """The same by the rules that this member has: after a barrier, or without."""
        if self.guard is None or self.guard.access is None:
            return None
        if self.health.ruled_out and self.guard.uses_accounts:
            self.health.require(Ability.CHECK_RIGHTS)
        return self.identify(self.guard, caller).addCallback(check_all, needs)

    def identify(self, guard: Guard, caller: Caller) -> Deferred[Principal]:
        """
        Who calls.

        @raise EtcdError: through the Deferred: the credentials are invalid.
        """
        by_header = partial(guard.identify, address=caller.address)
        done: Deferred[Principal] = maybeDeferred(self._find, guard, caller, by_header)
        return done.addErrback(_denied)

    def selection(
        self, caller: Caller, keys: KeyRange, replaced: bool = False
    ) -> Selection:
        """For a watch that lasts while the caller may read these keys."""
        return selection_for(partial(self._known, caller), keys, replaced)

    def _known(self, caller: Caller) -> Principal | None:
        if self.guard is None:
            return UNRESTRICTED
        try:
            found: Principal | None = self._find(self.guard, caller, self.guard.known)
        except errors.EtcdError:
            return None
        return found

    @staticmethod
    def _find(guard: Guard, caller: Caller, by_header: Callable[[bytes], Any]) -> Any:
        metadata = caller.metadata
        token = metadata.get("token") or metadata.get("authorization")
        if token is not None and " " in token.strip():
            return by_header(token.encode("latin-1"))
        if token is not None:
            principal = guard.by_token(token)
            if principal is None:
                raise errors.invalid_auth_token()
            return principal
        name = caller.certificate_name
        if name is None or guard.has_file or guard.access is None:
            return guard.anonymous
        user = guard.access.users.get(name)
        if user is None:
            raise errors.permission_denied()
        return user.principal


def _denied(failure: Failure) -> Failure:
    if isinstance(error := failure.value, TooBusy | TooManyFailures):
        raise limit_errors.exhausted(error.limit, str(error))
    if failure.check(AccessDenied):
        raise errors.invalid_auth_token()
    return failure


def check_all(principal: Principal, needs: Sequence[Need]) -> None:
    """@raise EtcdError: the principal lacks one of these rights."""
    if not all(need.is_met_by(principal) for need in needs):
        raise denial_for(principal)


def denial_for(principal: Principal) -> errors.EtcdError:
    """The error for a client that lacks a right."""
    return errors.user_empty() if principal.name is None else errors.permission_denied()
