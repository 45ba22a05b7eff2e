"""
Retrying or withdrawing a write whose outcome is unknown.

The cluster applies a retry once only if it is the same request.  A recipe computes its
request from numbers that it has read, so it keeps those numbers in the idempotency key,
from which it can build the same request again.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from kvdb.client.errors import ClientError, Conflict, OutcomeUnknown
from kvdb.client.network.calls import Calls
from kvdb.client.network.exchange import HTTPRequest
from kvdb.common.json_fields import text_field


def idempotency_key(recipe: str, token: str, *numbers: int) -> str:
    """Return an idempotency key that holds a random `token` and `numbers`."""
    return ":".join((recipe, token, *map(str, numbers)))


def parts_of(recipe: str, error: object) -> tuple[str, list[int]]:
    """
    Return the token and the numbers in the idempotency key of `error`.

    @raise TypeError, ValueError: `error` is not an `OutcomeUnknown` of this recipe.
    """
    if not isinstance(error, OutcomeUnknown):
        kind = type(error).__name__
        raise TypeError(f"retry_of: requires an OutcomeUnknown, not {kind}")
    found = re.fullmatch(recipe + r":(\w+)((?::-?\d+)+)", error.idempotency_key)
    if found is None:
        raise ValueError(f"retry_of: the error does not come from a {recipe}")
    return found[1], [int(number) for number in found[2][1:].split(":")]


@contextmanager
def still_unknown(error: OutcomeUnknown | None) -> Iterator[None]:
    """
    Raise `error` again if the retry in the block fails without settling the outcome.
    The retry's own error would claim that nothing was written.
    """
    try:
        yield
    except ClientError as failure:
        if error is None or isinstance(failure, (Conflict, OutcomeUnknown)):
            raise
        raise OutcomeUnknown(
            f"the outcome of the request is still unknown: {failure}",
            error.idempotency_key,
            endpoint=failure.endpoint,
            hint=failure.hint,
        ) from failure


async def use_up(calls: Calls, key: bytes, headers: Mapping[str, str]) -> bool:
    """
    Use up the idempotency key in `headers`, so that the request in doubt that has it is
    never applied.  Return False if that key was used already.

    The write that uses it changes nothing.

    @param key: any key that the client may read and write.
    """
    # The random number makes the write of another call differ, so only one succeeds.
    unique = {"revision": int.from_bytes(calls.entropy(6), "big")}
    never = {"relation": "less", "version": 0}
    compares = [text_field("key", key) | one for one in (never, unique)]
    body = json.dumps({"if": compares, "then": [text_field("delete", key)]}).encode()
    headers = {**headers, "Content-Type": "application/json"}
    try:
        await calls.call(HTTPRequest("POST", "/_/txn", body, headers))
    except ClientError as error:
        if error.status == 422:
            return False
        raise
    return True
