"""
`status --check`: which of a cluster's states, alarms and warnings need a person.

Rule: a warning counts unless it is listed here, so a new one is never missed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from kvdb.client.model import Member, Status
from kvdb.common.names.warnings import WarningName

NOTES: Final = (
    WarningName.MEMBER_REPLACED,  # it has mended itself
    # What the operator has chosen, and would hear of at every check.
    WarningName.UNSYNCED_WRITES,
    WarningName.NO_ACCESS_CONTROL,
    WarningName.NO_ENCRYPTION,
    WarningName.NO_PEER_AUTHENTICATION,
)
"""The warnings that need nobody."""

_LASTING_CONDITIONS: Final = {
    "behind": "check the machine's disk, CPU and network, or lower the load",
    "halted": "read the member's log for the cause",
    "no-leader": "check that the leader can connect to the member's peer URL",
}
"""
The health conditions that raise no alarm, but do not end by themselves either, and the
next step for each.
"""


def findings(members: Sequence[Member], views: Sequence[Status]) -> Iterator[str]:
    """
    Yield a line for everything that needs a person, once if several members report it.

    @param members: the members, as the leader sees them if there is one.
    @param views: the status of each member that has given one.
    """
    answered = {view.id for view in views}
    # The member for which a founder without data waits may have the last copy.
    is_awaited = any("held-back" in view.conditions for view in views)
    for one in members:
        if one.connected is False:
            advice = f".  If it is gone for good, run kvdbctl member replace {one.id}"
            yield (
                f"member {one.id} at {one.url} is unreachable: start it, or check its"
                f" log and the network{'' if is_awaited else advice}"
            )
        elif one.id not in answered:
            # Only a member itself knows its alarms and warnings.
            yield (
                f"member {one.id} gives no status at {one.client_url or 'any URL'}: if"
                " it runs, give --endpoints an address at which it does"
            )
    has_leader = any(one.role == "leader" for one in members)
    alike: dict[tuple[str, str], dict[int, str]] = {}
    for view in views:
        for kind, name, text in _own_findings(view, has_leader):
            # Each member measures for itself for how long there has been no backup.
            subject = name if name == WarningName.BACKUP_OVERDUE else text
            alike.setdefault((kind, subject), {})[view.id] = text
    for (kind, _), texts in alike.items():
        noun = "members" if len(texts) > 1 else "member"
        yield f"{kind}, {noun} {', '.join(map(str, texts))}: {texts[min(texts)]}"


def _own_findings(view: Status, has_leader: bool) -> Iterator[tuple[str, str, str]]:
    """Yield the kind, name and text of each finding in one member's status."""
    for name, step in _LASTING_CONDITIONS.items():
        # The caller has a line for a cluster that has no leader at all.
        if name in view.conditions and (has_leader or name != "no-leader"):
            yield "conditions", name, f"{name}: {step}"
    for text in view.alarms:
        yield "alarm", "", text
    for name, text in zip(view.warning_names, view.warnings, strict=True):
        if name not in NOTES:
            yield "warning", name, text
