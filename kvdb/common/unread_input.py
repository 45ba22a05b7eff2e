"""
Notices requests that pile up in a socket, where a member cannot time or shed them.

A request that has waited there looks new when it is read, although its client may have
left.  Reading a write costs a fraction of applying it.  So a member whose input piles
up applies fewer writes until it has caught up, which moves the wait to the queue of
proposals (`kvdb.core.node.writes.proposals`).
"""

from __future__ import annotations

import select
import socket
from collections.abc import Callable
from typing import Any, Final

from attrs import define
from twisted.internet.interfaces import IReactorTime

PILE_UP_SECONDS: Final = 0.05
"""Input piles up if every read of one socket has left some unread for this long."""

MIN_WRITE_SHARE: Final = 0.25
"""A pile-up is reported only if more than this share of its requests may write.  Reads
cannot be shed, so a flood of them would hold back other clients' writes to its end."""


def has_input(transport: Any) -> bool:
    """Whether the socket of `transport` has unread data; False if it has no socket."""
    try:
        return bool(transport.getHandle().recv(1, socket.MSG_PEEK))
    except (AttributeError, OSError):
        return False


def is_readable(listener: socket.socket) -> bool:
    """Whether a connection waits to be accepted from a listening socket."""
    return _has_event(listener, select.POLLIN)


def has_hung_up(connection: socket.socket) -> bool:
    """Whether the other side has closed `connection`, even behind unread data."""
    # Only Linux reports an orderly close before the data is read.
    return _has_event(connection, getattr(select, "POLLRDHUP", select.POLLHUP))


def _has_event(polled: socket.socket, event: int) -> bool:
    poll = select.poll()
    poll.register(polled, event)
    return bool(poll.poll(0))


@define(slots=True, eq=False)
class UnreadInput:
    """
    Tracks for how long one socket has had more input than the member has read.

    @ivar is_behind: whether the last read has left input unread.
    @ivar is_pile_of_reads: whether input piles up in which few requests may write.
    @param report: called with True after each read or turn while input piles up, and
        with False once the member has caught up.
    """

    _clock: IReactorTime
    _report: Callable[[bool], None]
    is_behind: bool = False
    is_pile_of_reads: bool = False
    _since: float = 0.0
    _has_reported: bool = False
    _requests: int = 0
    _writes: int = 0

    def count_request(self, *, may_write: bool) -> None:
        """Count a request that has begun while `is_behind` was true."""
        self._requests += 1
        if may_write:
            self._writes += 1

    def was_postponed(self) -> None:
        """Record that a part of what was read has to wait for a later turn."""
        # A report soon lapses, and a busy member takes longer than that for one read.
        if self._has_reported and not self.is_pile_of_reads:
            self._report(True)

    def was_read(self, *, has_more: bool) -> None:
        """Record a read, and whether it has left input unread."""
        was_behind, self.is_behind = self.is_behind, has_more
        if not has_more:
            self.is_pile_of_reads = False
            if self._has_reported:
                self._has_reported = False
                self._report(False)
        elif not was_behind:
            self._since, self._requests, self._writes = self._clock.seconds(), 0, 0
        elif self._clock.seconds() - self._since >= PILE_UP_SECONDS:
            self.is_pile_of_reads = self._writes <= MIN_WRITE_SHARE * self._requests
            if not self.is_pile_of_reads:
                self._has_reported = True
                self._report(True)
