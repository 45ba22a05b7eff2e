"""
Writes that keep a key's lease, for members of release 0.6.0 and earlier.  Only etcd's
API offers that there, as `ignore_lease`.

Rule: that API has no idempotency keys, so a write is never sent again once it may have
been applied.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Mapping
from typing import Any, Final

from kvdb.client.errors import (
    KEY_NOT_FOUND,
    BadRequest,
    Conflict,
    NotFound,
    OutcomeUnknown,
)
from kvdb.client.model import KeyValue, TxnResult
from kvdb.client.network.calls import LOOK_FIRST, Calls
from kvdb.client.operations.gateway import call_gateway
from kvdb.client.txn import Compare, Get, Put, document_of
from kvdb.common.key_range import with_prefix
from kvdb.common.names.errors import ErrorName

_NUMBERS: Final = {
    "revision": ("MOD", "mod_revision"),
    "create_revision": ("CREATE", "create_revision"),
    "version": ("VERSION", "version"),
}
"""The target and the field in etcd's API for each number that a compare can name."""


async def put(
    calls: Calls, key: bytes, value: bytes, if_revision: int | None, if_present: bool
) -> int:
    """Write a key and keep its lease, with the result and errors of `Client.put`."""
    write = [Put(key, value, keep_lease=True)]
    if if_revision is None:
        document = document_of([], write, [])
    else:
        document = document_of([Compare(key, revision=if_revision)], write, [Get(key)])
    try:
        result = await transact(calls, document)
    except BadRequest as error:
        if error.reason != ErrorName.KEY_NOT_FOUND:
            raise
        if if_present:
            raise Conflict(
                "the key does not exist", 0, status=412, reason=error.reason
            ) from error
        raise NotFound(
            KEY_NOT_FOUND, endpoint=error.endpoint, status=404, reason=error.reason
        ) from error
    if result.succeeded:
        return result.revision
    [found] = result.results
    revision = found.revision if isinstance(found, KeyValue) else 0
    raise Conflict(
        "the condition does not hold",
        revision,
        status=412,
        reason=ErrorName.CONDITION_FAILED,
    )


async def transact(calls: Calls, document: Mapping[str, Any]) -> TxnResult:
    """Run the transaction in `document`, which comes from `document_of`."""
    fields = {
        "compare": [_compare(one) for one in document["if"]],
        "success": [_operation(one) for one in document["then"]],
        "failure": [_operation(one) for one in document["else"]],
    }
    content = await call_gateway(calls, "kv/txn", fields, "once")
    try:
        revision = int(content["header"]["revision"])
        results = [_result(one, revision) for one in content.get("responses", ())]
    except (AttributeError, KeyError, TypeError, ValueError):
        raise OutcomeUnknown(
            "the outcome of the request is unknown: the response is invalid",
            hint=LOOK_FIRST,
        ) from None
    return TxnResult(content.get("succeeded") is True, revision, results)


def _bytes(item: Mapping[str, Any], name: str) -> bytes | None:
    if name in item:
        return str.encode(item[name])
    encoded = item.get(name + "_base64")
    return None if encoded is None else b64decode(encoded)


def _keys(item: Mapping[str, Any], of_key: str, of_prefix: str) -> dict[str, Any]:
    prefix = _bytes(item, of_prefix)
    if prefix is None:
        return {"key": _bytes(item, of_key)}
    # In etcd's API, a zero byte stands for the missing bound of a range.
    return {"key": prefix or b"\0", "range_end": with_prefix(prefix).high or b"\0"}


def _signed(lease: str) -> str:
    number = int(lease, 16)
    return str(number - (number >> 63 << 64))


def _compare(item: Mapping[str, Any]) -> dict[str, Any]:
    fields = _keys(item, "key", "prefix")
    fields["result"] = item.get("relation", "equal").upper()
    if "exists" in item:
        relation = "GREATER" if item["exists"] else "EQUAL"
        return fields | {"target": "CREATE", "create_revision": "0", "result": relation}
    if "lease" in item:
        return fields | {"target": "LEASE", "lease": _signed(item["lease"])}
    for name, (target, operand) in _NUMBERS.items():
        if name in item:
            return fields | {"target": target, operand: str(item[name])}
    return fields | {"target": "VALUE", "value": _bytes(item, "value")}


def _operation(item: Mapping[str, Any]) -> dict[str, Any]:
    if key := _bytes(item, "get"):
        return {"request_range": {"key": key}}
    if key := _bytes(item, "put"):
        write = {
            "key": key,
            "value": _bytes(item, "value"),
            "lease": _signed(item.get("lease", "0")),
            "ignore_lease": item.get("keep_lease", False),
        }
        return {"request_put": write}
    return {"request_delete_range": _keys(item, "delete", "delete_prefix")}


def _result(item: Mapping[str, Any], revision: int) -> int | KeyValue[bytes] | None:
    if "response_put" in item:
        return revision
    if "response_delete_range" in item:
        return int(item["response_delete_range"].get("deleted", 0))
    for record in item["response_range"].get("kvs", ()):
        lease = int(record.get("lease", 0)) % 2**64
        return KeyValue(
            b64decode(record["key"]),
            b64decode(record.get("value", "")),
            int(record["create_revision"]),
            int(record["mod_revision"]),
            int(record["version"]),
            f"{lease:016x}" if lease else None,
        )
    return None
