"""Refuses the gRPC calls of clients that are served only with access control."""

from __future__ import annotations

from typing import NoReturn

from attrs import frozen

from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.http2.stream import Stream
from kvdb.api.rights.accounts import rights_barrier
from kvdb.api.rights.protection import UNPROTECTED_CALLS, Protection
from kvdb.core.access.guard import Guard
from kvdb.core.database import Database


@frozen(slots=True, eq=False)
class Strangers:
    """Applies `protection` to gRPC calls, while `guard` has no access control."""

    database: Database
    guard: Guard
    protection: Protection

    def refusal(self, stream: Stream, method: str) -> EtcdError | None:
        """Return the error for a call of `method` on `stream`, or None to serve it."""
        if self.guard.access is not None or method in UNPROTECTED_CALLS:
            return None
        objection = self.protection.objection(stream.address, stream.has_certificate)
        return EtcdError(Code.PERMISSION_DENIED, objection) if objection else None

    async def confirm(self, refusal: EtcdError) -> NoReturn:
        """
        Raise `refusal` once it is certain that accounts are not enabled.  If they are,
        raise an error after which the client retries.

        @raise DatabaseError: this member cannot find out.
        """
        await rights_barrier(self.database, self.guard, is_urgent=False)
        if self.guard.access is None:
            raise refusal
        raise EtcdError(Code.UNAVAILABLE, "accounts have just been enabled: retry")
