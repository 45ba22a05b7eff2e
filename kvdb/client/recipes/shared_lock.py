"""
The shared lock: readers in the line of an ordinary lock (`kvdb.client.locks`).

A reader marks the value of its key, and holds the lock once all older keys are marked.
Every other contender is a writer, and waits for a reader as it waits for anyone.

Rules:

* a reader waits for the nearest writer ahead, and never for a reader or a younger key;
* a key has its mark from its first write to its last.  So a reader never looks again at
  the readers that it has passed, and finds no key ahead after an ordinary hand-over.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Any, Final

from kvdb.client.leased.key import LeasedKey
from kvdb.client.leases import leased_key
from kvdb.client.locks import Lock, is_contender, is_reader, reader_mark
from kvdb.client.model import KeyValue, Page
from kvdb.client.operations.compound import Done, ListKeys

KEYS_AHEAD: Final = 100
"""How many contenders one request lists while a reader looks for a writer."""


class SharedLock(Lock):
    """A reader's share of a lock, which is acquired, lost and released like a lock."""

    _reads_values = True
    _unpassed = 0  # the newest revision that may have created a writer ahead; 0 for any

    def _mark(self, lease: str) -> bytes:
        return reader_mark(lease)

    def _list_ahead(self, revision: int = 0) -> ListKeys:
        return ListKeys(self._prefix, KEYS_AHEAD, False, "newest", revision)

    def _lists_after_wait(self) -> list[ListKeys]:
        own = ListKeys(self._prefix, 1, False, "newest", self.revision)
        return [own, self._list_ahead(self._unpassed)]

    async def _enter_if_free(self, leased: LeasedKey) -> Done | None:
        # The write has no condition, or readers that arrive together would repeat it.
        # Its key is in vain only if a writer has entered since this look.
        async for page in self._pages(
            await leased.compound.children(self._list_ahead())
        ):
            if not all(map(is_reader, self._contenders(page))):
                return None
        return await self._enter(leased)

    async def _contend(
        self, leased: LeasedKey, deadline: float | None, is_single: bool
    ) -> bool:
        self._unpassed = 0
        return await super()._contend(leased, deadline, is_single)

    def _contenders(self, page: Page[Any]) -> list[KeyValue[Any]]:
        return [one for one in page.entries if is_contender(one.key, self._prefix)]

    async def _next_older(self, listed: Page[Any] | None) -> tuple[bytes, int] | None:
        """
        Return the key of the nearest writer ahead and a revision at which it existed,
        or None if only readers are ahead.

        @raise LeaseLost: this contender's own key is gone.
        """
        while True:
            self.lease.check()
            pages = [page async for page in self._pages(listed)]
            line = [one for page in pages for one in self._contenders(page)]
            own = [one for one in line if one.create_revision == self.revision]
            if not (own and is_reader(own[0])):
                raise self._key_lost()
            newest = self._unpassed or self.revision
            ahead = [one for one in line if one.create_revision <= newest]
            writers = [one for one in ahead if not is_reader(one)]
            if writer := max(writers, key=attrgetter("create_revision"), default=None):
                self._unpassed = writer.create_revision
                return writer.key, pages[0].revision
            if listed is None or len(ahead) < KEYS_AHEAD:
                return None
            self._unpassed = min(one.create_revision for one in ahead)
            compound = leased_key(self.lease).compound
            listed = await compound.children(*self._lists_after_wait())
