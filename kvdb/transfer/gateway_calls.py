"""
What `import` and `rollback` ask of the cluster through etcd's JSON API.

Only that API admits the longest values: its limit is higher by default, and the largest
secrets of Kubernetes lie between the two limits.  It also names the leases of listed
keys in every release, whereas an earlier release's HTTP API omits them, so that a lock
would look like a permanent key.
"""

from __future__ import annotations

from base64 import b64decode
from typing import Any

from kvdb.client.client import Client
from kvdb.client.errors import BadRequest, Compacted, Conflict, UnexpectedResponse
from kvdb.common.names.errors import ErrorName


async def leases_between(
    client: Client, first: bytes, last: bytes, revision: int
) -> dict[bytes, int]:
    """
    Map each key from `first` to `last` that had a lease at `revision` to the lease's
    id.  The range must be short, such as one page of a listing.

    @raise Compacted: that revision was compacted.
    """
    keys = {"key": first, "range_end": last + b"\0"}
    fields = {**keys, "revision": revision, "keys_only": True}
    try:
        found = await client.call_etcd("kv/range", fields, effect="read")
    except BadRequest as error:
        # etcd's API has no HTTP status of its own for this error.
        if error.reason != ErrorName.COMPACTED:
            raise
        raise Compacted(
            f"revision {revision} has been compacted", endpoint=error.endpoint
        ) from error
    try:
        # etcd's ids are signed, and those of the HTTP API are not.
        return {
            b64decode(record["key"]): int(record["lease"]) % 2**64
            for record in found.get("kvs", ())
            if int(record.get("lease", 0))
        }
    except (AttributeError, KeyError, TypeError, ValueError):
        raise UnexpectedResponse("invalid response for the leases of keys") from None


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
