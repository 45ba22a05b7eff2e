"""
Points in time on the command line: a date with a time, a time of today or yesterday, or
a duration before now.

Rule: text that could mean two times is refused, such as a time without a zone.
"""

from __future__ import annotations

import re
from datetime import UTC, date, datetime, timedelta
from typing import Any, Final, NamedTuple

import click

from kvdb.common.recorded_times import exact_utc

_DAY_MS: Final = 86_400_000
_UNIT_SECONDS: Final = {
    name: seconds
    for names, seconds in (
        ("s sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h hr hrs hour hours", 3600),
        ("d day days", 86_400),
        ("w week weeks", 604_800),
    )
    for name in names.split()
}
_PART: Final = rf"([0-9]{{1,9}})\s*({'|'.join(_UNIT_SECONDS)})(?=[0-9\s]|ago|$)\s*"
_TIME: Final = r"""(?xi)
    (?: (?P<date> [0-9]{4} -? (?: [0-9]{2} -? [0-9]{2} | W [0-9]{2} -? [0-9] ) )
        (?: T | \s+ )
      | (?P<day> today | yesterday ) \s+ )?
    (?P<hour> [0-9]{2} | [0-9] (?! [0-9] ) )
    (?: (?P<separator> [:.]? ) (?P<minute> [0-5][0-9] )
        (?: (?P=separator) (?P<second> [0-5][0-9] )
            (?: [.,] (?P<fraction> [0-9]+ ) )? )? )?
    \s* (?P<half> am | pm )? \s*
    (?P<utc> Z | UTC | GMT )?
    (?: (?P<sign> [-+] ) (?P<zone_hours> [01]?[0-9] | 2[0-3] )
        (?: :? (?P<zone_minutes> [0-5][0-9] ) )? )?
"""
"""Matches a time of day with an optional day and zone.  Only seconds have a fraction,
whereas ISO 8601 would read 09.30 as a fraction of the hour."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Moment(NamedTuple):
    """
    A point in time, as the user gave it.

    @ivar milliseconds: since 1970; or before now if `is_relative`; or since the start
        of today if there is a `zone_ms`.
    @ivar zone_ms: for a time without a date, the offset of its zone from UTC.
    """

    milliseconds: int
    is_relative: bool
    zone_ms: int | None = None

    def time_ms(self, now: float) -> int:
        """
        Return milliseconds since 1970, given the current time in seconds.

        @raise click.UsageError: it is a time of today that has not come yet.
        """
        now_ms = int(now * 1000)
        if self.is_relative:
            return max(now_ms - self.milliseconds, 0)
        if self.zone_ms is None:
            return max(self.milliseconds, 0)
        midnight = now_ms - (now_ms + self.zone_ms) % _DAY_MS
        # To assume yesterday would turn a mistaken zone into an error of a whole day.
        return _past(max(midnight + self.milliseconds, 0), now_ms)

    def past_ms(self, now: float) -> int:
        """Like `time_ms`, but raise `click.UsageError` for any time after `now`."""
        return _past(self.time_ms(now), int(now * 1000))


def _past(time_ms: int, now_ms: int) -> int:
    if time_ms > now_ms:
        raise click.UsageError(
            f"--time: {exact_utc(time_ms)} is in the future: it is now"
            f" {exact_utc(now_ms)}"
        )
    return time_ms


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
        found = re.fullmatch(_TIME, text)
        moment = None if found is None else _moment_of(found)
        if found is None or moment is None:
            self.fail(
                f"{value!r} is neither a time such as 2026-12-17T09:30:00Z, '09:30 UTC'"
                " or 'yesterday 23:50 +01:00', nor a duration before now such as 90s,"
                " 1h30m, 1w or '10 minutes ago'",
                param,
                ctx,
            )
        if not (found["utc"] or found["sign"]):
            # Logs are often in UTC and clocks are not, so a guess could be hours off.
            self.fail(
                f"{value!r} has no time zone: add Z for UTC, or an offset like +01:00",
                param,
                ctx,
            )
        return moment


def _moment_of(found: re.Match[str]) -> Moment | None:
    """Return the time in a match of `_TIME`; None if there is no such time."""
    hour, half = int(found["hour"]), found["half"]
    if hour > 23 or (half and not 1 <= hour <= 12):
        return None
    if not (found["date"] or found["separator"] or half):
        return None  # a bare number may as well be a duration, or a year
    if half:
        hour = hour % 12 + (12 if half.lower() == "pm" else 0)
    seconds = 3600 * hour + 60 * int(found["minute"] or 0) + int(found["second"] or 0)
    of_day = 1000 * seconds + int((found["fraction"] or "").ljust(3, "0")[:3])
    minutes = 60 * int(found["zone_hours"] or 0) + int(found["zone_minutes"] or 0)
    zone_ms = minutes * (-60_000 if found["sign"] == "-" else 60_000)
    if found["date"] is None:
        is_yesterday = (found["day"] or "").lower() == "yesterday"
        return Moment(of_day - _DAY_MS if is_yesterday else of_day, False, zone_ms)
    try:
        days = date.fromisoformat(found["date"]) - _EPOCH.date()
    except ValueError:
        return None
    return Moment(days // timedelta(milliseconds=1) + of_day - zone_ms, False)


time_option = click.option(
    "--time",
    type=MomentType(),
    help="Use the state at this time, such as 2026-12-17T09:30Z, '09:30 UTC' or 10m.",
)
"""The option `--time` of the commands that read keys as they were."""
