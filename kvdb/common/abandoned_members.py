"""
The list of the abandoned members: those named with `--lost` in `apply --recover`.

The administrator's directory has the list, and each survivor has a copy beside its log.
A line holds the fields of one `AbandonedMember`, separated by spaces.

Rule: the list is in no store, snapshot or backup, because whoever has it can stop the
members in it (`kvdb.core.node.members.abandoned_members`).
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final, NamedTuple

ABANDONED_MEMBERS_FILE: Final = "lost-members.txt"

UNKNOWN_INSTANCE: Final = "unknown"
"""Stands for an instance id that no survivor could tell, and so matches no member."""

_HEADING: Final = "# Members named as lost: cluster id, instance id and client URL.\n"


class AbandonedMember(NamedTuple):
    """
    A member of a cluster that a recovery has replaced.

    @ivar cluster_id: the id of the replaced cluster, in 16 hexadecimal digits.
    @ivar instance_id: the id of the member's data directory, in the same form.
    @ivar endpoint: the URL at which the member has served clients.
    """

    cluster_id: str
    instance_id: str
    endpoint: str


def parse_abandoned_members(data: bytes) -> list[AbandonedMember]:
    """Return the members in a list, and skip other lines, such as those of a merge."""
    lines = data.decode(json.detect_encoding(data), "replace").splitlines()
    rows = (line.partition("#")[0].split() for line in lines)
    return [
        AbandonedMember(*row)
        for row in rows
        if len(row) == len(AbandonedMember._fields)
    ]


def abandoned_members_text(members: Iterable[AbandonedMember]) -> str:
    """Return the text of a list that has each of `members` once."""
    return _HEADING + "".join(f"{' '.join(one)}\n" for one in dict.fromkeys(members))
