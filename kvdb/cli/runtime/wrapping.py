"""
The arguments and the environment that `run` and `lock` give to another program.

Rule: that program sees no difference from being started by `env`, except for those that
docs/reference/kvdbctl.md lists.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import Final

import click

from kvdb.cli.runtime.console import note
from kvdb.cli.runtime.options import Command, is_json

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
        """Parse `args`, and warn of options that may have been the other program's."""
        # They stay ours, because scripts rely on `lock NAME ./job --ttl 30`.
        early, late = self._options_in(ctx, args)
        if late and not ctx.resilient_parsing:
            note(
                sys.stderr,
                f"taken as an option of {ctx.command_path}, and not passed to the"
                f" command: {', '.join(late)}. Put -- before the command.",
                is_json(ctx.ensure_object(dict)) or "--json" in (*early, *late),
            )
        return super().parse_args(ctx, args)

    def _options_in(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[list[str], list[str]]:
        """Return the names of our options before and after the program's first word."""
        parameters = self.get_params(ctx)
        options = [one for one in parameters if isinstance(one, click.Option)]
        takes_value = {name: not one.is_flag for one in options for name in one.opts}
        missing_arguments = len(parameters) - len(options)
        early: list[str] = []
        late: list[str] = []
        words = iter(args)
        while (word := next(words, "--")) != "--":
            name, equals, _ = word.partition("=")
            if name in takes_value:
                (early if missing_arguments > 0 else late).append(name)
                if takes_value[name] and not equals:
                    next(words, None)
            elif word.startswith("-") and word != "-":
                break  # Click refuses an unknown option
            else:
                missing_arguments -= 1
        return early, late
