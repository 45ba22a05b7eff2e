"""
Renews one lease in the background, and knows when it is lost.

Rules:

* A lease counts as lost when it was not renewed in time by this client's clock, counted
  from before the last successful renewal was sent.  The cluster counts from when it
  applies the renewal: so the client knows of the loss before the keys are deleted.
* Whether a lease is lost is read from the clock, because a blocked event loop delays
  timers.  A lease that has once counted as lost stays lost.
* A lease is renewed three times per time to live, so it outlasts a failed member.
* A renewal that is slow to be confirmed is not given up.  Another one is sent beside
  it, to the next member, and whichever is confirmed counts.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from kvdb.client.errors import ClientError, Forbidden, LeaseLost, NotFound, Unauthorized
from kvdb.client.logs import logger

RENEWALS: Final = 3
"""How many times a kept lease is renewed within one time to live."""

RENEWALS_IN_FLIGHT: Final = 9
"""
The most unconfirmed renewals of a lease.  Its time to live is divided by this number to
get the seconds after which another renewal is sent beside an unconfirmed one.
"""

LONGEST_PATIENCE: Final = 3.0
"""The most seconds before another renewal is sent beside an unconfirmed one."""

Renew = Callable[[str, float, float], Coroutine[Any, Any, object]]
"""
Renews a lease, given its id, the seconds to wait for a response, and the seconds of
silence after which later requests go to another member.
"""


class Renewer:
    """
    The renewals of one lease, from `start` to `stop`.

    @ivar id: the lease's id; empty while there is none.
    @ivar ttl: the seconds that the lease lasts after each renewal.
    @ivar expects_end: whether a request that ends the lease was sent, so that a renewal
        which finds no lease reports no loss.
    @ivar waiting: the Deferreds of `when_lost` that have not fired.
    @param on_lost: called when the lease is lost, before those Deferreds fire.
    """

    def __init__(
        self,
        reactor: Any,
        renew: Renew,
        lease: str,
        ttl: int,
        on_lost: Callable[[], None],
    ) -> None:
        self.id = lease
        self.ttl = ttl
        self.expects_end = False
        self.waiting: dict[Deferred[None], None] = {}
        self._reactor = reactor
        self._renew = renew
        self._on_lost = on_lost
        self._slow_until = -math.inf
        self._is_lost = False
        self._is_reported = False  # whether the loss was logged and announced
        self._reason = ""  # given to `mark_lost`
        self._error: BaseException | None = None  # since the last confirmed renewal
        self._expiry = math.inf  # finite only while the lease is being renewed
        self._over: IDelayedCall | None = None
        self._next_renewal: IDelayedCall | None = None
        self._renewals: dict[Deferred[Any], float] = {}  # in flight, and when sent

    def start(self, sent: float, slow_until: float = -math.inf) -> None:
        """
        Begin to renew a lease whose last confirmed request was sent at `sent`.

        @param slow_until: until when the cluster recovers from an outage.  A renewal
            gets twice the time until then, since one beside it may cost a handshake.
        """
        self._slow_until = slow_until
        self._extend(sent)

    def stop(self) -> None:
        """Stop the renewals.  From now on, passing time does not change `is_lost`."""
        self._cancel_timers()
        self._cancel_renewals(math.inf)
        if self.is_lost:
            self._lose()  # the timer may not have had its turn yet
        self._expiry = math.inf

    @property
    def is_lost(self) -> bool:
        """
        Whether the lease has ended, or could not be renewed in time.  The lease of a
        lock is also lost when the lock's key is deleted or replaced.
        """
        # The blocking client reads this from other threads, so no callback runs here.
        if self._reactor.seconds() >= self._expiry:
            self._is_lost = True
        return self._is_lost

    @is_lost.setter
    def is_lost(self, is_lost: bool) -> None:
        self._is_lost = is_lost

    @property
    def is_running(self) -> bool:
        """Whether the renewals were started, and have not been stopped."""
        return self._expiry < math.inf

    @property
    def may_exist(self) -> bool:
        """
        Whether the cluster probably still has the lease: it is not lost, or was only
        given up with `mark_lost`.
        """
        return not self.is_lost or bool(self._reason)

    @property
    def is_overdue(self) -> bool:
        """Whether the lease is lost although no member has refused its renewal."""
        is_refused = isinstance(self._error, NotFound | Forbidden | Unauthorized)
        return not (self.may_exist or is_refused)

    def cause_of_expiry(self) -> str:
        """Return a clause that says why the renewals of a lost lease have failed."""
        return str(self._error or f"no member confirmed a renewal within {self.ttl} s")

    def mark_lost(self, reason: str) -> None:
        """
        Count the lease as lost although it may be alive, and renew it no more.

        @param reason: a clause such as "its key was deleted", for errors and the log.
        """
        if not self.is_lost:
            self._reason = reason
        self._lose()

    def when_lost(self) -> Deferred[None]:
        """
        Return a Deferred that fires when the lease is lost.  The caller may cancel it.
        """
        if self.is_lost:
            return succeed(None)
        waiting = self.waiting
        lost: Deferred[None] = Deferred(lambda one: waiting.pop(one, None))
        waiting[lost] = None
        return lost

    @property
    def seconds_left(self) -> float:
        """The seconds until the lease counts as lost, unless it is renewed first."""
        if self.is_lost or self._expiry == math.inf:
            return 0.0
        return max(0.0, float(self._expiry - self._reactor.seconds()))

    def check(self) -> None:
        """
        Check that the lease is still alive.

        @raise LeaseLost: the lease is lost.
        """
        if self._reason:
            raise LeaseLost(f"lease {self.id} is lost: {self._reason}")
        if self.is_lost:
            raise LeaseLost(
                f"lease {self.id} has ended, or could not be renewed in time",
                hint="Check that a majority of the members is running and reachable.",
            )

    def _extend(self, sent: float) -> None:
        """
        Move the lease's local expiry, and plan the next renewal, after the confirmation
        of a renewal that was sent at the time `sent`.
        """
        self._cancel_timers()
        self._cancel_renewals(sent)
        self._expiry = sent + self.ttl
        due = sent + self.ttl / RENEWALS
        if self._renewals:
            due = max(due, max(self._renewals.values()) + self._patience)
        now = self._reactor.seconds()
        self._over = self._reactor.callLater(max(0.0, self._expiry - now), self._lose)
        self._next_renewal = self._reactor.callLater(max(0.0, due - now), self._send)

    @property
    def _patience(self) -> float:
        usual = min(self.ttl / RENEWALS_IN_FLIGHT, LONGEST_PATIENCE)
        return 2 * usual if self._reactor.seconds() < self._slow_until else usual

    def _cancel_timers(self) -> None:
        for timer in (self._over, self._next_renewal):
            if timer is not None and timer.active():
                timer.cancel()

    def _cancel_renewals(self, until: float) -> None:
        """Cancel the renewals in flight that were sent up to the time `until`."""
        for renewal in [one for one, sent in self._renewals.items() if sent <= until]:
            del self._renewals[renewal]
            renewal.cancel()

    def _lose(self) -> None:
        self._cancel_timers()
        self._cancel_renewals(math.inf)
        self._is_lost = True
        if not self._is_reported:
            self._is_reported = True
            reason = self._reason or "it has ended, or could not be renewed in time"
            logger.warning("lease %s is lost: %s", self.id, reason)
        self._on_lost()
        waiting, self.waiting = self.waiting, {}
        for one in waiting:
            one.callback(None)

    def _send(self) -> None:
        """Send a renewal, and plan another in case that it is not confirmed soon."""
        if self.is_lost:
            self._lose()
            return
        sent, patience = self._reactor.seconds(), self._patience
        renewal = Deferred.fromCoroutine(
            self._renew(self.id, patience * RENEWALS_IN_FLIGHT, patience)
        )
        self._renewals[renewal] = sent
        self._next_renewal = self._reactor.callLater(patience, self._send)
        renewal.addBoth(self._renewal_ended, renewal)

    def _renewal_ended(self, outcome: object, renewal: Deferred[Any]) -> None:
        sent = self._renewals.pop(renewal, None)
        if sent is None:  # it was cancelled
            if (
                isinstance(outcome, Failure)
                and outcome.check(ClientError)
                and self.is_lost
            ):
                self._error = self._error or outcome.value
            return
        self._error = outcome.value if isinstance(outcome, Failure) else None
        if not isinstance(outcome, Failure):
            if not self.is_lost:  # or else the lease's users may have seen the loss
                self._extend(sent)
        elif outcome.check(NotFound):
            if not self.expects_end:
                self._lose()
        else:
            outcome.trap(ClientError, CancelledError)
