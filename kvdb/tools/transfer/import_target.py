"""Reads the cluster into which `import` copies keys, and tries its limits."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Final

from attrs import define, field, frozen

from kvdb.client import txn
from kvdb.client.client import MAX_PAGE_KEYS, Client
from kvdb.client.errors import BadRequest, Forbidden, Unauthorized
from kvdb.client.model import KeyValue, Omitted, Page
from kvdb.tools.transfer.gateway_calls import try_long_value
from kvdb.tools.transfer.key_differences import Difference, next_or_none
from kvdb.tools.transfer.key_source import SourceKey
from kvdb.tools.transfer.writer import MAX_WRITE_BYTES, Batch

MAX_LOOKUP_BYTES: Final = 768 << 10
"""
The most bytes of a source's keys and values that `import` compares with one page of the
cluster's keys.  It is less than a page, so that values may have been longer there.
"""

_MIN_LISTED_KEYS: Final = 4
"""Fewer keys are read singly, since a page may hold other keys with long values."""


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

    async def revision(self) -> int:
        """Return the cluster's revision, by a linearizable read that needs no key."""
        return (await self._client.txn([], [])).revision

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
        Compare each key of `source`, which is in byte order, with the cluster's.  Not
        all of the cluster's keys are read, so surplus keys cannot be found in this way.
        """
        lookup = _Lookup(self._client)
        batch: Batch[SourceKey] = Batch(MAX_PAGE_KEYS, MAX_LOOKUP_BYTES)
        async for entry in source:
            if entries := batch.add(entry):
                async for difference in lookup.compare(entries):
                    yield difference
        async for difference in lookup.compare(batch.take()):
            yield difference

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


@define(slots=True)
class _Lookup:
    """
    Reads the cluster's records of given keys: from one page of a list as far as that
    reaches, since a page costs far less than a get for each key, and the rest by gets.
    """

    _client: Client
    _may_list: bool = field(default=True, init=False)

    async def compare(self, entries: Sequence[SourceKey]) -> AsyncIterator[Difference]:
        """Compare `entries`, which are in byte order, with the cluster's keys."""
        page = await self._page(entries)
        listed = {} if page is None else {one.key: one for one in page.entries}
        rest: Batch[SourceKey] = Batch()
        for one in entries:
            if page is not None and (page.next is None or one.key < page.next):
                yield Difference(one.key, one, listed.get(one.key))
            else:
                for difference in await self._get(rest.add(one)):
                    yield difference
        for difference in await self._get(rest.take()):
            yield difference

    async def _page(self, entries: Sequence[SourceKey]) -> Page[bytes] | None:
        """Return the page that begins at the first of `entries`, if it can be had."""
        if not self._may_list or len(entries) < _MIN_LISTED_KEYS:
            return None
        first = entries[0].key
        prefix = os.path.commonprefix([first, entries[-1].key])  # noqa: RUF071
        pages = self._client.pages(prefix, start=first or None, page_keys=len(entries))
        try:
            return await anext(pages)
        except (Forbidden, Unauthorized):
            # A user needs permissions only for the keys that the source has.
            self._may_list = False
        except BadRequest:
            pass  # the first key is too long, as a key or for a URL
        return None

    async def _get(self, entries: Sequence[SourceKey]) -> list[Difference]:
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


async def _entries(
    first: Page[bytes], later: AsyncIterator[Page[bytes]]
) -> AsyncIterator[KeyValue[bytes]]:
    page: Page[bytes] | None = first
    while page is not None:
        for entry in page.entries:
            yield entry
        page = await next_or_none(later)
