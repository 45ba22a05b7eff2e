"""
Finds the revision that was current at a time of day, for history that is kept by time.

Every change records when it was proposed, so the age of history survives restarts and
changes of the leader.  Those times come from the clocks of different members and need
not increase strictly; the result is then off by as much as the clocks differ.
"""

from __future__ import annotations

from bisect import bisect_right

from kvdb.store.store import FIRST_REVISION, Store


def revision_at(store: Store, time_ms: int) -> int:
    """
    The newest revision that was created at or before `time_ms` (milliseconds since
    1970).  If the history has none that old, the result is the compacted revision.
    """
    # A new cluster begins at `FIRST_REVISION`, which has no change and thus no time.
    first = max(store.compacted_revision, FIRST_REVISION) + 1
    revisions = range(first, store.revision + 1)
    older = bisect_right(revisions, time_ms, key=lambda one: store.time_of(one) or 0)
    # Changes that were restored from etcd have the time 0.  They count as old as the
    # first change after them, or the first check would discard all of them.
    if not older or not store.time_of(revisions[older - 1]):
        return store.compacted_revision
    return revisions[older - 1]
