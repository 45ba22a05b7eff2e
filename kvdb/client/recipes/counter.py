"""The counter: an integer in one key, which is changed with compare-and-set."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

from kvdb.client import arguments
from kvdb.client.errors import Conflict, OutcomeUnknown
from kvdb.client.network.addresses import Key
from kvdb.client.recipes import retries
from kvdb.client.recipes.context import Context

MAX_MAGNITUDE: Final = 2**63 - 1
"""The largest absolute value of a counter, which other languages can hold too."""

_INTEGER: Final = re.compile(rb"\s*[-+]?[0-9]{1,19}\s*")


class Counter:
    """
    An integer that any number of clients change atomically.  It is stored as decimal
    text, and a missing key counts as 0.

    @ivar key: the counter's key.
    """

    def __init__(self, context: Context, key: Key) -> None:
        self.key = arguments.key_of("key", key)
        self._context = context

    async def get(self) -> int:
        """
        Return the counter's value.

        @raise ValueError: the key holds something other than an integer.
        """
        value, _ = await self._read()
        return value

    async def add(
        self, amount: int = 1, *, retry_of: OutcomeUnknown | None = None
    ) -> int:
        """
        Add `amount`, which may be negative, and return the counter's new value.

        @param retry_of: the error of the latest attempt at this same addition.  The
            addition is then applied once in total.
        @raise OutcomeUnknown: the addition may have been applied, or may yet be.
        @raise ValueError: the key holds something other than an integer, or the sum
            would be out of range.
        """
        amount = arguments.number("amount", amount, -MAX_MAGNITUDE, MAX_MAGNITUDE)
        if retry_of is not None:
            token, (total, revision) = retries.parts_of("counter", retry_of)
            with suppress(Conflict), retries.still_unknown(retry_of):
                return await self._write(token, total, revision)
        conflicts = 0
        while True:
            value, revision = await self._read()
            total = arguments.number(
                "the sum", value + amount, -MAX_MAGNITUDE, MAX_MAGNITUDE
            )
            token = self._context.client.new_idempotency_key()
            with suppress(Conflict):
                return await self._write(token, total, revision)
            # Random pauses keep competing clients from colliding again.
            await self._context.pause(conflicts)
            conflicts += 1

    async def _read(self) -> tuple[int, int]:
        found = await self._context.client.get(self.key, default=b"0")
        if _INTEGER.fullmatch(found.value) is None:
            raise ValueError(f"the value of {self.key!r} is not a 64-bit integer")
        return int(found.value), found.revision

    async def _write(self, token: str, total: int, revision: int) -> int:
        key = retries.idempotency_key("counter", token, total, revision)
        await self._context.client.compare_and_set(
            self.key, b"%d" % total, revision, idempotency_key=key
        )
        return total
