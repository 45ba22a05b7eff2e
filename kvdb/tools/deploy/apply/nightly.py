"""
Makes the machines' timers for the nightly backup follow `nightly-backup` in the record.

Rule: `apply` disables only a timer that it has enabled itself, which a file on the
machine records.  So a timer that was enabled by hand outlasts the setting.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvdb.tools.deploy import templates
from kvdb.tools.deploy.apply.plan import Target
from kvdb.tools.deploy.record import RECORD_FILE, Record


def timer_changes(record: Record, target: Target) -> list[str]:
    """Describe the change that the timer of a surveyed machine needs, if any."""
    timer = target.survey.timer
    if record.nightly_backup:
        if not (timer.is_enabled and timer.is_active):
            return ["turn on the nightly backup"]
        is_watched = timer.is_managed or timer.is_watched_only
        return [] if is_watched else ["begin to check the nightly backup"]
    if timer.is_managed:
        return ["turn off the nightly backup"]
    return ["stop checking the nightly backup"] if timer.is_watched_only else []


def backup_notes(record: Record, targets: Sequence[Target]) -> list[str]:
    """
    Return a warning if kvdb will take no backups after this run.

    @param targets: all machines, since a silent one may have the only timer.
    """
    if record.nightly_backup or any(_backs_up(record, one) for one in targets):
        return []
    return [
        "warning: the cluster has neither a nightly nor a continuous backup: put"
        f' "nightly-backup = true" at the top of {RECORD_FILE}, or set backup-url'
    ]


def _backs_up(record: Record, target: Target) -> bool:
    """Whether a machine takes backups while `nightly-backup` is off."""
    timer = target.survey.timer
    return (
        (timer.is_enabled and timer.is_active and not timer.is_managed)
        or bool(templates.member_options(record, target.machine).get("backup-url"))
        or "KVDB_BACKUP_URL" in target.survey.variables
    )
