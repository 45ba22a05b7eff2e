"""
Relates a continuous backup to the running cluster into which its keys are written.

A backup that ends before a wanted time cannot tell whether its cluster was idle, or
whether backing up had stopped.  In the second case its last state would undo good
writes, so only the cluster can allow that state to stand for the time.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvdb.client.errors import Compacted, Refused
from kvdb.common.recorded_times import exact_utc
from kvdb.tools.transfer.caller import Caller
from kvdb.tools.transfer.rollback_plan import current_revision

if TYPE_CHECKING:
    from kvdb.client.model import Status
    from kvdb.tools.transfer.backup_source import BackupSource


def own_history(status: Status) -> str:
    """Return the history that a cluster writes, or its id if it names none."""
    return (status.backup and status.backup.history) or status.cluster_id


def is_of_cluster(source: BackupSource, status: Status) -> bool:
    """Whether `source` is a backup of the cluster that has reported `status`."""
    return f"{source.cluster_id:016x}" == status.cluster_id


async def check_time_reached(
    session: Caller,
    source: BackupSource,
    status: Status,
    prefix: bytes,
    time_ms: int | None,
) -> None:
    """
    Check that `source` has the state at `time_ms`, even if it ends before that time.

    @param status: the status of the cluster into which the keys are to be written.
    @param prefix: where they are to be written, which the user may therefore read.
    @raise Refused: there were later writes, or the cluster cannot rule them out.
    """
    if time_ms is None or not source.ends_early:
        return
    last = source.revision
    problem = "nothing shows that there were no writes after its end"
    advice = f"To use the backup's last state nevertheless, pass --revision {last}."
    if is_of_cluster(source, status):
        revision = await _revision_at(session, prefix, time_ms, last)
        if revision == last:
            session.note("the cluster confirms that it had no later writes by then")
            return
        if revision is not None:
            problem = f"the cluster was at revision {revision} then"
            advice = (
                "The cluster's own history has that state: use `kvdbctl rollback"
                f" --revision {revision}` without --from.  {advice}"
            )
    raise Refused(
        f"nothing changed: the backup does not reach {exact_utc(time_ms)}, and"
        f" {problem}.  {advice}"
    )


async def _revision_at(
    session: Caller, prefix: bytes, time_ms: int, last: int
) -> int | None:
    """
    Return the cluster's revision at `time_ms`; None if its history cannot tell.

    @param last: a revision that the cluster had reached before that time.
    """
    try:
        return await session.client.revision_at(time_ms / 1000)
    except (Compacted, Refused):
        return last if await current_revision(session.client, prefix) == last else None
