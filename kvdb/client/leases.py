"""
Leases that are kept alive.

Rules:

* A lease counts as lost when it was not renewed in time by this client's clock, counted
  from before the last successful renewal was sent.  The cluster counts from when it
  applies the renewal: so the client knows of the loss before the keys are deleted.
* Whether a lease is lost is read from the clock, because a blocked event loop delays
  timers.  A lease that has once counted as lost stays lost.
* A lease is renewed three times per time to live, so it outlasts a failed member.
"""

from __future__ import annotations

import math
from typing import Any, Final, Protocol

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater

from kvdb.client.errors import ClientError, LeaseLost, NotFound
from kvdb.client.logs import logger

RENEWALS: Final = 3
"""How many times a kept lease is renewed within one time to live."""

RETRIES: Final = 30
"""
A lease's time to live is divided by this number to get the pause after a failed
renewal.
"""


class LeaseClient(Protocol):
    """The methods of `Client` that a `KeptLease` calls."""

    async def create_lease(self, ttl: int) -> str:
        """Create a lease that lasts `ttl` seconds, and return its id."""

    async def renew_within(self, lease: str, seconds: float) -> int:
        """Renew a lease with a timeout of `seconds`, and return its time to live."""

    async def renew_lease(self, lease: str) -> int:
        """Renew a lease; return its ttl."""

    async def end_lease(self, lease: str) -> None:
        """End a lease, which deletes the keys that are attached to it."""


class KeptLease:
    """
    A lease that is renewed during an `async with` block.

    @ivar id: sixteen hexadecimal digits; empty before the block if the lease is new.
    @ivar ttl: seconds that the lease lasts after each renewal; 0 before the block if
        the lease already existed.
    """

    def __init__(
        self, client: LeaseClient, reactor: Any, ttl: int, lease: str = ""
    ) -> None:
        """
        Prepare to keep a lease alive.  Renewals start when the block is entered.

        @param lease: the id of an existing lease, which is not ended after the block.
            Without it, a new lease is created.
        """
        self.id = lease
        self.ttl = ttl
        self._is_lost = False
        self._is_reported = False  # whether the loss was logged and announced
        self._reason = ""  # given to `mark_lost`
        self._expiry = math.inf  # finite only while the lease is being renewed
        self._client = client
        self._reactor = reactor
        self._is_own = not lease
        self._waiting: dict[Deferred[None], None] = {}
        self._over: IDelayedCall | None = None
        self._renewing: Deferred[Any] | None = None

    async def __aenter__(self) -> KeptLease:
        sent = self._reactor.seconds()
        if self._is_own:
            self.id = await self._client.create_lease(self.ttl)
            # Forget the loss of an earlier block's lease.
            self._is_lost, self._is_reported, self._reason = False, False, ""
        else:
            self.ttl = await self._client.renew_lease(self.id)
        self._extend(sent)
        self._renewing = Deferred.fromCoroutine(self._renew())
        self._renewing.addErrback(lambda failure: failure.trap(CancelledError))
        return self

    async def __aexit__(self, *_: object) -> None:
        self.stop_renewing()
        if self._is_own and self.may_exist:
            try:
                await self._client.end_lease(self.id)
            except ClientError:
                pass  # the lease expires by itself

    def stop_renewing(self) -> None:
        """Stop the renewals.  From now on, passing time does not change `is_lost`."""
        if self._renewing is not None:
            self._renewing.cancel()
        if self._over is not None and self._over.active():
            self._over.cancel()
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
    def may_exist(self) -> bool:
        """
        Whether the cluster probably still has the lease: it is not lost, or was only
        given up with `mark_lost`.
        """
        return not self.is_lost or bool(self._reason)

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
        waiting: Deferred[None] = Deferred(lambda one: self._waiting.pop(one, None))
        self._waiting[waiting] = None
        return waiting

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
        Move the lease's local expiry after a renewal that was sent at the time `sent`.
        """
        if self._over is not None and self._over.active():
            self._over.cancel()
        self._expiry = sent + self.ttl
        left = max(0.0, self._expiry - self._reactor.seconds())
        self._over = self._reactor.callLater(left, self._lose)

    def _lose(self) -> None:
        if self._over is not None and self._over.active():
            self._over.cancel()
        self._is_lost = True
        if not self._is_reported:
            self._is_reported = True
            reason = self._reason or "it has ended, or could not be renewed in time"
            logger.warning("lease %s is lost: %s", self.id, reason)
        waiting, self._waiting = self._waiting, {}
        for one in waiting:
            one.callback(None)

    async def _renew(self) -> None:
        regular = pause = self.ttl / RENEWALS
        while True:
            await deferLater(self._reactor, pause)
            if self.is_lost:
                return
            sent = self._reactor.seconds()
            try:
                await self._client.renew_within(self.id, regular)
            except NotFound:
                self._lose()
                return
            except ClientError:
                pause = self.ttl / RETRIES
                continue
            if self.is_lost:
                return  # too late: the lease's users may have seen the loss
            pause = regular
            self._extend(sent)
