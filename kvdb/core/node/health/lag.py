"""
Measures whether a member keeps up with its cluster.

A member cannot tell from what it receives how old that is: messages may have waited in
any buffer on their way, and those that would show its lag may not arrive at all.  So it
makes a linearizable read of its own once in each election timeout.  That read completes
when the member has applied all that the cluster had committed, and its duration is the
member's lag, whether the cause is a link, a disk or the CPU.

Rules:

* a member is behind until a read shows that it is not;
* time without a leader does not count, since nothing is known to be committed then.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define
from twisted.internet.defer import Deferred

from kvdb.common.tasks import detach

BEHIND_PATIENCE: Final = 5
"""The number of election timeouts within which a member must apply a committed entry.
A slower member reports itself as unhealthy, with the condition `BEHIND`.  If the
request timeout is longer, a member that still applies entries gets that long, because
it would otherwise refuse reads that it could complete in time."""


@define(slots=True, eq=False)
class Lag:
    """
    Detects that this member misses, or is late with, the changes that its cluster
    commits.

    @ivar read_barrier: starts a linearizable read.
    @ivar election_ticks: the ticks of an election timeout.
    @ivar request_ticks: the ticks of the request timeout.
    @ivar is_behind: whether the lag has reached both `BEHIND_PATIENCE` and the request
        timeout.
    """

    read_barrier: Callable[[], Deferred[None]]
    election_ticks: int
    request_ticks: int
    is_behind: bool = False
    _ticks: int = 0
    _next_read: int = 0
    _is_reading: bool = False
    _unconfirmed_since: int | None = None  # includes reads that have timed out

    def ticked(self, ticks: int = 1) -> None:
        """Note that `ticks` ticks have passed while this member knows a leader."""
        self._ticks += ticks
        if not self._is_reading and (self.is_behind or self._ticks >= self._next_read):
            self._read()
        if self._unconfirmed_since is not None:
            self.is_behind |= self._is_overdue(self._unconfirmed_since)

    def _read(self) -> None:
        self._is_reading = True
        self._next_read = self._ticks + self.election_ticks
        if self._unconfirmed_since is None:
            self._unconfirmed_since = self._ticks
        detach(
            self.read_barrier().addCallbacks(
                self._confirmed, self._failed, callbackArgs=(self._ticks,)
            )
        )

    def _confirmed(self, _: None, began: int) -> None:
        self._is_reading = False
        self._unconfirmed_since = None
        self.is_behind = self._is_overdue(began)

    def _failed(self, _: object) -> None:
        self._is_reading = False

    def _is_overdue(self, since: int) -> bool:
        patience = max(BEHIND_PATIENCE * self.election_ticks, self.request_ticks)
        return self._ticks - since >= patience
