"""Reads the keys in a TOML document.  Tables become paths."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator
from datetime import date, time
from itertools import islice
from typing import Any, Final

from attrs import frozen

from kvdb.common.json_fields import MAX_SHOWN_NAME
from kvdb.common.saved_text import syntax_hint
from kvdb.common.toml_text import NAME_OR_TEXT, NAME_PART
from kvdb.tools.transfer.formats.entries import (
    MAX_NESTING,
    InvalidInput,
    Located,
    check_nesting,
    child_key,
)
from kvdb.tools.transfer.key_source import SourceKey

MAX_TOML_TABLES: Final = 200_000
"""The most tables that the names in a TOML file may create.  Each takes about 1 KiB."""


@frozen(slots=True)
class _Float:
    """A float as it is written, because parsing turns the version 1.10 into 1.1."""

    text: str


def read_toml(text: str) -> Iterator[Located]:
    """Yield a key for each value in a TOML document."""
    _check_names(text)
    try:
        document = tomllib.loads(text, parse_float=_Float)
        yield from _keys_of_table(document, "", ())
    except InvalidInput:
        raise
    except RecursionError:
        raise InvalidInput("its arrays or tables are nested too deeply") from None
    except ValueError as error:
        found = re.fullmatch(r"(.*) \(at (line .*)\)", str(error), re.DOTALL)
        last = text.rstrip().count("\n") + 1
        why = f"{found[2]}: {found[1]}" if found else f"line {last}: {error}"
        raise InvalidInput(why + syntax_hint(text, error)) from None


def _check_names(text: str) -> None:
    """
    Refuse names that nest too deeply or create too many tables.  This precedes parsing,
    because the memory of `tomllib` grows with the square of a name's parts.
    """
    tables: set[int] = set()  # the hashes of their paths
    current, line, position = 0, 1, 0
    for found in NAME_OR_TEXT.finditer(text):
        name, is_header = found["name"], found["header"] is not None
        if name is None or not (is_header or "." in name):
            continue
        line += text.count("\n", position, found.start())
        position = found.start()
        parts = list(islice(re.finditer(NAME_PART, name), MAX_NESTING + 1))
        check_nesting(line, len(parts))
        if not (is_header or found["equals"]):
            continue
        table = 0 if is_header else current
        for part in parts if is_header else parts[:-1]:
            table = hash((table, part[0]))
            tables.add(table)
        if is_header:
            current = table
        if len(tables) > MAX_TOML_TABLES:
            raise InvalidInput(
                f"line {line}: has more than {MAX_TOML_TABLES} tables, the limit for"
                " TOML"
            )


def _keys_of_table(
    table: dict[str, Any], key: str, names: tuple[str, ...]
) -> Iterator[Located]:
    """Yield the keys in `table`.  `tomllib` keeps no lines, so places are names."""
    if len(names) >= MAX_NESTING:
        raise InvalidInput(f"{names[0]}: more than {MAX_NESTING} objects are nested")
    for name, value in table.items():
        path, child = (*names, json.dumps(name[:MAX_SHOWN_NAME])), child_key(key, name)
        if isinstance(value, dict):
            yield from _keys_of_table(value, child, path)
        else:
            entry = SourceKey(child.encode(), _text_of(value).encode(), False)
            yield Located(".".join(path), entry)


def _text_of(value: Any) -> str:
    if isinstance(value, (date, time)):
        return value.isoformat()
    return value if isinstance(value, str) else _json_of(value)


def _json_of(value: Any) -> str:
    if isinstance(value, _Float):
        return value.text.replace("_", "").removeprefix("+")
    if isinstance(value, list):
        return f"[{','.join(map(_json_of, value))}]"
    if isinstance(value, dict):
        fields = (f"{_json_of(name)}:{_json_of(one)}" for name, one in value.items())
        return f"{{{','.join(fields)}}}"
    return json.dumps(value, ensure_ascii=False, default=_text_of)
