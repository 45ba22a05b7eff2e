"""Points in time on the command line: ISO 8601, or a duration before now."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

import click

_UNIT_SECONDS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
_PART: Final = r"([0-9]{1,9})\s*([smhd])\s*"
_DATE: Final = r"[0-9]{4}-?[0-9]{2}-?[0-9]{2}[T ].*"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Moment(NamedTuple):
    """
    A point in time, as the user gave it.

    @ivar milliseconds: since 1970, or before now if `is_relative`.
    """

    milliseconds: int
    is_relative: bool

    def time_ms(self, now: float) -> int:
        """Return milliseconds since 1970, given the current time in seconds."""
        if self.is_relative:
            return max(int(now * 1000) - self.milliseconds, 0)
        return max(self.milliseconds, 0)


class MomentType(click.ParamType[Moment]):
    """The Click parameter type of a `Moment`."""

    name = "time"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Moment:
        if isinstance(value, Moment):
            return value
        text = value.strip()
        if re.fullmatch(f"(?:{_PART})+(?:ago)?", text):
            parts = re.findall(_PART, text)
            return Moment(sum(int(n) * _UNIT_SECONDS[u] for n, u in parts) * 1000, True)
        try:
            time = datetime.fromisoformat(text) if re.fullmatch(_DATE, text) else None
        except ValueError:
            time = None
        if time is None:
            self.fail(
                f"{value!r} is neither a time such as 2026-12-17T09:30:00Z, nor a"
                " duration before now such as 90s, 10m, 1h30m or 2d",
                param,
                ctx,
            )
        if time.tzinfo is None:
            # Logs are often in UTC and clocks are not, so a guess could be hours off.
            self.fail(
                f"{value!r} has no time zone: add Z for UTC, or an offset like +01:00",
                param,
                ctx,
            )
        return Moment((time - _EPOCH) // timedelta(milliseconds=1), False)


def exact_utc(time_ms: int) -> str:
    """Format milliseconds since 1970 so that `MomentType` reads the same time back."""
    try:
        time = _EPOCH + timedelta(milliseconds=time_ms)
    except OverflowError:
        return f"{time_ms} ms"
    return time.isoformat("T", "milliseconds").replace("+00:00", "Z")
