"""
The arguments and the environment that `run` and `lock` give to another program.

Rule: that program sees no difference from being started by `env`, except for those that
docs/reference/kvdbctl.md lists.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

import click

from kvdb.tools.cli.runtime.options import Command

_COERCED_LOCALES: Final = ("C.UTF-8", "C.utf8", "UTF-8")
"""What Python puts into `LC_CTYPE` if it starts without a locale (PEP 538)."""


def inherited_environment() -> dict[str, str]:
    """Return this process's environment, without the locale that Python has added."""
    environment = dict(os.environ)
    if environment.get("LC_CTYPE") in _COERCED_LOCALES:
        # Only Linux shows the environment with which a process has started.
        with suppress(OSError), open("/proc/self/environ", "rb") as file:
            entries = os.fsdecode(file.read()).split("\0")
            del environment["LC_CTYPE"]
            for name, _, value in (entry.partition("=") for entry in entries):
                if name == "LC_CTYPE":
                    environment.setdefault(name, value)
    return environment


class WrapperCommand(Command):
    """A command whose last argument is the command line of another program."""

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        """Return the words of the usage line, with `--` before the last."""
        *own, command = super().collect_usage_pieces(ctx)
        return [*own, "--", command]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse `args`, in which our options end at the other program's first word."""
        # Click's `allow_interspersed_args` would end them at the name of a lock, and so
        # break `lock NAME --ttl 30 -- COMMAND`.
        parameters = self.get_params(ctx)
        options = [one for one in parameters if isinstance(one, click.Option)]
        takes_value = {name for one in options if not one.is_flag for name in one.opts}
        missing_arguments = len(parameters) - len(options)
        words = enumerate(args)
        for at, word in words:
            if word == "--":
                break
            if word in takes_value:
                next(words, None)
            elif word == "-" or not word.startswith("-"):
                missing_arguments -= 1
                if not missing_arguments:
                    return super().parse_args(ctx, [*args[:at], "--", *args[at:]])
        return super().parse_args(ctx, args)
