"""The tables of etcd's flags in docs/reference/etcd-api.md."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import TypeVar

from kvdb.server.etcd_command.flags import ETCD_FLAGS, Ignored, Refused, Translated

_Treatment = TypeVar("_Treatment", Translated, Refused, Ignored)


def supported() -> str:
    """
    Return the flags that `kvdb etcd` translates into kvdb's options: a sentence for
    those that keep their names, and a table of the others.
    """
    same = [
        name
        for name, flag in ETCD_FLAGS.items()
        if isinstance(flag, Translated) and flag.options == (name,)
    ]
    table = _table(
        Translated, "option of kvdb", lambda flag: _names(flag.options), omitted=same
    )
    return f"These set kvdb's option of the same name: {_names(same)}.\n\n{table}"


def refused() -> str:
    """Return the table of the refused flags, with the reasons in their errors."""
    return _table(Refused, "reason", lambda flag: _sentence(flag.why))


def ignored() -> str:
    """Return the table of the ignored flags, with the texts of their warnings."""
    return _table(Ignored, "whatever its value", lambda flag: _sentence(flag.instead))


def _table(
    treatment: type[_Treatment],
    heading: str,
    describe: Callable[[_Treatment], str],
    omitted: Container[str] = (),
) -> str:
    """Return a table in which the flags with the same description share a row."""
    rows: dict[str, list[str]] = {}
    for name, flag in ETCD_FLAGS.items():
        if isinstance(flag, treatment) and name not in omitted:
            rows.setdefault(describe(flag), []).append(name)
    return f"| flag of etcd | {heading} |\n| --- | --- |\n" + "".join(
        f"| {_names(sorted(names))} | {text} |\n" for text, names in rows.items()
    )


def _names(names: Iterable[str]) -> str:
    return ", ".join(f"`--{name}`" for name in names) or "none"


def _sentence(message: str) -> str:
    start = message if message.startswith("kvdb") else message[0].upper() + message[1:]
    return f"{start}."
