"""
Points in time on the command line: a date with a time, a time of today or yesterday, a
duration before now, or seconds since 1970.

Rule: text that could mean two times is refused, such as a time without a zone,
or one in the hour that is repeated when daylight saving time ends.
"""

from __future__ import annotations

import re
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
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
    (?: (?<= \s ) (?P<zone> [a-z]+ (?: / [a-z0-9_+-]+ )+ )
      | (?P<utc> Z | UTC | GMT )?
        (?: (?P<sign> [-+] ) (?P<zone_hours> [01]?[0-9] | 2[0-3] )
            (?: :? (?P<zone_minutes> [0-5][0-9] ) )? )? )
"""
"""Matches a time of day with an optional day and zone.  Only seconds have a fraction,
whereas ISO 8601 would read 09.30 as a fraction of the hour.  A zone's name has a slash,
because abbreviations such as IST or CST stand for several zones."""

_SECONDS: Final = r"(?:@|(?=[0-9]{10}(?![0-9])))([0-9]{1,10})(?:\.([0-9]+))?"
"""Matches seconds since 1970.  Without `@` they have ten digits, as all since 2001 do,
because a shorter number may be a revision, a date, or a duration without its unit."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Moment(NamedTuple):
    """
    A point in time, as the user gave it.

    @ivar milliseconds: since 1970; or before now if `is_relative`; or since the start
        of today if there is a `zone`, as a clock there shows it.
    @ivar zone: the zone of a time without a date.
    @ivar is_number: whether it was given as seconds since 1970.
    """

    milliseconds: int
    is_relative: bool
    zone: tzinfo | None = None
    is_number: bool = False

    def time_ms(self, now: float) -> int:
        """
        Return milliseconds since 1970, given the current time in seconds.

        @raise click.UsageError: it is a number or a time of today that has not come
            yet, or a change of the zone's clocks skips or repeats it.
        """
        now_ms = int(now * 1000)
        if self.is_relative:
            return max(now_ms - self.milliseconds, 0)
        if self.is_number:
            # A date and an hour, such as 2026121709, would be read as a distant future.
            return _past(self.milliseconds, now_ms)
        if self.zone is None:
            return max(self.milliseconds, 0)
        today = datetime.fromtimestamp(now, self.zone).date()
        # To assume yesterday would turn a mistaken zone into an error of a whole day.
        return _past(max(_in_zone(today, self.milliseconds, self.zone), 0), now_ms)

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
        if number := re.fullmatch(_SECONDS, text):
            time_ms = 1000 * int(number[1]) + _fraction_ms(number[2])
            return Moment(time_ms, False, is_number=True)
        found = re.fullmatch(_TIME, text)
        moment = None if found is None else _moment_of(found)
        if found is None or moment is None:
            self.fail(
                f"{value!r} is neither a time such as 2026-12-17T09:30:00Z, '09:30 UTC'"
                " or 'yesterday 23:50 Europe/Berlin', nor a duration before now such"
                " as 90s, 1h30m, 1w or '10 minutes ago', nor seconds since 1970 with"
                " ten digits",
                param,
                ctx,
            )
        if not (found["utc"] or found["sign"] or found["zone"]):
            # Logs are often in UTC and clocks are not, so a guess could be hours off.
            self.fail(
                f"{value!r} has no time zone: add Z for UTC, an offset like +01:00,"
                " or a name like Europe/Berlin",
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
    of_day = 1000 * seconds + _fraction_ms(found["fraction"])
    minutes = 60 * int(found["zone_hours"] or 0) + int(found["zone_minutes"] or 0)
    offset = timedelta(minutes=-minutes if found["sign"] == "-" else minutes)
    zone = _named_zone(found["zone"]) if found["zone"] else timezone(offset)
    if found["date"] is None:
        is_yesterday = (found["day"] or "").lower() == "yesterday"
        return Moment(of_day - _DAY_MS if is_yesterday else of_day, False, zone)
    try:
        day = date.fromisoformat(found["date"])
    except ValueError:
        return None
    return Moment(_in_zone(day, of_day, zone), False)


def _fraction_ms(digits: str | None) -> int:
    return int((digits or "").ljust(3, "0")[:3])


def _named_zone(name: str) -> tzinfo:
    """
    Return the zone with a name such as Europe/Berlin.

    @raise click.UsageError: this system does not know it.
    """
    import zoneinfo  # only here, so that other commands start faster

    try:
        return zoneinfo.ZoneInfo(name)
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        known = {one.lower(): one for one in zoneinfo.available_timezones()}
    if not known:
        problem = (
            f"this system has no time zone data, which {name} needs: install the"
            " package tzdata, with the system's package manager or with pip"
        )
    elif known.get(name.lower(), name) != name:
        return _named_zone(known[name.lower()])
    else:
        problem = f"there is no time zone {name}: give a name like Europe/Berlin"
    raise click.UsageError(f"--time: {problem}, or give an offset like +01:00")


def _in_zone(day: date, of_day_ms: int, zone: tzinfo) -> int:
    """
    Return the milliseconds since 1970 at which the clocks of `zone` show the time that
    is `of_day_ms` after the start of `day`.

    @raise click.UsageError: they show it twice or never, because they are changed.
    """
    midnight = datetime(day.year, day.month, day.day, tzinfo=zone)
    first = midnight + timedelta(milliseconds=of_day_ms)
    second = first.replace(fold=1)
    if first.utcoffset() != second.utcoffset():
        is_repeated = first - _EPOCH < second - _EPOCH
        problem = "occurs twice" if is_repeated else "does not exist"
        raise click.UsageError(
            f"--time: {first:%Y-%m-%d %H:%M} {problem} in {zone}, because its clocks"
            f" are changed then: give the offset {first:%z} (before the change) or"
            f" {second:%z} (after it) in place of the name"
        )
    return (first - _EPOCH) // timedelta(milliseconds=1)


time_option = click.option(
    "--time",
    type=MomentType(),
    help="Use the state at this time, such as 2026-12-17T09:30Z, '09:30 UTC' or 10m.",
)
"""The option `--time` of the commands that read keys as they were."""
