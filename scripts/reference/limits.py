"""
The tables of limits in docs/reference/limits.md.

The sentences are in limits.toml beside this module, whose head describes the format.
Every figure in them comes from a constant.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path
from pkgutil import resolve_name
from typing import Final

import attrs

_FIELD: Final = re.compile(r"\{([\w.]+)(?:\[(\d)\])?(?::(\w+))?\}")
_BINARY_UNITS: Final = (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10))


@attrs.frozen(kw_only=True)
class Row:
    """One limit.  The head of limits.toml describes the fields."""

    what: str
    limit: str
    beyond: str
    names: Sequence[str] = ()
    not_counted: str = ""
    shown: bool = False

    @property
    def constants(self) -> list[str]:
        """The paths of the constants that set the limit."""
        return list(dict.fromkeys(one[1] for one in _FIELD.finditer(self.limit)))


@cache
def sections() -> dict[str, list[Row]]:
    """Return the rows of limits.toml by section."""
    found = tomllib.loads(Path(__file__).with_name("limits.toml").read_text())
    return {name: [Row(**row) for row in rows] for name, rows in found.items()}


def all_rows() -> list[Row]:
    """Return the rows of all sections."""
    return [row for rows in sections().values() for row in rows]


def _value_of(constant: str, index: str | None = None) -> float:
    """Return a constant, an item of one, or the default of an attrs field."""
    path, _, name = constant.rpartition(".")
    owner = resolve_name(path if path.startswith("twisted.") else f"kvdb.{path}")
    if isinstance(owner, type) and attrs.has(owner):
        value = attrs.fields_dict(owner)[name].default
    else:
        value = getattr(owner, name)
    return value if index is None else value[int(index)]


def _number(value: float) -> str:
    return f"{int(value):,}" if value == int(value) else f"{value:,g}"


def _with_unit(value: float, unit: str | None) -> str:
    match unit:
        case None:
            return _number(value)
        case "bytes":
            for name, size in _BINARY_UNITS:
                if size <= value < 1024 * size and value % (size // 2) == 0:
                    return f"{_number(value / size)} {name}"
            return f"{_number(value)} bytes"
        case "time":
            return f"{_number(value)} s" if value >= 1 else f"{value * 1000:g} ms"
        case "percent":
            return f"{value * 100:g}%"
    raise ValueError(f"unknown unit {unit}")


def text(template: str) -> str:
    """Return `template` with each `{CONSTANT:UNIT}` replaced by its figure."""
    return _FIELD.sub(lambda m: _with_unit(_value_of(m[1], m[2]), m[3]), template)


def _table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [heads, ["---"] * len(heads), *rows]
    return "\n" + "".join(f"| {' | '.join(line)} |\n" for line in lines) + "\n"


def _as_code(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def limits(section: str) -> str:
    """Return the shown limits of a section, with their names in the metric."""
    rows = [row for row in sections()[section] if row.shown]
    width = 4 if any(row.names for row in rows) else 3
    return _table(
        ["what", "limit", "beyond the limit", "name"][:width],
        (
            [row.what, text(row.limit), text(row.beyond), _as_code(row.names)][:width]
            for row in rows
        ),
    )
