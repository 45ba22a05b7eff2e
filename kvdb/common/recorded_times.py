"""
The rule that maps a time to a place in a history whose writes record their times.

The order of writes is certain, but their times come from clocks.  A wrong clock shows
as a time that is out of order, and nothing shows which of two such times is the wrong
one.  So `choose` looks at the two writes that decide the result::

    recorded times        wanted   result
    9:00  9:01  9:02      9:01:30  the second write
    9:00  7:01  9:02      9:00:30  ambiguous: 7:01 is behind an earlier write
    9:00 11:01  9:02      9:00:30  ambiguous: 11:01 is ahead of a later write
    9:00 11:01 11:02      9:00:30  the first write, since nothing contradicts it

The cluster's history, the limit on its age, and continuous backups all use this rule.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

TOLERANCE_MS: Final = 1000
"""By how much recorded times may be out of order without counting as a contradiction.
Clocks always differ a little, and a write takes a moment to reach the log."""

SAMPLE_DENSITY: Final = 256
"""How many consecutive revisions `sample` reads on each side of the wanted time."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Choice(NamedTuple):
    """
    The place in a history that belongs to a time.  Places are revisions or log indexes.

    @ivar place: the last write before the first one that has a later time.  If the
        choice is ambiguous, it is the earliest candidate.
    @ivar time_ms: the time that `place` has recorded; 0 if unknown.
    @ivar latest: the latest candidate; equal to `place` unless the choice is ambiguous.
    @ivar disorder_ms: by how much the times are out of order, if it is ambiguous.
    """

    place: int
    time_ms: int
    latest: int
    disorder_ms: int = 0

    @property
    def is_ambiguous(self) -> bool:
        """Whether the recorded times leave more than one candidate."""
        return self.latest != self.place

    def doubt(self, earliest: int, latest: int) -> str:
        """Explain an ambiguous choice, given the revisions of its candidates."""
        return (
            "that time is ambiguous, because a clock was wrong or a write was delayed:"
            f" the recorded times are out of order by {self.disorder_ms / 1000:.0f} s."
            f"  It may mean revision {earliest}, revision {latest}, or one between them"
        )


def choose(
    start: int,
    records: Iterable[tuple[int, int]],
    time_ms: int,
    now_ms: int | None = None,
) -> Choice:
    """
    Find the place that a history had reached at `time_ms`, in one pass.

    @param start: the place before all `records`, which precedes every time.
    @param records: places in ascending order, each with its time in milliseconds since
        1970.
    @param now_ms: the current time, if known.  It exposes a clock that was ahead even
        if nothing has been written since.
    """
    chosen = trusted = (start, 0)  # `trusted` is the last of them that is in order
    last = latest = start
    highest = behind = ahead = 0
    first_later: int | None = None
    after_latest: int | None = None  # the time of the write that follows `latest`
    for place, recorded in records:
        last, highest = place, max(highest, recorded)
        if first_later is not None:
            ahead = max(ahead, first_later - recorded)
        if recorded <= time_ms:
            latest, after_latest, behind = place, None, highest - recorded
            if first_later is None:
                chosen = place, recorded
                if behind <= TOLERANCE_MS:
                    trusted = chosen
            continue
        if first_later is None:
            first_later = recorded
        if after_latest is None or after_latest - recorded > TOLERANCE_MS:
            latest, after_latest = max(latest, place - 1), recorded
    if now_ms is not None and time_ms <= now_ms < (after_latest or 0) - TOLERANCE_MS:
        latest, ahead = last, max(ahead, highest - now_ms)
    if max(behind, ahead) <= TOLERANCE_MS:
        return Choice(*chosen, latest=chosen[0])
    return Choice(*trusted, latest, max(behind, ahead))


def sample(
    time_of: Callable[[int], int | None],
    start: int,
    end: int,
    time_ms: int,
    density: int = SAMPLE_DENSITY,
) -> Iterator[tuple[int, int]]:
    """
    Yield the records for `choose` from the revisions after `start` up to `end`, without
    reading all of a long history.

    A binary search finds a place where the times pass `time_ms`.  On each side of it,
    `density` revisions are read without a gap, and the gaps then grow with the
    distance.  So a million revisions take about 18 times `density` reads, and a run of
    wrong times is seen unless it is `density` times further away than it is long.

    @param time_of: returns the time of a revision; None or 0 if that is unknown.
    """
    revisions = range(start + 1, end + 1)
    middle = start + bisect_right(revisions, time_ms, key=lambda one: time_of(one) or 0)
    earlier = [middle - one for one in _distances(middle - start, density)]
    later = [middle + 1 + one for one in _distances(end - middle, density)]
    for revision in (*reversed(earlier), *later):
        yield revision, time_of(revision) or 0


def _distances(count: int, density: int) -> Iterator[int]:
    """Yield numbers from 0 to `count` - 1, both included, with growing gaps."""
    distance = 0
    while distance < count - 1:
        yield distance
        distance += 1 + distance // density
    if count:
        yield count - 1


def describe_choice(time_ms: int, revision: int, written_ms: int | None = None) -> str:
    """Tell the user which revision `time_ms` means, and its own time if known."""
    text = f"at {exact_utc(time_ms)}, the cluster was at revision {revision}"
    return f"{text}, written at {exact_utc(written_ms)}" if written_ms else text


def exact_utc(time_ms: int) -> str:
    """Format milliseconds since 1970 so that `--time` reads the same time back."""
    try:
        time = _EPOCH + timedelta(milliseconds=time_ms)
    except OverflowError:
        return f"{time_ms} ms"
    return time.isoformat("T", "milliseconds").replace("+00:00", "Z")
