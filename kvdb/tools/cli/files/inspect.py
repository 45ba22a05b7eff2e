"""`fsck` and `dump`: check and print data directories."""

from __future__ import annotations

import json
from typing import Any

import click
from attrs import asdict

from kvdb.core.wal.unsynced import this_boot
from kvdb.tools.cli.runtime.console import DONE, FAILED
from kvdb.tools.cli.runtime.offline_command import (
    is_json,
    json_line,
    json_option,
    line,
    offline_command,
    print_result,
    progress_bar,
)
from kvdb.tools.cli.runtime.options import FILE_NAME
from kvdb.tools.offline import dump as dumping
from kvdb.tools.offline import fsck as checking

_DIRECTORY = click.argument("directory", type=FILE_NAME, required=False)
_DATA_DIR = click.option("--data-dir", type=FILE_NAME, help="The same as DIRECTORY.")


def _either(directory: str | None, data_dir: str | None) -> str:
    given = [one for one in (directory, data_dir) if one is not None]
    if len(given) != 1:
        raise click.UsageError("requires either DIRECTORY or --data-dir")
    return given[0]


@click.command("fsck")
@_DIRECTORY
@_DATA_DIR
@json_option
@offline_command
def fsck(directory: str | None, data_dir: str | None, as_json: bool) -> int:
    """
    Check a data directory for errors.

    Everything is read, and nothing is changed.  The exit status is 1 if there is an
    error.
    """
    with progress_bar("reading", None) as progress:
        found = checking.fsck(_either(directory, data_dir), this_boot(), progress)
    findings = found.findings
    if is_json(as_json):
        for one in findings.found:
            json_line(asdict(one))
    else:
        for one in findings.found:
            line(one.text())
        if findings.more:
            line(f"and {findings.more} more")
    print_result(
        {
            "errors": findings.errors,
            "segments": found.segments,
            "log_bytes": found.log_bytes,
            "entries": found.entries,
            "keys": found.keys,
            "digest": found.digest,
        },
        is_json(as_json),
    )
    return FAILED if findings.errors else DONE


@click.command(
    "dump",
    epilog="A damaged directory is printed as far as it can be read.",
)
@_DIRECTORY
@_DATA_DIR
@click.option("--show-keys", is_flag=True, help="Print keys instead of their lengths.")
@json_option
@offline_command
def dump(
    directory: str | None, data_dir: str | None, show_keys: bool, as_json: bool
) -> int:
    """
    Print the contents of a data directory, one item per line.

    Values are shown only by their length.  The exit status is 1 if data may be lost.
    """
    json_lines = is_json(as_json)
    for one in dumping.dump(_either(directory, data_dir), show_keys=show_keys):
        if json_lines:
            json_line(one)
        else:
            line(_text_of(one))
    return DONE


def _text_of(one: dict[str, Any]) -> str:
    what, *rest = one.items()
    return " ".join(
        [str(what[1]), *(f"{name}={_value(value)}" for name, value in rest)]
    )


def _value(value: Any) -> str:
    return "-" if value is None else json.dumps(value, ensure_ascii=True)
