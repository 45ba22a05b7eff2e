"""
`v3lockpb.Lock`: locks, for clients that do not implement them by themselves.
"""

from __future__ import annotations

from attrs import define

from kvdb.api.etcd.backend import Backend
from kvdb.api.etcd.calls import Caller, Services
from kvdb.api.etcd.errors import Code, EtcdError
from kvdb.api.etcd.messages import (
    LockRequest,
    LockResponse,
    UnlockRequest,
    UnlockResponse,
)
from kvdb.api.etcd.services.queue import Queue
from kvdb.common.key_range import one_key
from kvdb.core.access.rights import reads, writes
from kvdb.core.store.commands import Delete, OutcomeStatus


@define(slots=True, eq=False)
class Locks:
    """etcd's service `Lock`, which gives clients mutual exclusion on a name."""

    backend: Backend

    def services(self) -> Services:
        """Return the handlers of the service `Lock`, by the full name of the method."""
        return {"v3lockpb.Lock/Lock": self.lock, "v3lockpb.Lock/Unlock": self.unlock}

    async def lock(self, request: LockRequest, caller: Caller) -> LockResponse:
        """
        Serve `Lock`: wait until the client holds the lock.  The key in the response
        exists as long as the lock is held, and its create revision is a fencing token.
        """
        queue = Queue(self.backend, request.name)
        needs = [reads(queue.keys), writes(queue.keys)]
        writer = await self.backend.linearize(caller, needs, request.lease)
        place = await queue.join(writer, request.lease)
        await queue.wait(place, caller)
        caller.note_write(place.created)
        return LockResponse(header=self.backend.header(), key=place.key)

    async def unlock(self, request: UnlockRequest, caller: Caller) -> UnlockResponse:
        """Serve `Unlock`: release a lock by deleting the key that `Lock` returned."""
        if not request.key:
            raise EtcdError(Code.UNKNOWN, "etcdserver: key is not provided")
        writer = await self.backend.linearize(caller, [writes(one_key(request.key))])
        outcome = await writer.write(Delete(request.key))
        if outcome.status is OutcomeStatus.NOT_FOUND:
            return UnlockResponse(header=self.backend.header(outcome.absent_at))
        caller.note_write(outcome.revision)
        return UnlockResponse(header=self.backend.header(outcome.revision))
