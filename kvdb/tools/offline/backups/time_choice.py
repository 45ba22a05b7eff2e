"""
Finds the log entry that a continuous backup had reached at a time, by the rule of
`kvdb.common.recorded_times`.

The name of each object has a time, so the rule sees the whole stretch without a
download.  Only the segments around the wanted time are read, for their entries' times.

A clock that was wrong for longer than it was off leaves times that are in order, far
from any contradiction.  So the answer must also hold without the errors that
`clock_errors` suspects.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from kvdb.common.recorded_times import choose
from kvdb.core.backup.catalog import Period
from kvdb.core.backup.file_format import BadBackup
from kvdb.core.backup.names import Full, Segment
from kvdb.core.backup.segment import entry_time_ms
from kvdb.core.raft.messages import Entry
from kvdb.tools.offline.backups.clock_errors import with_clock_errors
from kvdb.tools.offline.backups.replay import BadObject

NEIGHBOUR_SEGMENTS: Final = 3
"""How many segments are read on each side of the place of a wanted time."""


def index_at(
    url: str,
    periods: Sequence[Period],
    read: Callable[[Segment], Sequence[Entry]],
    time_ms: int,
    now_ms: int | None = None,
    is_relevant: Callable[[Full | Segment], bool] = lambda one: True,
) -> int:
    """
    Return the index of the last entry of the state at `time_ms`.

    @param periods: all periods of the history.
    @param read: returns the entries of a segment, or raises `BadObject`.
    @param now_ms: the current time, if known.
    @param is_relevant: whether an object may decide the result.  The others only help
        to find a clock that was wrong for long.
    @raise BadBackup: the time is ambiguous, or its state cannot be restored.
    """
    fulls = [full for one in periods for full in one.fulls]
    records = [(one.last, one.time_ms) for one in filter(is_relevant, fulls)]
    times: dict[int, int] = {}  # of the entries that were read; 0 if they have none
    damage: dict[Segment, str] = {}
    segments = sorted(s for one in periods for s in one.segments)
    objects: list[Full | Segment] = [*fulls, *segments]
    named = sorted((one.last, one.time_ms) for one in objects)
    near = _near([*filter(is_relevant, segments)], time_ms)
    for period in periods:
        for segment in filter(is_relevant, period.segments):
            if segment in near:
                try:
                    entries = read(segment)
                except BadObject as error:
                    damage[segment] = str(error)  # an overlapping one may stand in
                else:
                    times |= _times(segment, entries, period.fulls[0].last, time_ms)
                    continue
            records.append((segment.last, segment.time_ms))
    records += [(index, time) for index, time in times.items() if time]
    choice = choose(-1, sorted(records), time_ms, now_ms)
    index = choice.place
    choice = with_clock_errors(choice, named, time_ms)
    if choice.is_ambiguous:
        low, high = _revisions_around(periods, choice.place, choice.latest)
        if low != high:
            raise BadBackup(f"{url}: {choice.doubt(low, high)}: choose with --revision")
    if index < 0:
        raise BadBackup(
            f"{url}: the backup begins after that time; `kvdbctl snapshot list` shows"
            " what can be restored"
        )
    while times.get(index + 1) == 0:
        index += 1
    period = next(one for one in periods if index <= one.last)
    problem = ""
    if index < period.last and index + 1 not in times:
        problem = "; ".join(
            text for one, text in damage.items() if one.first <= index + 1 <= one.last
        )
    elif index == period.last and time_ms > period.end_ms:
        if period.missing:
            problem = f"{period.missing} is missing"
        elif period is not periods[-1]:
            problem = "that time is in a gap of the backup"
    if problem:
        revision, _ = _revisions_around(periods, index, index)
        raise BadBackup(
            f"{url}: {problem}.  The last revision that can be restored before that is"
            f" {revision}: pass --revision {revision}"
        )
    return index


def _times(
    segment: Segment, entries: Sequence[Entry], after: int, time_ms: int
) -> dict[int, int]:
    """Map the indexes above `after` in a segment to their times; 0 for none."""
    times = {one.index: entry_time_ms(one) for one in entries if one.index > after}
    if segment.time_ms > time_ms:
        return times
    # The segment was stored before the wanted time, so its entries are no later than
    # that, even if their proposer's clock was ahead.
    return {index: min(time, segment.time_ms) for index, time in times.items()}


def _near(segments: Sequence[Segment], time_ms: int) -> set[Segment]:
    """Return the segments around the first and the last place that passes `time_ms`."""
    is_later = [one.time_ms > time_ms for one in segments]
    first = [*is_later, True].index(True)
    last = len(segments) - [*reversed(is_later), False].index(False)
    return {
        one
        for at in (first, last)
        for one in segments[max(at - NEIGHBOUR_SEGMENTS, 0) : at + NEIGHBOUR_SEGMENTS]
    }


def _revisions_around(
    periods: Sequence[Period], first: int, last: int
) -> tuple[int, int]:
    """
    Return the closest revisions that the names of objects show at or before the index
    `first`, and at or after the index `last`.
    """
    objects: list[Full | Segment] = []
    for period in periods:
        objects += [*period.fulls, *(one for one in period.segments if one.revision)]
    before = [one.revision for one in objects if one.last <= first]
    after = [one.revision for one in objects if one.last >= last]
    return (
        max(before, default=objects[0].revision),
        min(after, default=periods[-1].revision),
    )
