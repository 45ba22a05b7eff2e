"""
Leases that are kept alive.

Rules:

* A lease counts as lost when it was not renewed in time by this client's clock, counted
  from before the last successful renewal was sent.  The cluster counts from when it
  applies the renewal: so the client knows of the loss before the keys are deleted.
* Whether a lease is lost is read from the clock, because a blocked event loop delays
  timers.  A lease that has once counted as lost stays lost.
* A lease that has used up half of its time when it is confirmed is renewed before it is
  handed out.  An equally slow renewal in the background would come too late.
* A lease is renewed three times per time to live, so it outlasts a failed member.
* A renewal that is slow to be confirmed is not given up.  Another one is sent beside
  it, to the next member, and whichever is confirmed counts.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from typing import Any, Final, Protocol

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from kvdb.client.errors import (
    ClientError,
    LeaseLost,
    NotFound,
    OutcomeUnknown,
    Unavailable,
)
from kvdb.client.logs import logger
from kvdb.client.recipes.tasks import Tasks, sleep

RENEWALS: Final = 3
"""How many times a kept lease is renewed within one time to live."""

RETRIES: Final = 30
"""
A lease's time to live is divided by this number to get the pause after a failed attempt
to guard its key.
"""

RENEWALS_IN_FLIGHT: Final = 9
"""
The most unconfirmed renewals of a lease.  Its time to live is divided by this number to
get the seconds after which another renewal is sent beside an unconfirmed one.
"""

LONGEST_PATIENCE: Final = 3.0
"""The most seconds before another renewal is sent beside an unconfirmed one."""

FIRST_ATTEMPTS: Final = 3
"""The most requests that create or renew a kept lease before its block begins."""

WITHDRAWAL_SECONDS: Final = 300.0
"""
Seconds for which a client tries to withdraw a request in doubt that creates a lease
with keys.  If that request is applied after a longer outage, its keys last until they
expire.
"""

WITHDRAWAL_PAUSE: Final = 0.5
"""Seconds between two calls that withdraw a request in doubt."""

Renew = Callable[[str, float, float], Coroutine[Any, Any, object]]
"""
Renews a lease, given its id, the seconds to wait for a response, and the seconds of
silence after which later requests go to another member.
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

    async def txn_json(
        self, document: Mapping[str, Any], *, idempotency_key: str | None = None
    ) -> object:
        """Run a transaction that is given as a JSON document of the HTTP API."""


class KeptLease:
    """
    A lease that is renewed during an `async with` block.

    @ivar id: sixteen hexadecimal digits; empty before the block if the lease is new.
    @ivar ttl: seconds that the lease lasts after each renewal; 0 before the block if
        the lease already existed.
    """

    def __init__(
        self,
        client: LeaseClient,
        reactor: Any,
        ttl: int,
        lease: str = "",
        *,
        tasks: Tasks | None = None,
        renew: Renew | None = None,
    ) -> None:
        """
        Prepare to keep a lease alive.  Renewals start when the block is entered.

        @param lease: the id of an existing lease, which is not ended after the block.
            Without it, a new lease is created.
        @param tasks: those of the client, among which the lease is ended.
        @param renew: sends a renewal; by default, with `client.renew_within`.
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
        self._doubt = ""  # the idempotency key of a request that may create the lease
        self._is_ending = False  # whether a request that ends the lease was sent
        self._waiting: dict[Deferred[None], None] = {}
        self._over: IDelayedCall | None = None
        self._tasks = tasks or Tasks(reactor, {})
        self._renew: Renew = renew or (
            lambda lease, seconds, _: client.renew_within(lease, seconds)
        )
        self._next_renewal: IDelayedCall | None = None
        self._renewals: dict[Deferred[Any], float] = {}  # in flight, and when sent

    async def __aenter__(self) -> KeptLease:
        try:
            await self._begin(self._create)
        except CancelledError:
            await self.__aexit__(CancelledError)
            raise
        return self

    async def _create(self) -> bool:
        self._expect("", "")
        self._expect(await self._client.create_lease(self.ttl), "")
        return True

    def _expect(self, lease: str, doubt: str) -> None:
        """
        Take `lease` as the id of the new lease, and forget an earlier block's loss.

        @param doubt: the idempotency key of the unconfirmed request that creates it.
        """
        if self._is_own:
            self.id, self._doubt = lease, doubt
            self._is_lost, self._is_reported, self._reason = False, False, ""

    async def _begin(self, create: Callable[[], Awaitable[bool]]) -> None:
        """
        Begin the block.  If that fails, the caller must end it, once.

        @param create: creates a new lease; returns False if nothing is left to do.
        """
        sent = self._reactor.seconds()
        if not self._is_own:
            self.ttl = await self._client.renew_lease(self.id)
        elif not await create():
            return
        for _ in range(FIRST_ATTEMPTS - 1):
            if self._reactor.seconds() - sent <= self.ttl / 2:
                break
            # The time may have gone to a hung member, so that the lease is in fact new.
            # But only a request that is confirmed promptly proves that.
            sent = self._reactor.seconds()
            if not await self._refresh() and not await create():
                return
        self._extend(sent)

    async def _refresh(self) -> bool:
        """Renew the lease before its block begins; False if a new one has ended."""
        try:
            await self._client.renew_lease(self.id)
        except NotFound:
            if not self._is_own:
                raise
            return False
        return True

    async def __aexit__(self, kind: object = None, *_: object) -> None:
        self.stop_renewing()
        if self._is_own and self.id and self.may_exist:
            # A cluster that has not responded is not waited for a second time.
            kind = CancelledError if self._doubt else kind
            await self._tasks.clean_up(self._end(self.id, self._doubt), kind)

    async def _end(self, lease: str, doubt: str = "") -> None:
        if doubt:
            await self._withdraw(lease, doubt)
        with suppress(ClientError):  # the lease expires by itself
            await self._client.end_lease(lease)

    async def _withdraw(self, lease: str, doubt: str) -> None:
        """
        Use up the idempotency key `doubt` of a request that creates `lease` with keys,
        and that may still be on its way.  The later of the two writes is refused.
        """
        # Leases do not age in an outage, so afterwards the key of a failed attempt
        # would keep others from a lock for a whole time to live.
        deadline = self._reactor.seconds() + WITHDRAWAL_SECONDS
        while self._reactor.seconds() < deadline:
            try:
                await self._client.txn_json({"end_lease": lease}, idempotency_key=doubt)
            except (Unavailable, OutcomeUnknown):
                await sleep(self._reactor, WITHDRAWAL_PAUSE)
            except ClientError:
                return  # the request was applied, or the cluster does not know it
            else:
                return

    def stop_renewing(self) -> None:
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
    def _is_open(self) -> bool:
        return self._expiry < math.inf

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
        return min(self.ttl / RENEWALS_IN_FLIGHT, LONGEST_PATIENCE)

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
        waiting, self._waiting = self._waiting, {}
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
        if sent is None:
            return  # it was cancelled
        if not isinstance(outcome, Failure):
            if not self.is_lost:  # or else the lease's users may have seen the loss
                self._extend(sent)
        elif outcome.check(NotFound):
            if not self._is_ending:
                self._lose()
        else:
            outcome.trap(ClientError, CancelledError)
