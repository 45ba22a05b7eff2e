"""
The large responses that wait in the state machine of one HTTP/2 connection.

They count among the member's large reads (`kvdb.common.large_reads`), which wait for
them, and not in the quota for unsent responses, which would close the connection.
"""

from __future__ import annotations

from attrs import define, field

from kvdb.common.large_reads import LargeReads, Reader
from kvdb.http2.engine import Engine


@define(slots=True, eq=False)
class HeldResponses:
    """
    Follows the large responses of `_connection` until they are sent.

    @ivar unsent: the bytes that are still to be sent on their streams.
    @ivar _sizes: by stream, the bytes that count as held.  The state machine frees a
        response only when all of it is sent.
    @ivar _moved_at: when a part was last sent; None until the next check of the time.
    """

    _reads: LargeReads
    _connection: Reader
    _engine: Engine
    unsent: int = 0
    _sizes: dict[int, int] = field(factory=dict)
    _moved_at: float | None = None

    def add(self, number: int, length: int) -> bool:
        """Hold the next `length` bytes of stream `number`, if they fit."""
        if not self._reads.hold(self._connection, length):
            return False
        before = self._sizes.get(number, 0)
        if not before:
            self._engine.postpone(number)
        # A stream that is never empty must not keep all its earlier pieces counted.
        left = min(before, self._engine.unsent(number))
        if left < before:
            self._reads.release(self._connection, before - left)
        self._sizes[number] = left + length
        self.unsent += length
        return True

    def recount(self) -> None:
        """Release the responses that have been sent, or whose streams were reset."""
        before, self.unsent = self.unsent, 0
        for number, size in list(self._sizes.items()):
            if left := self._engine.unsent(number):
                self.unsent += left
            else:
                del self._sizes[number]
                self._reads.release(self._connection, size)
        if self.unsent < before:
            self._moved_at = None

    def seconds_unread(self, now: float) -> float:
        """Return for how long nothing of them was sent.  Call this regularly."""
        if self._moved_at is None or not self._sizes:
            self._moved_at = now
        return now - self._moved_at

    def streams(self) -> list[int]:
        """Return the numbers of their streams."""
        return list(self._sizes)

    def drop(self) -> None:
        """Release all responses, because the connection has ended."""
        self._sizes.clear()
        self._reads.release(self._connection)
