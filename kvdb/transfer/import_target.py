"""Reads the cluster into which `import` copies keys, and tries its limits."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress

from attrs import frozen

from kvdb.client import txn
from kvdb.client.client import MAX_PAGE_KEYS, Client
from kvdb.client.errors import BadRequest, Forbidden, Unauthorized
from kvdb.client.model import KeyValue, Omitted, Page
from kvdb.transfer.gateway_calls import try_long_value
from kvdb.transfer.key_differences import Difference, next_or_none
from kvdb.transfer.key_source import SourceKey
from kvdb.transfer.writer import MAX_WRITE_BYTES, Batch


@frozen(slots=True)
class Listing:
    """
    The keys of the cluster that have a prefix, in byte order.

    @ivar revision: the cluster's revision when the listing began.
    """

    revision: int
    is_empty: bool
    entries: AsyncIterator[KeyValue[bytes]]


@frozen(slots=True)
class ImportTarget:
    """The cluster into which `import` copies keys."""

    _client: Client

    async def listing(self, prefix: bytes) -> Listing:
        """
        Begin to list the keys with `prefix`.  Later pages are read at later revisions,
        so that a long import does not fail when the history is compacted.

        @raise Forbidden, Unauthorized: the user may not read all of these keys.
        """
        pages = self._client.pages(prefix, page_keys=MAX_PAGE_KEYS)
        first = await anext(pages)
        return Listing(first.revision, not first.entries, _entries(first, pages))

    async def look_up(
        self, source: AsyncIterator[SourceKey]
    ) -> AsyncIterator[Difference]:
        """
        Compare each key of `source` with the cluster's, without listing the cluster's
        keys.  Surplus keys cannot be found in this way.
        """
        batch: Batch[SourceKey] = Batch()
        async for entry in source:
            for difference in await self._compare(batch.add(entry)):
                yield difference
        for difference in await self._compare(batch.take()):
            yield difference

    async def _compare(self, entries: Sequence[SourceKey]) -> list[Difference]:
        found: list[object] = [None] * len(entries)
        if entries and all(one.key for one in entries):
            gets = [txn.Get(one.key) for one in entries]
            with suppress(BadRequest):  # a key is too long; the writer finds out which
                found = list((await self._client.txn([], gets)).results)
            for index, get in enumerate(gets):
                if isinstance(found[index], Omitted):  # the response was full
                    [found[index]] = (await self._client.txn([], [get])).results
        return [
            Difference(one.key, one, here if isinstance(here, KeyValue) else None)
            for one, here in zip(entries, found, strict=True)
        ]

    async def refusal(self, entry: SourceKey) -> str | None:
        """
        Return why the cluster would refuse `entry` as too long, or None if it would
        not.  No key is changed.
        """
        try:
            # Permissions are left to the import itself, so a reader can do a dry run.
            with suppress(Forbidden, Unauthorized):
                await self._client.txn([], [txn.Get(entry.key)])
                if entry.size > MAX_WRITE_BYTES:
                    await self._try_value(entry.key, len(entry.value))
        except BadRequest as error:
            if len(entry.key) > MAX_WRITE_BYTES:  # even the request may be too long
                return f"the key has {len(entry.key)} bytes, too many for the cluster"
            return str(error).replace("then, item 1: get ", "the key ")
        return None

    async def _try_value(self, key: bytes, length: int) -> None:
        """
        Have the cluster validate a put of `length` bytes.  The put is in the failure
        branch of a transaction without conditions, so it is never applied.
        """
        try:
            await self._client.txn([], [], [txn.Put(key, b"x" * length)])
        except BadRequest:
            await try_long_value(self._client, key, length)


async def _entries(
    first: Page[bytes], later: AsyncIterator[Page[bytes]]
) -> AsyncIterator[KeyValue[bytes]]:
    page: Page[bytes] | None = first
    while page is not None:
        for entry in page.entries:
            yield entry
        page = await next_or_none(later)
