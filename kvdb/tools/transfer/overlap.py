"""
Lets a transfer work while its request is in flight, so that the client and the member
do not take turns.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

if TYPE_CHECKING:
    from twisted.python.failure import Failure

T = TypeVar("T")


class InFlight(Generic[T]):
    """A call that has begun.  Its owner must await `result`, or call `abandon`."""

    def __init__(self, call: Coroutine[Any, Any, T]) -> None:
        """Run `call` up to its first wait."""
        # Imported here, so that the help of a command does not load Twisted.
        from twisted.internet.defer import Deferred

        # The error is kept aside, or Twisted would log it if nobody asks for it.
        self._failures: list[Failure] = []
        self._running = Deferred.fromCoroutine(call).addErrback(self._failures.append)

    async def result(self) -> T:
        """Wait for the call, and return its result or raise its error."""
        result = await self._running
        if self._failures:
            self._failures[0].raiseException()
        return cast(T, result)

    def abandon(self) -> None:
        """Cancel the call unless it has ended, and discard its error."""
        self._running.cancel()
