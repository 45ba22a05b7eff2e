"""
The calls of etcd's JSON API that `rollback` makes.

Only that API admits the longest values.  It also names the leases of listed keys in
every release, whereas an earlier release's HTTP API omits them, so that a lock would
look like a permanent key.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from typing import Any

from kvdb.client import model
from kvdb.client.client import Client
from kvdb.client.errors import (
    BadRequest,
    Compacted,
    Conflict,
    UnexpectedResponse,
)
from kvdb.client.network.calls import Attempts
from kvdb.client.network.exchange import HTTPRequest


class _ReadAttempts(Attempts):
    """The attempts of a POST that only reads, and so never has an unknown outcome."""

    @property
    def changes(self) -> bool:
        return False


async def leases_between(
    client: Client, first: bytes, last: bytes, revision: int
) -> dict[bytes, int]:
    """
    Map each key from `first` to `last` that had a lease at `revision` to the lease's
    id.  The range must be short, such as one page of a listing.

    @raise Compacted: that revision was compacted.
    """
    keys = {"key": _base64(first), "range_end": _base64(last + b"\0")}
    request = _request("kv/range", {**keys, "revision": revision, "keys_only": True})
    try:
        response = await client._calls.call(request, _ReadAttempts(request))
    except BadRequest as error:
        # etcd's API has no HTTP status of its own for this error.
        if "compacted" not in str(error):
            raise
        raise Compacted(
            f"revision {revision} has been compacted", endpoint=error.endpoint
        ) from error
    found = model.json_of(response.body, "keys", response.endpoint)
    try:
        # etcd's ids are signed, and those of the HTTP API are not.
        return {
            b64decode(record["key"]): int(record["lease"]) % 2**64
            for record in found.get("kvs", ())
            if int(record.get("lease", 0))
        }
    except (AttributeError, KeyError, TypeError, ValueError):
        raise UnexpectedResponse(
            "invalid response for the leases of keys", endpoint=response.endpoint
        ) from None


async def put_long_value(
    client: Client, key: bytes, value: bytes, lease: int, if_revision: int
) -> None:
    """
    Write a key if it was last changed at `if_revision`, or is absent and that is 0.

    @raise Conflict: the condition does not hold.
    """
    signed_lease = lease - (lease >> 63 << 64)
    put = {"key": _base64(key), "value": _base64(value), "lease": str(signed_lease)}
    compare = {"key": _base64(key), "target": "MOD", "mod_revision": str(if_revision)}
    fields = {"compare": [compare], "success": [{"request_put": put}]}
    response = await client._calls.call(_request("kv/txn", fields))
    result = model.json_of(response.body, "a transaction", response.endpoint)
    if isinstance(result, dict) and result.get("succeeded") is True:
        return
    # etcd's API has no idempotency keys, so a retry fails the condition if an earlier
    # attempt has written the value.
    found = await client.get(key, default=None)
    if found is None or found.value != value:
        raise Conflict("the key has changed", 0 if found is None else found.revision)


def _request(call: str, fields: dict[str, Any]) -> HTTPRequest:
    headers = {"Content-Type": "application/json"}
    return HTTPRequest("POST", f"/v3/{call}", json.dumps(fields).encode(), headers)


def _base64(data: bytes) -> str:
    return b64encode(data).decode()
