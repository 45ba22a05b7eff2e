"""
Writes long values for `import` and `rollback` through etcd's JSON API.

Only that API admits the longest values: its limit is higher by default, and the largest
secrets of Kubernetes lie between the two limits.
"""

from __future__ import annotations

from typing import Any

from kvdb.client.client import Client
from kvdb.client.errors import BadRequest, Conflict


async def put_long_value(
    client: Client, key: bytes, value: bytes, lease: int, if_revision: int | None
) -> None:
    """
    Write a key whose value is too long for the HTTP API.

    @param if_revision: only if the key was last changed at this revision; 0: only if
        it is absent; None: in any case.
    @raise Conflict: the condition does not hold.
    @raise BadRequest: the value is too long for etcd's API too.
    """
    put: dict[str, Any] = {"key": key, "value": value}
    if lease:
        put["lease"] = str(lease - (lease >> 63 << 64))
    if if_revision is None:
        # A retry may write the value twice, which leaves the same value.
        await _send_value(client, "kv/put", put, len(value))
        return
    compare = {"key": key, "target": "MOD", "mod_revision": str(if_revision)}
    fields = {"compare": [compare], "success": [{"request_put": put}]}
    result = await client.call_etcd("kv/txn", fields, effect="repeatable")
    if result.get("succeeded") is True:
        return
    # etcd's API has no idempotency keys, so a retry fails the condition if an earlier
    # attempt has written the value.
    found = await client.get(key, default=None)
    if found is None or found.value != value:
        raise Conflict("the key has changed", 0 if found is None else found.revision)


async def try_long_value(client: Client, key: bytes, length: int) -> None:
    """
    Have the cluster validate a put of `length` bytes.  The put is in the failure branch
    of a transaction without conditions, so it is never applied.

    @raise BadRequest: an unconditional `put_long_value` would be refused.
    """
    # etcd's API counts the framing of a transaction, but not that of a single put.
    put = _field_bytes(len(key)) + _field_bytes(length)
    framing = _field_bytes(_field_bytes(put)) - len(key) - length
    fields = {"key": key, "value": bytes(max(length - framing, 0))}
    await _send_value(client, "kv/txn", {"failure": [{"request_put": fields}]}, length)


def _field_bytes(length: int) -> int:
    """The size of a protobuf field with so many bytes, its tag and its length."""
    return 1 + (length.bit_length() + 6) // 7 + length


async def _send_value(
    client: Client, path: str, fields: dict[str, Any], length: int
) -> None:
    """Make a call with a value of `length` bytes, and explain a refusal."""
    try:
        await client.call_etcd(path, fields, effect="repeatable")
    except BadRequest as error:
        raise BadRequest(
            f"the value has {length} bytes, more than the cluster accepts",
            hint="The limit is the server's --max-request-bytes.",
        ) from error
