"""The table of the cases by which a member rules on another's data directory."""

from __future__ import annotations

from typing import Final

from kvdb.core.node.members.rulings import CASES
from kvdb.core.peer.rejoining import Ruling

_OUTCOMES: Final = {
    Ruling.UNKNOWN: "This member cannot tell.",
    Ruling.AS_USUAL: "The process goes on as without `--rejoin`.",
    Ruling.LOST: "The process waits to be replaced.",
    Ruling.JOIN: "The process moves its data aside, and joins.",
}


def table() -> str:
    """Return the table in Markdown, with a row for each case."""
    rows = [["case", "when it applies", "ruling"], ["---"] * 3]
    rows += [[case.name, case.meaning, _OUTCOMES[case.ruling]] for case in CASES]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)
