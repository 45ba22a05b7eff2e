"""
Leases that are kept alive.

Rules:

* A lease counts as lost when it was not renewed in time by this client's clock, counted
  from before the last successful renewal was sent.  The cluster counts from when it
  applies the renewal: so the client knows of the loss before the keys are deleted.
* A lease is renewed three times per time to live, so it outlasts a failed member.
"""

from __future__ import annotations

from typing import Any, Final, Protocol

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater

from kvdb.client.errors import ClientError, LeaseLost, NotFound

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
    @ivar is_lost: whether the lease has ended, or could not be renewed in time.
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
        self.is_lost = False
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
            self.is_lost = False  # that was the lease of an earlier block
        else:
            self.ttl = await self._client.renew_lease(self.id)
        self._extend(sent)
        self._renewing = Deferred.fromCoroutine(self._renew())
        self._renewing.addErrback(lambda failure: failure.trap(CancelledError))
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._renewing is not None:
            self._renewing.cancel()
        if self._over is not None and self._over.active():
            self._over.cancel()
        if self._is_own and not self.is_lost:
            try:
                await self._client.end_lease(self.id)
            except ClientError:
                pass  # the lease expires by itself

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
        if self._over is None or not self._over.active():
            return 0.0
        return max(0.0, float(self._over.getTime() - self._reactor.seconds()))

    def check(self) -> None:
        """
        Check that the lease is still alive.

        @raise LeaseLost: the lease is lost.
        """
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
        left = max(0.0, sent + self.ttl - self._reactor.seconds())
        self._over = self._reactor.callLater(left, self._lose)

    def _lose(self) -> None:
        if self._over is not None and self._over.active():
            self._over.cancel()
        self.is_lost = True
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
                return  # the lease's users have been notified
            pause = regular
            self._extend(sent)
