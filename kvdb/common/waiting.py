"""
What the queues of postponed work share: `kvdb.common.lanes` and `large_reads`.
"""

from __future__ import annotations

from typing import Protocol

from attrs import define
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime


class Waiting(Protocol):
    """Work that was postponed to a later turn of the reactor."""

    def next_turn(self) -> None:
        """Continue the postponed work, because its turn has come."""


@define(slots=True, eq=False)
class WaitingTask:
    """Stands in a queue for the task that waits for `done`."""

    done: Deferred[None]

    def next_turn(self) -> None:
        self.done.callback(None)


class TimeShare(Protocol):
    """A share of the reactor's time, which `kvdb.common.lanes.Lane` implements."""

    clock: IReactorTime

    def is_over(self) -> bool:
        """Whether its time in this turn of the reactor is used up."""

    def wait(self, connection: Waiting) -> None:
        """Call `connection.next_turn` in a later turn."""
