"""The output of the commands that end by saying what to run next."""

from __future__ import annotations

from collections.abc import Sequence

from kvdb.tools.cli.runtime.offline_command import is_json, json_line, line


def print_steps(parts: Sequence[str | list[str]], **fields: object) -> None:
    """
    Print sentences and, indented, lists of commands.  With `--json`, print one object
    with `fields` and all the commands instead.
    """
    if is_json(False):
        commands = [one for part in parts if isinstance(part, list) for one in part]
        json_line({**fields, "commands": commands})
        return
    for number, part in enumerate(parts, 1):
        if isinstance(part, str):
            line(part)
            continue
        line("")
        for command in part:
            line(f"    {command}")
        if number < len(parts):
            line("")
