"""
Notices when a key that stands for ownership, such as a lock's key, is taken away.

A lease can be renewed long after one of its keys was deleted, so renewals alone do not
tell the holder of a lock that another client has acquired the lock.

Rules:

* the key belongs to its owner while it has its original creation revision and is
  attached to the owner's lease.  A new value alone does not end the ownership;
* a watch reports changes at once, and the key is also read while that watch is in doubt
  (`kvdb.client.leased.following`);
* a failed read or watch proves nothing, and is repeated.  During an outage, the lease's
  own timeout ends the ownership.  Only a refusal is logged, and only once;
* the guard needs the right to read its key, and no other.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, Protocol

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from kvdb.client.errors import ClientError, Forbidden, Unauthorized
from kvdb.client.leased.following import Poll, follow
from kvdb.client.leased.renewer import RENEWALS, Renewer
from kvdb.client.logs import logger
from kvdb.client.model import Delete, Event, TxnResult
from kvdb.client.txn import Compare, Get, Operation
from kvdb.client.watch import Watch

WATCH_DELAY_SECONDS: Final = 0.05
"""
Seconds before a guard opens its watch.  A watch needs a connection of its own, which a
lock that is held only for a moment should not pay for.
"""

RETRIES: Final = 30
"""
A lease's time to live is divided by this number to get the pause after a failed attempt
to guard its key.
"""

DELETED: Final = "its key was deleted"
REPLACED: Final = "its key was replaced"


class GuardClient(Protocol):
    """The methods of `Client` that a `KeyGuard` calls."""

    async def txn(
        self,
        compares: Sequence[Compare],
        then: Sequence[Operation],
        otherwise: Sequence[Operation] = ...,
        /,
    ) -> TxnResult: ...

    def watch(self, *, key: bytes, since: int, keys_only: bool) -> Watch: ...


class KeyGuard:
    """
    Marks a lease as lost when a key attached to it is deleted or replaced.

    @param pause: waits for at least the given seconds, before each read or watch.
    """

    def __init__(
        self,
        client: GuardClient,
        reactor: Any,
        lease: Renewer,
        key: bytes,
        create_revision: int,
        pause: Callable[[float], Awaitable[None]],
    ) -> None:
        self._pause = pause
        self._client = client
        self._reactor = reactor
        self._lease = lease
        self._key = key
        self._create_revision = create_revision
        self._was_refused = False
        self._tasks: list[Deferred[Any]] = []

    def start(self) -> None:
        """Guard the key in the background, until `stop` or the loss of the lease."""
        self._tasks = [
            Deferred.fromCoroutine(self._follow()),
            # Stopping is deferred, because the other task may be reporting the loss.
            self._lease.when_lost().addCallback(
                lambda _: deferLater(self._reactor, 0, self.stop)
            ),
        ]
        for task in self._tasks:
            task.addErrback(lambda failure: failure.trap(CancelledError))

    def stop(self) -> None:
        """Stop guarding the key, and close the watch."""
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()

    async def _follow(self) -> None:
        await self._pause(WATCH_DELAY_SECONDS)
        while not self._lease.is_lost:
            is_refused = await self._attempt(self._watch())
            # A right seldom comes back within a moment.
            attempts_per_ttl = RENEWALS if is_refused else RETRIES
            await self._pause(self._lease.ttl / attempts_per_ttl)

    async def _attempt(self, work: Awaitable[object]) -> bool:
        """Wait for `work`, ignore its failure, and return whether it was refused."""
        try:
            await work
        except (Forbidden, Unauthorized) as error:
            if not self._was_refused:
                self._was_refused = True
                logger.warning(
                    "the key of lease %s cannot be read (%s), so its deletion would go"
                    " unnoticed: give this client the right to read it",
                    self._lease.id,
                    type(error).__name__,
                )
            return True
        except ClientError:
            pass
        return False

    async def _watch(self) -> None:
        # Each watch starts from a fresh read, so a compaction hides no deletion.
        since = await self.verify()
        if self._lease.is_lost:
            return
        watch = self._client.watch(key=self._key, since=since, keys_only=True)
        poll = Poll(self._is_taken, self._pause)
        await follow(self._reactor, watch, self._lease, until=self._takes, poll=poll)

    async def _takes(self, event: Event) -> bool:
        """Return whether `event` has taken the key from its owner."""
        if isinstance(event, Delete):
            self._lease.mark_lost(DELETED)
            return True
        return await self._is_taken()

    async def _is_taken(self) -> bool:
        await self.verify()
        return self._lease.is_lost

    async def verify(self) -> int:
        """
        Read the key, and mark the lease as lost if the key is no longer its owner's.
        Return the revision at which the key was read.
        """
        # A listing would need the right to all keys that begin like this one.
        is_ours = [
            Compare(self._key, create_revision=self._create_revision),
            Compare(self._key, lease=self._lease.id),
        ]
        read = await self._client.txn(is_ours, [], [Get(self._key)])
        if not read.succeeded:
            self._lease.mark_lost(DELETED if read.results[0] is None else REPLACED)
        return read.revision
