"""Keeps the list of abandoned members in the administrator's directory."""

from __future__ import annotations

from collections.abc import Iterable

from kvdb.common.abandoned_members import (
    ABANDONED_MEMBERS_FILE,
    AbandonedMember,
    abandoned_members_text,
    parse_abandoned_members,
)
from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.files import PUBLIC_MODE, write_file


def listed_abandoned(admin: Administrator) -> list[AbandonedMember]:
    """Return the members that any recovery has named as lost, the newest first."""
    path = admin.path / ABANDONED_MEMBERS_FILE
    return parse_abandoned_members(path.read_bytes()) if path.exists() else []


def record_abandoned(admin: Administrator, members: Iterable[AbandonedMember]) -> None:
    """Add `members` to the list of abandoned members."""
    if listed := [*members, *listed_abandoned(admin)]:
        text = abandoned_members_text(listed)
        write_file(admin.path / ABANDONED_MEMBERS_FILE, text, PUBLIC_MODE)


def absent_abandoned(admin: Administrator) -> list[AbandonedMember]:
    """
    Return the abandoned members whose addresses no present machine has taken over.
    """
    present = admin.record.endpoints
    return [one for one in listed_abandoned(admin) if one.endpoint not in present]
