"""
Finds the stretches of a continuous backup in which a clock was probably wrong.

A clock that goes wrong and is later corrected jumps twice, by about the same amount::

    ahead    9:00  9:01 | 10:02  10:03 ... 12:00 | 11:01  11:02
    behind   9:00  9:01 |  8:02   8:03 ... 10:00 | 11:01  11:02

The jump back is certain, but the jump forward looks like a time without writes.  So
each jump back is paired with the pauses before and after it that resemble it in length.
A pause may resemble it by chance, so a result is a reason to refuse a time, and never
to choose another state.
"""

from __future__ import annotations

from collections.abc import Sequence
from heapq import nsmallest
from itertools import pairwise
from typing import Final

from kvdb.common.recorded_times import Choice

MIN_CLOCK_JUMP_MS: Final = 5000
"""By how much the times of a backup's objects must go back to count as the jump of a
clock.  The usual pause between two segments resembles any smaller jump."""

MAX_CLOCK_JUMPS: Final = 16
"""How many jumps back of a clock, the largest first, are examined in one history."""

_LONGEST_PAUSE: Final = 2
"""How many times as long as a jump back a pause may be, and still resemble it.  The
time between two objects shortens the one, and lengthens the other."""


def with_clock_errors(
    choice: Choice, records: Sequence[tuple[int, int]], time_ms: int
) -> Choice:
    """
    Widen `choice` by the places that `time_ms` means if a clock was wrong for long.

    @param records: the last index and the time of every object, in the log's order.
    """
    indexes, times = [one[0] for one in records], [one[1] for one in records]
    steps = [(b - a, at) for at, (a, b) in enumerate(pairwise(times), 1)]
    for step, back in nsmallest(MAX_CLOCK_JUMPS, steps):
        if (jump := -step) < MIN_CLOCK_JUMP_MS:
            break
        similar = [one for one in steps if jump <= one[0] <= _LONGEST_PAUSE * jump]
        earliest, latest = choice.place, choice.latest
        # The error lies between the jump and the pause in size.  To assume the longest
        # and the most distant pause gives a range that includes all other cases.
        if before := [one for one in similar if one[1] < back]:
            ahead_ms = max(before)[0]
            for at in range(before[0][1], back):
                if 0 < times[at] - time_ms <= ahead_ms and indexes[at] > choice.place:
                    latest = max(latest, indexes[at], indexes[at + 1] - 1)
        if after := [one for one in similar if one[1] > back]:
            behind_ms = max(after)[0]
            for at in range(back, after[-1][1]):
                if 0 <= time_ms - times[at] < behind_ms and indexes[at] <= choice.place:
                    earliest = min(earliest, indexes[at - 1])
        if (earliest, latest) != (choice.place, choice.latest):
            choice = Choice(earliest, 0, latest, max(choice.disorder_ms, jump))
    return choice
