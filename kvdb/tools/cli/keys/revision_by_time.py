"""Turns `--time` into a revision of the cluster's history, and prints the choice."""

from __future__ import annotations

from kvdb.common.names.warnings import WarningName
from kvdb.common.recorded_times import describe_choice
from kvdb.tools.cli.runtime.session import Session


async def revision_by_time(session: Session, time_ms: int, stale: bool = False) -> int:
    """
    Return the revision that the cluster had at `time_ms`, and tell the user.

    @raise Compacted: the history does not reach back to that time.
    @raise Refused: the time is ambiguous.
    """
    # A wrong clock need not show in the recorded times, if few writes came through it.
    status = await session.client.status()
    for name, warning in zip(status.warning_names, status.warnings, strict=True):
        if name == WarningName.CLOCK_SKEW:
            session.note(f"WARNING: {warning}")
    revision = await session.client.revision_at(time_ms / 1000, stale=stale)
    session.note(describe_choice(time_ms, revision))
    return revision
