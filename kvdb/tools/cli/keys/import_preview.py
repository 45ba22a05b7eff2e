"""
`import --dry-run`: prints the changes that an import would make.

Keys and values are escaped even if the output is not a terminal, because the log of a
CI job ends up on one.  With `--json`, each change is an object with the whole values.
"""

from __future__ import annotations

from os.path import commonprefix
from typing import Any, Final

from kvdb.common.escaping import escaped
from kvdb.common.json_fields import text_field
from kvdb.tools.cli.runtime.session import Session
from kvdb.tools.transfer.key_differences import Difference

PREVIEW_BYTES: Final = 60
"""How many bytes of a value `import --dry-run` shows."""


def show_change(session: Session, difference: Difference) -> None:
    """Print that a key would be added, changed or deleted."""
    old, new, key = difference.target, difference.source, escaped(difference.key)
    if session.as_json:
        change = "deleted" if new is None else "added" if old is None else "changed"
        fields: dict[str, Any] = {"change": change, **text_field("key", difference.key)}
        if old is not None:
            fields |= text_field("old_value", old.value)
        if new is not None:
            fields |= text_field("value", new.value)
        session.json(fields)
    elif new is None:
        session.line(f"- {key}", "red")
    elif old is None:
        session.line(f"+ {key}: {_excerpt(new.value, 0)}", "green")
    else:
        # Long values are shown from shortly before their first difference.
        same = len(commonprefix([old.value, new.value]))  # noqa: RUF071
        start = 0 if same < PREVIEW_BYTES * 2 // 3 else same - PREVIEW_BYTES // 3
        before, after = _excerpt(old.value, start), _excerpt(new.value, start)
        session.line(f"~ {key}: {before} -> {after}", "yellow")


def _excerpt(value: bytes, start: int) -> str:
    end = start + PREVIEW_BYTES
    text = f'"{escaped(value[start:end])}"'
    if not start and end >= len(value):
        return text
    before, after = "..." if start else "", "..." if end < len(value) else ""
    return f"{before}{text}{after} ({len(value)} bytes)"
