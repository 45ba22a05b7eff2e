"""
Finds the revisions that have expired, for history that is kept by time.

A member notes which revision it had when, by its monotonic clock, which no wrong time
of day affects.  Only the revisions from before its start are judged by the times that
they have recorded, so that their age survives a restart.

Rule: in doubt, history is kept.  Its limit in bytes still holds.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final

from attrs import define, field

from kvdb.common.recorded_times import choose, sample
from kvdb.core.node.timestamps import time_ms_of
from kvdb.core.store.membership.founding import FIRST_REVISION
from kvdb.core.store.store import Store

AGE_MARKS: Final = 1000
"""How often a member notes its revision within the period for which history is kept."""

SETTLING_SECONDS: Final = 5.0
"""The seconds after its start in which a member does not trust its time of day, because
it may not have compared its clock with those of the others yet."""

_DENSITY: Final = 8
"""The density of `sample`.  It is low, because the search blocks the reactor."""


@define(slots=True, eq=False)
class HistoryAge:
    """
    Knows which revisions are older than `_kept` seconds.  All values of `now` are
    seconds on the monotonic clock.

    @ivar _marks: monotonic times with the revision at each, oldest first.
    @ivar _least_offset: the least difference so far between the time of day and the
        monotonic clock.  A time of day that is derived from it never jumps ahead.
    """

    _kept: float
    _marks: deque[tuple[float, int]] = field(factory=deque, init=False)
    _least_offset: float = field(default=math.inf, init=False)

    def note(self, now: float, time_of_day: float, revision: int) -> None:
        """Record the member's revision and time of day.  Call it on every tick."""
        self._least_offset = min(self._least_offset, time_of_day - now)
        marks = self._marks
        if not marks or now - marks[-1][0] >= self._kept / AGE_MARKS:
            marks.append((now, revision))
        while len(marks) > 1 and marks[1][0] <= now - self._kept:
            marks.popleft()

    def expired(self, store: Store, now: float) -> int:
        """The oldest revision to keep, or 0 if that is unknown.  Call `note` first."""
        since, revision = self._marks[0]
        if since <= now - self._kept:
            return revision if revision > FIRST_REVISION else 0
        if now - since < SETTLING_SECONDS:
            return 0
        oldest_ms = time_ms_of(now + self._least_offset - self._kept)
        return min(revision_at(store, oldest_ms), revision)


def revision_at(store: Store, time_ms: int) -> int:
    """
    The newest revision that was created at or before `time_ms` (milliseconds since
    1970), or the earliest candidate if that is ambiguous.  If the history has none that
    old, the result is the compacted revision.
    """
    # A new cluster begins at `FIRST_REVISION`, which has no change and thus no time.
    start = max(store.compacted_revision, FIRST_REVISION)
    records = sample(store.time_of, start, store.revision, time_ms, _DENSITY)
    choice = choose(start, records, time_ms)
    # Changes that were restored from etcd have the time 0.  They count as old as the
    # first change after them, or the first check would discard all of them.
    return choice.place if choice.time_ms else store.compacted_revision
