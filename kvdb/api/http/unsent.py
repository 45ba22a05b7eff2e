"""
The quota for unsent responses: how many bytes one member holds for slow clients.

A connection is full while its transport holds more than its own bound (64 KiB); it then
takes no requests.  What is written to a full connection counts here until all of it is
sent.  If full connections hold more than the quota in total, those that have
been full for longest are aborted.

Rules:

* The connection that was written to last is not aborted.
* Connections that are not full are not counted; each holds at most its transport's
  bound.

This quota is apart from `kvdb.common.large_reads`, which makes reads wait for room.  It
counts what cannot wait or be made again, such as events and the responses to writes,
so it makes room by aborting.  In one account, a backlog of events would hold up all
large reads, and a burst of those would cut off watches whose clients keep up.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from attrs import define, field

from kvdb.core.telemetry.pools import PoolUse

MAX_UNSENT_BYTES: Final = 64 << 20
"""Bytes of unsent responses that a member holds for all slow clients together."""


class AbortableTransport(Protocol):
    """A transport that `UnsentQuota` can abort in order to free its unsent data."""

    def abortConnection(self) -> None:
        """Close the connection and discard unsent data."""


class FullConnection(Protocol):
    """A connection whose transport holds more unsent data than its buffer's bound."""

    transport: AbortableTransport


@define(slots=True, eq=False)
class UnsentQuota:
    """
    Bounds the memory of responses that slow clients have not read.  A connection counts
    while its transport's send buffer is over its limit.  When the total exceeds
    `max_bytes`, the connections that have counted for longest are aborted.

    @ivar held_bytes: the unsent bytes of all connections that count.
    @param warn: called before a connection is aborted.
    """

    _warn: Callable[[], None]
    held_bytes: int = 0
    max_bytes: int = field(default=MAX_UNSENT_BYTES, kw_only=True)
    _held: dict[FullConnection, int] = field(factory=dict)

    @property
    def is_scarce(self) -> bool:
        """Whether over half of the quota is used, so long responses should wait."""
        return self.held_bytes > self.max_bytes // 2

    def pool_use(self) -> PoolUse:
        """Return the unsent bytes that count, and their limit."""
        return PoolUse(self.held_bytes, self.max_bytes)

    def hold(self, connection: FullConnection, length: int) -> None:
        """
        Count `length` more unsent bytes for `connection`.  While the total of all
        connections exceeds `max_bytes`, abort the other connection that has been
        backed up for longest.
        """
        self._held[connection] = self._held.get(connection, 0) + length
        self.held_bytes += length
        while self.held_bytes > self.max_bytes and len(self._held) > 1:
            oldest = next(one for one in self._held if one is not connection)
            self.release(oldest)
            self._warn()
            oldest.transport.abortConnection()

    def recount(self, connection: FullConnection, length: int) -> None:
        """Set the count of unsent bytes of `connection` to `length`."""
        self.hold(connection, length - self._held.get(connection, 0))

    def release(self, connection: FullConnection) -> None:
        """
        Stop counting the unsent bytes of `connection`, which has sent all its data or
        was lost.
        """
        self.held_bytes -= self._held.pop(connection, 0)
