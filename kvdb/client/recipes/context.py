"""What all recipes need from their client, and how they get through an outage."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.python.failure import Failure

from kvdb.client.errors import (
    BadRequest,
    ClientError,
    Forbidden,
    Unauthorized,
)
from kvdb.client.leased.identity import Identity
from kvdb.client.leased.tasks import Flag, Tasks
from kvdb.client.leases import KeptLease
from kvdb.client.logs import logger
from kvdb.client.network.calls import Calls
from kvdb.client.operations.compound import Compound
from kvdb.client.recipes.recipe_client import RecipeClient

T = TypeVar("T")

Caller = Callable[[Callable[[], Any]], Deferred[Any]]
"""
Calls a function of the program where it belongs (in the reactor, in an asyncio task or
in a thread), and returns a Deferred of its result.
"""

PERMANENT_ERRORS: Final = (BadRequest, Unauthorized, Forbidden)
"""The errors that no retry cures, which a recipe raises if a caller waits for it."""


def call_in_reactor(function: Callable[[], Any]) -> Deferred[Any]:
    """The `Caller` for Twisted programs, whose functions may be coroutine functions."""
    return maybeDeferred(function)


@dataclass(frozen=True, eq=False, repr=False)
class Context:
    """
    The collaborators of a recipe.

    @ivar is_closed: tells whether the client has been closed.
    @ivar calls: sends the requests for which the client has no method.
    @ivar compound: sends the transactions that also list keys.
    @ivar identity: what names this process to others; may be empty.
    """

    client: RecipeClient
    reactor: Any
    tasks: Tasks
    is_closed: Callable[[], bool]
    call: Caller
    calls: Calls
    compound: Compound
    identity: Identity

    def now(self) -> float:
        """The time in seconds by the client's clock."""
        return float(self.reactor.seconds())

    def random(self) -> float:
        """A random number that is at least 0, and less than 1."""
        return int.from_bytes(self.calls.entropy(2), "big") / 0x10000

    async def call_and_wait(self, function: Callable[[], T]) -> T:
        """
        Call a function of the program, and return its result.  Cancelling this call
        ends the wait at once, and lets the function finish unobserved.
        """
        ended = Flag(self.reactor)
        outcome: Deferred[T] = Deferred()
        self.call(function).chainDeferred(outcome).addCallback(ended.set)
        await ended.wait()
        return await outcome

    async def call_logged(self, what: str, function: Callable[[], object]) -> bool:
        """
        Call a function of the program, and return whether it returned normally.  Its
        exception is logged.  Cancelling this call cancels the function and waits for
        it, and raises `CancelledError` whatever the function does about that.

        @param what: describes the function in the log.
        """
        ended = Flag(self.reactor)
        has_failed = False

        def failed(failure: Failure) -> None:
            nonlocal has_failed
            has_failed = True
            if not failure.check(CancelledError):
                logger.error("%s has failed", what, exc_info=failure.value)

        running = self.call(function).addErrback(failed).addCallback(ended.set)
        try:
            await ended.wait()
        except CancelledError:
            running.cancel()
            await ended.wait()
            raise
        return not has_failed

    async def back_off(self, recipe: str, error: ClientError, failures: int) -> None:
        """
        Wait before a recipe tries again.  Only the first failure in a row is logged.

        @param failures: how many failures came directly before this one.
        """
        if failures == 0:
            logger.warning("%s retries after %s", recipe, type(error).__name__)
        # The client's back-off knows only outages, and a refusal must not spin either.
        await self.calls.pause(failures)
        await self.calls.wait_for_turn()


async def wait_unless_lost(flag: Flag, lease: KeptLease) -> None:
    """Wait for `flag`, and set it early if `lease` is lost."""
    lost = lease.when_lost()
    lost.addCallbacks(flag.set, lambda _: None)
    try:
        await flag.wait()
    finally:
        lost.cancel()
