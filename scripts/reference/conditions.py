"""The table of what a member does in each health condition."""

from __future__ import annotations

from typing import Final

from kvdb.core.health import EFFECTS, Ability, Condition

_COLUMNS: Final = {
    "leads": Ability.LEAD,
    "writes": Ability.WRITE,
    "linearizable reads": Ability.READ,
    "stale reads": Ability.STALE_READ,
    "watches": Ability.WATCH,
    "stale backups": Ability.BACKUP,
}

_NEED_TO_APPLY: Final = {Ability.WRITE, Ability.READ, Ability.WATCH}

# `EFFECTS` has only what a member refuses because of a condition.  The next three
# tables have what follows from its cause; tests/core/node/health/test_health.py checks
# them.
_WAITS: Final = {
    Condition.REPLAYING: _NEED_TO_APPLY,
    Condition.CATCHING_UP: _NEED_TO_APPLY,
    Condition.NO_LEADER: _NEED_TO_APPLY,
    Condition.DISK_FULL: _NEED_TO_APPLY,
    Condition.DISK_HUNG: _NEED_TO_APPLY,
    Condition.ENGINE_STALLED: _NEED_TO_APPLY,
    Condition.BEHIND: {Ability.WRITE},
}
_OTHER_CELLS: Final = {
    (Condition.NO_LEADER, Ability.WATCH): "end",
    (Condition.NO_SPACE, Ability.WRITE): "507",
    (Condition.DISK_FULL, Ability.WRITE): "507",
    (Condition.OLD_FORMAT, Ability.WRITE): "409",
}
_ETCD_ALARMS: Final = {
    Condition.NO_SPACE: "`NOSPACE`",
    Condition.DISK_FULL: "`NOSPACE`",
    Condition.STORE_DAMAGED: "`CORRUPT`",
}


def _cell(condition: Condition, ability: Ability) -> str:
    if ability in EFFECTS[condition].rules_out:
        return "no"
    accepted = "wait" if ability in _WAITS.get(condition, ()) else "yes"
    return _OTHER_CELLS.get((condition, ability), accepted)


def table() -> str:
    """Return the table in Markdown, with a row for each condition."""
    heads = ["condition", "ready", "alarm", *_COLUMNS, "etcd's alarm"]
    rows = [heads, ["---"] * len(heads)]
    rows += [
        [
            f"`{condition.value}`",
            _cell(condition, Ability.READY),
            "yes" if EFFECTS[condition].is_alarm else "no",
            *(_cell(condition, ability) for ability in _COLUMNS.values()),
            _ETCD_ALARMS.get(condition, "none"),
        ]
        for condition in Condition
    ]
    return "\n" + "".join(f"| {' | '.join(row)} |\n" for row in rows) + "\n"
