"""Runs the commands of `kvdbctl` that work on files, in the process of the test."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from click.testing import CliRunner, Result

from kvdb.tools.cli.commands import tree

CLUSTER = "1=http://127.0.0.1:1,2=http://127.0.0.1:2"


def run(*arguments: str | Path, stdin: str | None = None, obj: Any = None) -> Result:
    """Run a command, mounted in another command group."""
    runner = CliRunner()
    return runner.invoke(
        tree,
        [str(one) for one in arguments],
        input=stdin,
        obj=obj,
        standalone_mode=False,
    )


def status(result: Result) -> int:
    if isinstance(result.exception, SystemExit):
        return int(result.exception.code or 0)
    if result.exception is not None:
        raise result.exception
    value: Any = result.return_value
    return int(value or 0)
