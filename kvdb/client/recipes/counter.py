"""
The counter: an integer in one key, which is changed with compare-and-set.

Rules, so that no caller starves:

* the additions of one client take turns in the order of their arrival, so only
  different clients can conflict;
* an addition that loses stands back once, and then competes in every round.  Pauses
  that grow would favor the newest addition over the oldest;
* a loser writes as soon as it sees the next change, before the client that made the
  change has read the key again.  At any other moment, a client that adds in a loop has
  a write in flight, and would win every time.
"""

from __future__ import annotations

import re
from collections import deque
from contextlib import suppress
from typing import Final
from weakref import WeakValueDictionary

from kvdb.client import arguments
from kvdb.client.errors import Conflict, OutcomeUnknown
from kvdb.client.network.addresses import Key
from kvdb.client.recipes import retries
from kvdb.client.recipes.context import Context
from kvdb.client.recipes.tasks import Flag, sleep

MAX_MAGNITUDE: Final = 2**63 - 1
"""The largest absolute value of a counter, which other languages can hold too."""

FIRST_PAUSE_WRITES: Final = 32
"""
The longest pause after an addition's first conflict, in durations of its write.  It
leaves the counter to the additions that have waited longer.
"""

LONGEST_PAUSE: Final = 1.0
"""The most seconds that an addition pauses, and then waits for the next change."""

MAX_READS: Final = 100
"""The most reads with which an addition that has lost waits for the next change."""

STALL_SECONDS: Final = 1.0
"""
Seconds without a response to the addition that has the turn, after which those that
wait for theirs check whether the cluster responds.
"""

_INTEGER: Final = re.compile(rb"\s*[-+]?[0-9]{1,19}\s*")


class _Line:
    """
    The additions of one client to one counter that are in progress.

    @ivar turns: a flag for each addition, oldest first, which is set at its turn.
    @ivar responses: how many of their writes the cluster has answered.
    """

    def __init__(self) -> None:
        self.turns: deque[Flag] = deque()
        self.responses = 0


# By the client's id and the counter's key, since programs create a `Counter` for each
# call.  Only additions in progress keep a line alive.
_lines: Final[WeakValueDictionary[tuple[int, bytes], _Line]] = WeakValueDictionary()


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
        line = _lines.setdefault((id(self._context.client), self.key), _Line())
        turn = Flag(self._context.reactor)
        line.turns.append(turn)
        try:
            while line.turns[0] is not turn:
                responses = line.responses
                if not await turn.wait(STALL_SECONDS) and line.responses == responses:
                    # In an outage this raises, so that the timeouts do not add up.
                    await self._read()
            return await self._add_in_turn(amount, line)
        finally:
            line.turns.remove(turn)
            if line.turns:
                line.turns[0].set()

    async def _add_in_turn(self, amount: int, line: _Line) -> int:
        """Add `amount` in competition with other clients, and return the sum."""
        context, pause_writes = self._context, FIRST_PAUSE_WRITES
        value, revision = await self._read()
        while True:
            total = arguments.number(
                "the sum", value + amount, -MAX_MAGNITUDE, MAX_MAGNITUDE
            )
            token, begun = context.client.new_idempotency_key(), context.now()
            try:
                return await self._write(token, total, revision)
            except Conflict:
                seconds = context.now() - begun
            finally:
                line.responses += 1
            # Without a random pause, the losers would always arrive in the same order.
            fraction = int(token[:4], 16) / 0x10000
            longest = min(pause_writes * seconds, LONGEST_PAUSE)
            await sleep(context.reactor, fraction * longest)
            pause_writes = 1
            value, revision = await self._read_next(min(seconds, LONGEST_PAUSE))

    async def _read_next(self, seconds: float) -> tuple[int, int]:
        """Read the value and its revision until they change, or `seconds` pass."""
        end = self._context.now() + seconds
        first = latest = await self._read()
        for _ in range(MAX_READS):
            if latest != first or self._context.now() >= end:
                break
            latest = await self._read()
        return latest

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
