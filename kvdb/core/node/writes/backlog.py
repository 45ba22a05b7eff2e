"""
Load shedding: decides which queued writes would miss their deadlines.

A *backlog* is a queueing delay that this member has measured while it was committing.
A wait for an election or during an outage does not count, since it says nothing about
how long the next write will take.

Rules:

* Without a backlog, no write is shed before its deadline.  Clients of etcd do not retry
  a refusal, so a write waits when in doubt.
* Once a write is shed because it would be late, the member counts as overloaded for all
  writes whose timeout is as long or shorter.  While shedding goes on, those may queue
  for only half of their timeout.  Otherwise each would be served at its last moment,
  and the least delay on the way to the client would waste all of the work.  While
  further requests wait unread in the sockets' buffers, such writes are refused at once.
"""

from __future__ import annotations

import math
from typing import Final

from attrs import define

from kvdb.core.node.writes.write_window import WriteWindow

MAX_SLACK_SECONDS: Final = 0.1
"""In a backlog, a write is shed unless one commit latency is left before its deadline,
and as a margin a second one, or this many seconds if that is less."""

ALIKE_FACTOR: Final = 1.25
"""Timeouts of up to this multiple of a shed write's count as equally long, because
calls with the same timeout have used different parts of it before they arrive."""

OVERLOAD_SECONDS: Final = 2.0
"""An overload is over once no write has been shed for this long."""


@define(slots=True, eq=False)
class Backlog:
    """Decides whether to shed the writes of clients that the `WriteWindow` delays."""

    _window: WriteWindow
    _shed_at: float = -math.inf
    _refused_seconds: float = 0.0  # the time of the write that proved the overload

    def is_shedding(self, now: float) -> bool:
        """Whether writes have just been shed because too many are waiting."""
        return now - self._shed_at < OVERLOAD_SECONDS

    def note_shed(self, now: float, seconds: float = 0.0) -> None:
        """
        Record that a write was shed because too many are waiting.

        @param seconds: the write's timeout, if it was shed because that was too short.
        """
        if not self.is_shedding(now):
            self._refused_seconds = 0.0
        self._shed_at = now
        # A write that had only half of its time proves nothing about longer times.
        if not self._is_shedding_for(now, seconds):
            self._refused_seconds = seconds

    def _is_shedding_for(self, now: float, seconds: float) -> bool:
        is_alike = seconds <= ALIKE_FACTOR * self._refused_seconds
        return is_alike and self.is_shedding(now)

    def longest_wait(self, now: float, seconds: float) -> float:
        """Return how long a write with a timeout of `seconds` may stay queued."""
        if self._is_shedding_for(now, seconds):
            seconds /= 2
        latency = self._window.latency
        return seconds - latency - min(latency, MAX_SLACK_SECONDS)

    def refuses(self, now: float, seconds: float, waited: float, work: int) -> bool:
        """
        Whether a new write with a timeout of `seconds` would queue for too long.

        @param waited: the backlog, which is how long the first write has waited.
        @param work: the work of all waiting writes.
        """
        wait = work / self._window.throughput
        if not self._is_shedding_for(now, seconds):
            # The estimate is far too high while a burst arrives, because reading it
            # takes time from the commits.
            wait = min(wait, waited)
        elif self._window.is_trickling(now) and self._window.is_committing(now):
            return True  # it has waited in its socket, and nobody knows how long
        return waited > 0 and wait > self.longest_wait(now, seconds)
