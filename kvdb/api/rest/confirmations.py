"""
Confirms to the watches that ask for it that they have missed no change.

Rules:

* A watch is confirmed for the moment at which a read barrier began, and only if it has
  delivered all changes when that barrier has passed.  So a member that lags, or is cut
  off, confirms nothing.
* All watches share one timer and one barrier at a time, whatever their periods are.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from kvdb.common.api_limits import CONFIRM_STEP_MS
from kvdb.common.lanes import Lane
from kvdb.common.tasks import completion_of, detach, start, wait_for
from kvdb.core.database import Database, DatabaseError

LONGEST_CONFIRM_MS: Final = 60_000
"""The longest period of a watch's confirmations.  A longer one is shortened to it."""

Confirm = Callable[[float], None]
"""Is told the time at which a read barrier began that has now passed."""


@define(slots=True, eq=False)
class Confirmations:
    """
    The watches of one member that have asked for confirmations.

    @ivar _by_period: those watches, by their period in steps of `CONFIRM_STEP_MS`.
    @ivar _step: the number of the step in which the last round began.
    """

    _database: Database
    _clock: IReactorTime
    _lane: Lane
    _by_period: dict[int, dict[Confirm, None]] = field(factory=dict)
    _timer: IDelayedCall | None = None
    _step: int = 0
    _is_in_round: bool = False

    def add(self, period_ms: int, confirm: Confirm) -> None:
        """Call `confirm` at least every `period_ms`, while read barriers pass."""
        self._by_period.setdefault(_steps_of(period_ms), {})[confirm] = None
        if self._timer is None:
            self._step = self._plan_next_step()

    def remove(self, period_ms: int, confirm: Confirm) -> None:
        """Undo the call of `add` with these arguments, if there was one."""
        period = _steps_of(period_ms)
        alike = self._by_period.get(period, {})
        alike.pop(confirm, None)
        if not alike:
            self._by_period.pop(period, None)
        if not self._by_period and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _plan_next_step(self) -> int:
        """Set the timer, and return the number of the current step."""
        step, past_ms = divmod(round(1000 * self._clock.seconds()), CONFIRM_STEP_MS)
        seconds = (CONFIRM_STEP_MS - past_ms) / 1000
        self._timer = self._clock.callLater(seconds, self._take_step)
        return step

    def _take_step(self) -> None:
        step = self._plan_next_step()
        if self._is_in_round:
            return
        before, self._step = self._step, step
        due = [
            confirm
            for period, alike in self._by_period.items()
            if step // period != before // period
            for confirm in alike
        ]
        if due:
            detach(start(self._confirm(due)))

    async def _confirm(self, due: list[Confirm]) -> None:
        began, self._is_in_round = self._clock.seconds(), True
        try:
            # It is urgent, or a flood would bring back the polls of all clients.
            await completion_of(partial(self._database.read_for, is_urgent=True))
            await wait_for(
                self._lane.later_turn()
            )  # watches get the newest changes first
            for confirm in due:
                confirm(began)
                if self._lane.is_over():
                    await wait_for(self._lane.later_turn())
        except DatabaseError:
            pass  # the clients read their keys instead
        finally:
            self._is_in_round = False


def _steps_of(period_ms: int) -> int:
    return min(period_ms, LONGEST_CONFIRM_MS) // CONFIRM_STEP_MS
