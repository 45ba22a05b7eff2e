"""
The one place to which every API reports its requests.

::

    HTTP, gateway --+--> Action --> Activity --+--> AuditLog
    gRPC -----------+                          +--> Traffic

The APIs report from their dispatchers, not from their handlers, so a new endpoint or
method is covered without further code.  While there is no audit log and nobody asks for
the traffic, `is_observed` is false and the APIs create no actions.
"""

from __future__ import annotations

from typing import Final

from twisted.internet.interfaces import IReactorTime

from kvdb.api.activity.action import Action, Kind, Result
from kvdb.api.activity.audit import AuditLog
from kvdb.api.activity.traffic import Traffic, Window
from kvdb.core.access.guard import Guard, credentials_of
from kvdb.core.database import Database

_ALWAYS_RECORDED: Final = (Kind.CHANGE, Kind.BACKUP)
_REFUSALS: Final = (Result.DENIED, Result.REFUSED)


class Activity:
    """
    Passes the finished requests of one member to its audit log and its traffic counts.

    @ivar is_observed: whether the APIs must report the requests that begin now.
    @param guard: identifies users; None without access control.
    """

    def __init__(
        self,
        database: Database,
        clock: IReactorTime,
        guard: Guard | None = None,
        audit: AuditLog | None = None,
    ) -> None:
        self._database = database
        self._guard = guard
        self._audit = audit
        self._traffic = Traffic(clock)
        self.is_observed = audit is not None

    def traffic(self, depth: int) -> Window:
        """
        Return the recent traffic by prefixes of `depth` parts, and count it from now on
        if that is not being done yet.
        """
        self.is_observed = True
        return self._traffic.window(depth)

    def finished(self, action: Action) -> None:
        """Record and count a request that has ended; `Action.finish` calls this."""
        kind = action.operation.kind
        if kind is Kind.PROBE:
            return
        audit = self._audit
        if audit is not None and (
            kind in _ALWAYS_RECORDED or action.result in _REFUSALS
        ):
            self._complete(action)
            audit.record(action)
        if self._traffic.windows:
            self._identify(action)
            self._traffic.count(action)
            self.is_observed = audit is not None or bool(self._traffic.windows)

    def _complete(self, action: Action) -> None:
        """Add the user, the revision and the names that are safe to record."""
        self._identify(action)
        if action.revision is None and action.result is Result.OK:
            action.revision = self._database.store.revision
        for field, name in action.names:
            may_exist = action.operation.kind is Kind.CHANGE and (
                action.result not in _REFUSALS
            )
            if may_exist or self._is_account(name):
                action.details[field] = name

    def _identify(self, action: Action) -> None:
        """Find the user of an unauthenticated request, without checking a secret."""
        guard, credentials = self._guard, action.credentials
        if action.user is not None or guard is None or guard.access is None:
            return
        if credentials is not None and b" " not in credentials.strip():
            principal = guard.by_token(credentials.decode("latin-1"))
        else:
            principal = guard.known(credentials, action.certificate_name)
        if principal is not None:
            action.user = principal.name
            return
        shown = None if credentials is None else credentials_of(credentials)
        # A name that is no user's may be a password, or a part of one.
        if shown is not None and shown[0] in guard.access.users:
            action.details["claimed_user"] = shown[0]

    def _is_account(self, name: str) -> bool:
        access = None if self._guard is None else self._guard.access
        accounts, stored = self._database.store.accounts, name.encode()
        return (
            stored in accounts.users
            or stored in accounts.roles
            or (access is not None and name in access.users)
        )
