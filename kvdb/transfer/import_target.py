"""
Reads and writes the cluster into which `import` copies keys.

Rules:

* A transaction is bounded in keys and bytes; a longer value is written alone.
* A value that either of the cluster's two APIs accepts is written.
* A key is deleted only if it has no lease and has not changed since the import began.
  Any other key belongs to a program that is using the cluster, perhaps as its lock.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final

from attrs import define, field, frozen

from kvdb.client import txn
from kvdb.client.client import MAX_PAGE_KEYS, Client
from kvdb.client.errors import BadRequest, Forbidden, Refused, Unauthorized
from kvdb.client.model import KeyValue, Omitted, Page
from kvdb.client.network.exchange import HTTPRequest
from kvdb.transfer.key_differences import Difference, next_or_none
from kvdb.transfer.key_source import SourceKey

MAX_WRITE_KEYS: Final = 100
"""
The maximum number of keys that `import` writes per transaction.  Members accept 128.
"""

MAX_DELETE_KEYS: Final = 50
"""
The maximum number of keys that `import` deletes per transaction.  Each needs two
conditions, of which members accept 128.
"""

MAX_WRITE_BYTES: Final = 64 << 10
"""
The maximum bytes of keys and values that `import` writes per transaction.  A larger
record is written alone.
"""


@define(slots=True)
class Batch:
    """Collects keys until they fill a transaction of at most `max_keys` keys."""

    max_keys: int = MAX_WRITE_KEYS
    _entries: list[SourceKey] = field(factory=list, init=False)
    _size: int = field(default=0, init=False)

    def add(self, entry: SourceKey) -> Sequence[SourceKey]:
        """Add a key.  If it does not fit, take and return the keys before it."""
        fits = len(self._entries) < self.max_keys
        full = (
            () if fits and self._size + entry.size <= MAX_WRITE_BYTES else self.take()
        )
        self._entries.append(entry)
        self._size += entry.size
        return full

    def take(self) -> Sequence[SourceKey]:
        """Remove and return the keys that were collected."""
        entries, self._entries, self._size = self._entries, [], 0
        return entries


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
        batch = Batch()
        async for entry in source:
            for difference in await self._compare(batch.add(entry)):
                yield difference
        for difference in await self._compare(batch.take()):
            yield difference

    async def _compare(self, entries: Sequence[SourceKey]) -> list[Difference]:
        found: list[object] = [None] * len(entries)
        if entries and all(one.key for one in entries):
            gets = [txn.Get(one.key) for one in entries]
            with suppress(BadRequest):  # a key is too long; `write` finds out which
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
        from kvdb.etcd.messages import TxnRequest  # slow to import, and rarely needed

        with suppress(BadRequest):
            await self._client.txn([], [], [txn.Put(key, b"x" * length)])
            return
        # etcd's API counts the framing of a transaction, but not that of a single put.
        request = TxnRequest()
        put = request.failure.add().request_put
        put.key, put.value = key, bytes(length)
        framing = request.ByteSize() - len(key) - length
        fields = _etcd_put(key, bytes(max(length - framing, 0)))
        await self._call_etcd("txn", {"failure": [{"request_put": fields}]}, length)

    async def write(self, entries: Sequence[SourceKey]) -> dict[bytes, BadRequest]:
        """Write a batch of keys, and return those that were refused, with the error."""
        if len(entries) > 1 and all(one.key for one in entries):
            puts = [txn.Put(one.key, one.value) for one in entries]
            with suppress(BadRequest):  # then write them one by one
                await self._client.txn([], puts)
                return {}
        refused = {}
        for entry in entries:
            try:
                await self._put(entry.key, entry.value)
            except BadRequest as error:
                refused[entry.key] = error
        return refused

    async def _put(self, key: bytes, value: bytes) -> None:
        if not key:
            hint = "Choose a --dest-prefix that is not empty."
            raise BadRequest("the key is empty without its prefix", hint=hint)
        try:
            await self._client.put(key, value)
        except BadRequest as error:
            if error.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                raise
            # etcd's API has a limit of its own, which by default is higher: the largest
            # secrets of Kubernetes lie between the two.
            await self._call_etcd("put", _etcd_put(key, value), len(value))

    async def _call_etcd(self, method: str, fields: object, length: int) -> None:
        """Send a request with a value of `length` bytes to the cluster's etcd API."""
        headers = {"Content-Type": "application/json"}
        body = json.dumps(fields).encode()
        request = HTTPRequest("POST", f"/v3/kv/{method}", body, headers)
        try:
            # The client's own calls bring its endpoints, credentials and retries.  A
            # retry may write the value twice, which leaves the same value.
            await self._client._calls.call(request)
        except BadRequest as error:
            raise BadRequest(
                f"the value has {length} bytes, more than the cluster accepts",
                hint="The limit is the server's --max-request-bytes.",
            ) from error

    async def delete(self, keys: Sequence[bytes], revision: int) -> list[bytes]:
        """
        Delete a batch of keys, and return those that were kept because they have a
        lease or were changed after `revision`.
        """
        if len(keys) > 1:
            # A transaction is refused if its keys have too many bytes of values.
            with suppress(BadRequest, Refused):
                if await self._delete_all(keys, revision):
                    return []
        return [key for key in keys if not await self._delete_all([key], revision)]

    async def _delete_all(self, keys: Sequence[bytes], revision: int) -> bool:
        conditions = []
        for key in keys:
            conditions.append(txn.Compare(key, revision=revision + 1, relation="less"))
            conditions.append(txn.Compare(key, lease="0"))
        result = await self._client.txn(conditions, [txn.Delete(key) for key in keys])
        return result.succeeded


def _etcd_put(key: bytes, value: bytes) -> dict[str, str]:
    return {"key": b64encode(key).decode(), "value": b64encode(value).decode()}


async def _entries(
    first: Page[bytes], later: AsyncIterator[Page[bytes]]
) -> AsyncIterator[KeyValue[bytes]]:
    page: Page[bytes] | None = first
    while page is not None:
        for entry in page.entries:
            yield entry
        page = await next_or_none(later)
