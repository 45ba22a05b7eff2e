"""The requests with which `history` and `rollback` read a cluster's past."""

from __future__ import annotations

from collections.abc import AsyncIterator
from http import HTTPStatus
from typing import Any

from kvdb.client import model
from kvdb.client.client import MAX_PAGE_KEYS, Client
from kvdb.client.errors import ClientError, Refused, UnexpectedResponse
from kvdb.client.network.addresses import query
from kvdb.client.network.exchange import HTTPRequest


async def changes_of(
    client: Client, key: bytes, before: int | None, page_changes: int, stale: bool
) -> AsyncIterator[model.KeyChange]:
    """
    Yield the changes of `key` before the revision `before`, newest first.

    @param page_changes: how many changes to request at a time.
    """
    while True:
        parameters = {
            "key": key,
            "before": before,
            "limit": min(page_changes, MAX_PAGE_KEYS),
            "consistency": "stale" if stale else None,
        }
        page, endpoint = await _get(client, "/_/history" + query(parameters))
        changes, following = model.history_of(page, endpoint)
        for change in changes:
            yield change
        if following is None:
            return
        if before is not None and following >= before:
            raise UnexpectedResponse(
                "the next page would begin before this one", endpoint=endpoint
            )
        before = following


async def revision_at(client: Client, time_ms: int) -> int:
    """
    Return the revision that the cluster had at a time, in milliseconds since 1970.

    @raise Compacted: the history does not reach back to that time.
    """
    time = f"{time_ms // 1000}.{time_ms % 1000:03}"
    try:
        found, endpoint = await _get(client, "/_/revision" + query({"time": time}))
    except ClientError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        raise Refused(
            "this member's release cannot find the revision at a time",
            endpoint=error.endpoint,
            hint='Upgrade it, or use --revision: "kvdbctl history KEY" shows times.',
        ) from error
    return model.revision_of(found, endpoint)


async def _get(client: Client, target: str) -> tuple[Any, str]:
    """Return the JSON of the response to a GET, and the endpoint that sent it."""
    response = await client._calls.call(HTTPRequest("GET", target))
    endpoint = response.endpoint
    return model.json_of(response.body, "the history", endpoint), endpoint
