"""
The large responses that wait in the state machine of one HTTP/2 connection.

They count among the member's large reads (`kvdb.common.large_reads`), which wait for
them, and not in the quota for unsent responses, which would close the connection.

Rules:

* Small responses overtake large ones.  But if no large one has advanced between two
  checks, the oldest goes first until the next, so none waits for ever.
* A response counts as unread only while its own window is closed, or while nothing
  that is held advances.  One that is queued behind others does not.
"""

from __future__ import annotations

from attrs import define, field

from kvdb.api.http2.engine import Engine
from kvdb.common.large_reads import SMALL_READ_BYTES, LargeReads, Reader


@define(slots=True, eq=False)
class _Held:
    """
    What one stream holds.

    @ivar size: the bytes that count as held.  The state machine frees a response only
        when all of it is sent.
    @ivar unsent: the bytes that were still to be sent at the last count.
    @ivar closed_at: since when its window has been closed, as far as checks have seen.
    @ivar is_large: whether others overtake it, unlike a response of medium size.
    """

    size: int = 0
    unsent: int = 0
    closed_at: float | None = None
    is_large: bool = False


@define(slots=True, eq=False)
class HeldResponses:
    """
    Follows the large responses of `_connection` until they are sent.

    @ivar unsent: the bytes that are still to be sent on their streams.
    @ivar _moved_at: the last check before which a part was sent; None if one was sent
        since the last check.
    @ivar _has_large_moved: whether a large one was among them since the last check.
    @ivar _promoted: the stream that goes first for now; 0 for none.
    """

    _reads: LargeReads
    _connection: Reader
    _engine: Engine
    unsent: int = 0
    _streams: dict[int, _Held] = field(factory=dict)
    _moved_at: float | None = None
    _has_large_moved: bool = False
    _promoted: int = 0

    def add(self, number: int, length: int) -> bool:
        """Hold the next `length` bytes of stream `number`, if they fit."""
        if not self._reads.hold(self._connection, length):
            return False
        held = self._streams.setdefault(number, _Held())
        if length > SMALL_READ_BYTES and not held.is_large:
            held.is_large = True
            self._engine.set_postponed(number, True)
        # A stream that is never empty must not keep all its earlier pieces counted.
        if held.unsent < held.size:
            self._reads.release(self._connection, held.size - held.unsent)
        held.size = held.unsent = held.unsent + length
        self.unsent += length
        return True

    def recount(self) -> None:
        """Release the responses that have been sent, or whose streams were reset."""
        self.unsent = 0
        for number, held in list(self._streams.items()):
            left = min(held.unsent, self._engine.unsent(number))
            if left < held.unsent:
                held.unsent, held.closed_at, self._moved_at = left, None, None
                self._has_large_moved |= held.is_large
            self.unsent += left
            if not left:
                del self._streams[number]
                self._reads.release(self._connection, held.size)

    def is_queued(self, number: int) -> bool:
        """Whether stream `number` holds something, and waits only for other streams."""
        return number in self._streams and self._engine.has_window(number)

    def check(self, now: float, seconds: float) -> list[int]:
        """Return the streams that were unread for `seconds`.  Call this regularly."""
        if self._promoted:
            self._engine.set_postponed(self._promoted, True)
            self._promoted = 0
        if self._moved_at is None or not self._streams:
            self._moved_at = now
        has_large_moved, self._has_large_moved = self._has_large_moved, False
        unread = []
        for number, held in self._streams.items():
            if self._engine.has_window(number):
                held.closed_at, since = None, self._moved_at
                if held.is_large and not (has_large_moved or self._promoted):
                    self._promoted = number
                    self._engine.set_postponed(number, False)
            else:
                if held.closed_at is None:
                    held.closed_at = now
                since = held.closed_at
            if now - since >= seconds:
                unread.append(number)
        return unread

    def drop(self) -> None:
        """Release all responses, because the connection has ended."""
        self._streams.clear()
        self._reads.release(self._connection)
