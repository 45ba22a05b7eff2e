"""`python -m kvdb.access hash NAME`, the former name of `kvdbctl user hash NAME`."""

import sys

import click

from kvdb.cli.access.user import InvalidEntry, hash_
from kvdb.cli.runtime.console import FAILED, INTERRUPTED

if __name__ == "__main__":
    try:
        click.Group(commands=[hash_], help="Create users for the access file.").main(
            prog_name="python -m kvdb.access",
            standalone_mode=False,
            help_option_names=["-h", "--help"],
        )
    except click.ClickException as error:
        click.echo(f"kvdb.access: {error.format_message()}", err=True)
        sys.exit(FAILED if isinstance(error, InvalidEntry) else error.exit_code)
    except click.Abort:
        sys.exit(INTERRUPTED)
