"""
Fair sharing of the reactor's time between connections.

A connection with more pipelined requests than one turn of the reactor may serve
continues in a later turn, in the order of waiting.

Rules:

* One turn serves waiting connections for `TURN_SECONDS`, and at least one of them.
* Each gets its share (`kvdb.http.connection.TURN_BYTES`), and then queues again.  So a
  client that pipelines many requests delays the others by no more than that.
* Expensive work that many may request at the same time waits for its turn too
  (`Turns.turn`), and so do reads after a long value was sent (`Turns.measured`).
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final, Protocol, TypeAlias, TypeVar

from attrs import define, field
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime

TURN_SECONDS: Final = 0.001
"""How long one iteration ("turn") of the reactor's event loop may spend on postponed
work of connections.  It is short because a write needs about five iterations on the
leader, and is delayed in each."""


T = TypeVar("T")

Steps: TypeAlias = Generator[Any, Any, T]
"""The return type of an `inlineCallbacks` generator whose result is a `T`."""


class Waiting(Protocol):
    """
    A connection or other work that was postponed to a later iteration of the reactor's
    event loop, because the current iteration had used up its time.
    """

    def next_turn(self) -> None:
        """
        Continue the postponed work, because an iteration of the reactor's event loop
        now has time for it.
        """


@define(slots=True, eq=False)
class _Turn:
    done: Deferred[None]

    def next_turn(self) -> None:
        self.done.callback(None)


@define(slots=True, eq=False)
class Turns:
    """
    Shares the reactor's time fairly.  Each iteration ("turn") of its event loop has a
    budget of `TURN_SECONDS`.  Work that finds the budget used up waits here, and
    continues in order in later turns.

    @ivar measured: whether the current turn is being timed.  For speed, timing begins
        only once a turn does something expensive.
    """

    clock: IReactorTime
    measured: bool = False
    _waiting: dict[Waiting, None] = field(factory=dict)
    _next_turn_call: IDelayedCall | None = None
    _deadline: float = 0.0

    def is_over(self) -> bool:
        """
        Whether the current iteration of the reactor's event loop has used up its time
        budget, `TURN_SECONDS`.  The time counts from the first call in that iteration.
        """
        if self._next_turn_call is None:
            self._start_measuring()
        return self.clock.seconds() >= self._deadline

    def _start_measuring(self) -> None:
        self._deadline = self.clock.seconds() + TURN_SECONDS
        self._next_turn_call = self.clock.callLater(0, self._serve_waiting)
        self.measured = True

    def wait(self, connection: Waiting) -> None:
        """
        Queue `connection`, so that its `next_turn` method is called in a later
        iteration of the reactor's event loop.
        """
        self._waiting[connection] = None
        if self._next_turn_call is None:
            self._start_measuring()

    def turn(self) -> Deferred[None]:
        """
        Return a Deferred that fires as soon as an iteration of the reactor's event loop
        has some of its time budget left, which may be immediately.
        """
        if not self.is_over():
            return succeed(None)
        turn = _Turn(Deferred(lambda _: self.forget(turn)))
        self.wait(turn)
        return turn.done

    def forget(self, connection: Waiting) -> None:
        """
        Remove `connection` from the queue of work that was postponed to a later
        iteration of the reactor's event loop.
        """
        self._waiting.pop(connection, None)
        if not self._waiting and self._next_turn_call is not None:
            self._next_turn_call.cancel()
            self._next_turn_call = None
            self.measured = False

    def _serve_waiting(self) -> None:
        """
        Let postponed work continue, in order, until this iteration of the reactor's
        event loop has used up its time budget.
        """
        self._next_turn_call = None
        self.measured = False
        for connection in list(self._waiting):
            # Work that ran earlier in this loop may have closed the connection.
            if connection in self._waiting:
                if self.is_over():
                    break
                del self._waiting[connection]
                connection.next_turn()
