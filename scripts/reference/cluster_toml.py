"""The tables of cluster.toml in docs/reference/options.md, from its classes."""

from __future__ import annotations

import attrs

from kvdb.tools.deploy.record import KINDS, Machine, Record, toml_value
from scripts.reference.docstrings import parse


def _default(field: attrs.Attribute[object]) -> str:
    if field.default is attrs.NOTHING:
        return "required"
    is_plain = isinstance(field.default, str | int)
    return f"`{toml_value(field.default)}`" if is_plain else "empty"


def _table(kind: type[Record] | type[Machine]) -> str:
    meanings = parse(kind.__doc__).texts("ivar")
    lines = ["| setting | value | default | meaning |", "| --- | --- | --- | --- |"]
    for field in attrs.fields(kind):
        name, meaning = field.name.replace("_", "-"), meanings[field.name]
        value = KINDS[str(field.type)][2].partition(",")[0]
        sentence = meaning[0].upper() + meaning[1:]
        lines.append(f"| `{name}` | {value} | {_default(field)} | {sentence} |")
    return "\n" + "\n".join(lines) + "\n\n"


def cluster() -> str:
    """Return the table of the settings at the top of the file."""
    return _table(Record)


def machine() -> str:
    """Return the table of the settings of one machine."""
    return _table(Machine)
