"""
Settles a request whose outcome is unknown, before its work is done in another way.

A member that refuses a request until all members are upgraded may only lag behind the
upgrade, so its refusal says nothing about an attempt at another member.  But of two
writes with one idempotency key, the log applies only the first.
"""

from __future__ import annotations

import json

from kvdb.client.errors import ClientError
from kvdb.client.network.calls import Attempts, Calls
from kvdb.client.network.exchange import HTTPRequest
from kvdb.common.json_fields import text_field


async def withdraw(calls: Calls, key: bytes, attempts: Attempts) -> bool:
    """
    Use up the idempotency key of a request, with a write that changes nothing and
    that every release knows.  Return False if the key was used already.

    @param key: any key that the client may read and write.
    @raise OutcomeUnknown: neither is certain.
    """
    # The random number makes the write of another call differ, so only one succeeds.
    unique = {"revision": int.from_bytes(calls.entropy(6), "big")}
    never = {"relation": "less", "version": 0}
    compares = [text_field("key", key) | one for one in (never, unique)]
    body = json.dumps({"if": compares, "then": [text_field("delete", key)]}).encode()
    headers = {**attempts.request.headers, "Content-Type": "application/json"}
    try:
        await calls.call(HTTPRequest("POST", "/_/txn", body, headers))
    except ClientError as error:
        if error.status == 422:
            return False
        raise attempts.given_up() from error
    return True
