"""
`completion`: scripts for shell completion.
"""

from __future__ import annotations

import click
from click.shell_completion import get_completion_class

from kvdb.tools.cli.runtime.console import NAME
from kvdb.tools.cli.runtime.options import Command


@click.command("completion", cls=Command)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print the completion script for SHELL."""
    kind = get_completion_class(shell)
    assert kind is not None, "Click supports all choices"
    variable = f"_{NAME.upper()}_COMPLETE"
    # Not a job: it must work even if the options in the environment are invalid.
    click.echo(kind(context.find_root().command, {}, NAME, variable).source())
