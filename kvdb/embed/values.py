"""The conversion of keyword arguments to the text of a member's options."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import TypeAlias

Option: TypeAlias = (
    str
    | float
    | os.PathLike[str]
    | timedelta
    | Iterable[str]
    | Mapping[int, str]
    | None
)
"""The value of a member's option as a keyword argument; None stands for the default."""

PlainOptions: TypeAlias = dict[str, str | bool]
"""Options by keyword: a boolean for a flag, and otherwise the command line's text."""


def plain_options(
    data_dir: str | os.PathLike[str], options: Mapping[str, Option]
) -> PlainOptions:
    """
    Convert a data directory and keyword arguments to text and booleans.

    @raise TypeError: a value has a type that no option takes.
    """
    directory = os.path.expanduser(data_dir)
    plain = {
        name: _plain(name, value)
        for name, value in options.items()
        if value is not None
    }
    # An empty path must be refused later, instead of selecting the current directory.
    return {**plain, "data_dir": directory and os.path.abspath(directory)}


def _plain(name: str, value: object) -> str | bool:
    if isinstance(value, (str, bool)):
        return value
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    if isinstance(value, (int, float)):
        return str(value)
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, timedelta):
        return f"{value // timedelta(milliseconds=1)}ms"
    if isinstance(value, Mapping):
        return ",".join(f"{key}={item}" for key, item in value.items())
    if isinstance(value, Iterable):
        items = list(value)
        if all(isinstance(item, str) for item in items):
            return ",".join(items)
    raise TypeError(
        f"{name}: requires text, a number, a boolean, a path, a timedelta, a list of"
        f" texts or a dict by member id, not {value!r}"
    )
