"""
Decides which full backups have outlived the retention, without trusting any one reading
of a clock.

The leader's clock may be ahead now, or a clock may have been behind when a backup was
taken.  So a full backup counts as old only if one of these holds:

* the leader has known it for the whole retention, by its monotonic clock;
* the time of day says so, and the later full backups span the retention too.  They are
  taken at intervals of a monotonic clock, so a step from one to the next counts as one
  interval at most.  The longest step is left out, as a clock may have jumped in it.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import frozen

from kvdb.core.backup.names import Full


@frozen(slots=True, kw_only=True)
class Retention:
    """
    What the leader knows about the age of its backups, apart from the time of day.

    @ivar span_ms: for how long past states must stay restorable.
    @ivar full_interval_ms: the time between two regular full backups.
    @ivar old_index: the full backups up to this index are known to be older than
        `span_ms`; 0 if none is.
    """

    span_ms: int
    full_interval_ms: int
    old_index: int = 0


def oldest_needed(
    fulls: Sequence[Full], before_ms: int, retention: Retention | None
) -> Full:
    """
    Return the newest of `fulls` from which every time since `before_ms` can be
    restored, or else the oldest.

    @param fulls: at least one full backup, oldest first.
    @param retention: None to rely on the time of day alone.
    """
    old = 0
    while old + 1 < len(fulls) and fulls[old + 1].time_ms <= before_ms:
        old += 1
    if retention is None:
        return fulls[old]
    total = longest = 0
    for place in range(len(fulls) - 1, 0, -1):
        is_spanned = total - longest >= retention.span_ms
        if fulls[place].last <= retention.old_index or (is_spanned and place <= old):
            return fulls[place]
        step = fulls[place].time_ms - fulls[place - 1].time_ms
        step = max(0, min(step, retention.full_interval_ms))
        total, longest = total + step, max(longest, step)
    return fulls[0]
