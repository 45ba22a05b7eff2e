"""A clock on which work seems to take time."""

from __future__ import annotations

from typing import Any


class Ticking:
    """A clock that advances by `seconds` each time it is read."""

    def __init__(self, clock: Any, step: float) -> None:
        self.clock, self.step = clock, step
        self.callLater = clock.callLater

    def seconds(self) -> float:
        self.clock.rightNow += self.step
        return float(self.clock.rightNow)
