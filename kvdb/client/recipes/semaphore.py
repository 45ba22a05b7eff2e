"""
The semaphore: a lock that several contenders can hold at a time.

Contenders create keys as those of a lock do (`kvdb.client.locks`).  A contender holds
the semaphore once fewer than the allowed number of holders have older keys.
"""

from __future__ import annotations

from kvdb.client import arguments
from kvdb.client.locks import CONTENDERS_IN_PAGE, Lock, is_contender
from kvdb.client.network.addresses import Key
from kvdb.client.recipes.context import Context


class Semaphore(Lock):
    """One place in a semaphore, which is acquired, lost and released like a lock."""

    _is_used = True  # an object whose arguments were refused must not warn as unused

    def __init__(self, context: Context, name: Key, holders: int, ttl: int) -> None:
        self._holders = arguments.number("holders", holders, 1)
        self._context = context
        client = context.client
        name = arguments.key_of("name", name)
        super().__init__(client, context.reactor, client.kept_lease(ttl), name)

    async def _next_older(self) -> tuple[bytes, int] | None:
        """
        Return None if this contender has a place.  Otherwise return the contenders'
        prefix, and a revision after which a deletion may make room.

        @raise LeaseLost: this contender's own key is gone.
        """
        self.lease.check()
        older = since = 0
        is_there = False
        pages = self._client.pages(
            self._prefix, keys_only=True, page_keys=CONTENDERS_IN_PAGE
        )
        async for page in pages:
            since = since or page.revision
            for entry in page.entries:
                if entry.key == self.key:
                    is_there = entry.create_revision == self.revision
                elif is_contender(entry.key, self._prefix):
                    older += entry.create_revision < self.revision
        if not is_there:
            raise self._key_lost()
        return None if older < self._holders else (self._prefix, since)

    async def _deletion_of(self, key: bytes, since: int, seconds: float | None) -> None:
        """Wait until any contender leaves, the lease is lost, or `seconds` pass."""
        watch = self._context.client.watch(key, since=since, keys_only=True)
        await self._context.wait_for_deletion(watch, self.lease, seconds)
