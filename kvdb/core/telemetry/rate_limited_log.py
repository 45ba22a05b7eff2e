"""
Rate-limited warnings about clients, which could otherwise fill the disk with log lines.
"""

from __future__ import annotations

from typing import Final

from attrs import define, field
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

INTERVAL_SECONDS: Final = 10.0
"""The minimum number of seconds between two logged warnings of the same kind."""


@define(slots=True, eq=False)
class RateLimitedLog:
    """
    Logs at most one warning of each kind per `INTERVAL_SECONDS`, with the number of
    warnings omitted since the last one.

    @ivar log: the logger that gets the lines.
    """

    clock: IReactorTime
    log: Logger
    _next: dict[str, float] = field(factory=dict)
    _left_out: dict[str, int] = field(factory=dict)

    def warn(self, kind: str, text: str) -> None:
        """
        Log `text`, unless a line of its kind was logged recently.

        @param kind: one of a few constants in the code.
        """
        now = self.clock.seconds()
        if now < self._next.get(kind, now):
            self._left_out[kind] = self._left_out.get(kind, 0) + 1
            return
        self._next[kind] = now + INTERVAL_SECONDS
        more = self._left_out.pop(kind, 0)
        if more:
            text += f" ({more} more of this kind were not logged)"
        self.log.warn("{text}", text=text)
