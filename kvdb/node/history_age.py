"""
Finds the revision that was current at a time of day, for history that is kept by time.

Every change records when it was proposed, so the age of history survives restarts and
changes of the leader.  Those times come from the clocks of different members and need
not increase strictly; the result is then off by as much as the clocks differ.
"""

from __future__ import annotations

from bisect import bisect_right

from kvdb.store.store import Store


def revision_at(store: Store, time_ms: int) -> int:
    """
    The newest revision that was made at or before `time_ms`; the compacted revision if
    there is no such revision after it.
    """
    revisions = range(store.compacted_revision + 1, store.revision + 1)
    older = bisect_right(revisions, time_ms, key=lambda one: store.time_of(one) or 0)
    return store.compacted_revision + older
