"""
The standard input of a command in a script for `kvdbctl shell`.

Rule: such a command is refused if it reads standard input.  It must not get the rest of
the script, and an empty input would, for example, empty a key.
"""

from __future__ import annotations

import io
import os
import sys
from typing import Final, NoReturn

import click

_PATHS: Final = ("/dev/stdin", "/dev/fd/0", "/proc/self/fd/0")

_REFUSAL: Final = (
    "a command in a script has no standard input: use a file, or run the command"
    " outside the shell"
)


class _Refusing(io.RawIOBase):
    """A stream whose every read raises `click.UsageError`."""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: object) -> NoReturn:
        raise click.UsageError(_REFUSAL)


class _ScriptInput(io.TextIOWrapper):
    """The type of `sys.stdin` in a command of a script."""


def withhold_input() -> None:
    """
    Make this process's reads of `sys.stdin` raise `click.UsageError`.  The programs
    that it starts get /dev/null, as they do from cron.
    """
    with open(os.devnull) as empty:
        os.dup2(empty.fileno(), 0)
    sys.stdin = _ScriptInput(io.BufferedReader(_Refusing()), "utf-8")


def refuse_script_input(path: str) -> None:
    """
    Check a file name from the command line.

    @raise click.UsageError: it names standard input, and the command is in a script.
    """
    if path in _PATHS and isinstance(sys.stdin, _ScriptInput):
        raise click.UsageError(_REFUSAL)
