"""
Routine renewals of leases wait for a moment, so that they share an entry and its syncs.

A renewal is routine if its client sends it in the background, and so is not held up.

Rules:

* A renewal waits before anything is checked or proposed, and then takes its usual way.
  To the rules of leases, that is a slow network.
* Only a lease that has over half of its TTL left can wait.
* No lease waits before a quarter of its TTL has passed.  Timers renew at a third, so an
  earlier renewal is probably one of a loop, whose waits would end its shortest lease.
* Nothing waits while commits are slow or the member is overloaded.  Renewals share
  commits then anyway, and their clients have less time to spare.
* Followers end their waits together, by the time of day, and the leader when they call
  it.  Clocks that differ cost an entry for each follower, and nothing else.
"""

from __future__ import annotations

import math
from typing import Any, Final, TypeVar

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from kvdb.common.api_limits import ROUTINE_WAIT_SECONDS
from kvdb.core.database import Database

T = TypeVar("T")

SHORTEST_ROUTINE_TTL: Final = 5
"""The shortest TTL, in seconds, of a lease whose renewals can wait."""

MAX_ROUTINE_RENEWALS: Final = 128
"""The most routine renewals that wait on one member.  With so many, all go on."""

FOLLOWERS_SECONDS: Final = 0.005
"""How long the leader waits after one follower's routine renewals for the others'."""

SLOW_COMMIT_SECONDS: Final = 0.1
"""No renewal waits while the commit of another takes, or last took, this long."""


@define(slots=True, eq=False)
class RoutineRenewals:
    """The routine renewals that wait on one member."""

    _database: Database
    _clock: IReactorTime
    _waiting: list[Deferred[None]] = field(factory=list)
    _timer: IDelayedCall | None = None
    _timed_since: float = math.inf
    _was_slow: bool = False

    def can_wait(self, lease_id: int) -> bool:
        """Whether a routine renewal of a lease may wait now."""
        database = self._database
        lease = database.store.leases.by_id.get(lease_id)
        if lease is None or lease.ttl < SHORTEST_ROUTINE_TTL:
            return False
        left = (database.seconds_left(lease_id) or 0.0) / lease.ttl
        is_slow = self._was_slow or self._is_overdue()
        return 0.5 < left < 0.75 and not is_slow and database.may_delay_renewals()

    def wait(self) -> Deferred[None]:
        """Return a Deferred that fires when the waiting renewals go on, in order."""
        over: Deferred[None] = Deferred()
        self._waiting.append(over)
        if len(self._waiting) >= MAX_ROUTINE_RENEWALS:
            self.release()
        elif self._timer is None:
            seconds = ROUTINE_WAIT_SECONDS
            if self._database.can_call_leader():
                seconds -= self._database.agreed_time() % seconds
            self._timer = self._clock.callLater(seconds, self.release)
        return over

    def join_call(self, leases: int) -> Deferred[None] | None:
        """
        On the leader, let the waiting renewals share the entry of a follower's call for
        so many `leases`.  Return that call's wait for the other followers, if any.
        """
        if self._timer is None or leases == 1:  # a single renewal is seldom routine
            self.release()
            return None
        if self._timer.getTime() - self._clock.seconds() > FOLLOWERS_SECONDS:
            self._timer.cancel()
            self._timer = self._clock.callLater(FOLLOWERS_SECONDS, self.release)
        return self.wait()

    def release(self) -> None:
        """Let all waiting renewals go on."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        waiting, self._waiting, self._timer = self._waiting, [], None
        for over in waiting:
            over.callback(None)

    def time(self, commit: Deferred[Any]) -> None:
        """Learn from a `commit` of renewals, which has just begun, how slow it is."""
        if self._timed_since == math.inf:
            self._timed_since = self._clock.seconds()
            # The caller handles its failure.
            _ = commit.addBoth(self._timed)

    def _timed(self, outcome: T) -> T:
        self._was_slow = self._is_overdue() or isinstance(outcome, Failure)
        self._timed_since = math.inf
        return outcome

    def _is_overdue(self) -> bool:
        return self._clock.seconds() - self._timed_since >= SLOW_COMMIT_SECONDS
