"""`snapshot accounts`, an internal command that `apply --restore` runs on machines."""

from __future__ import annotations

import json
from typing import TextIO

import click

from kvdb.tools.cli.runtime.console import DONE
from kvdb.tools.cli.runtime.offline_command import (
    json_option,
    offline_command,
    print_result,
)
from kvdb.tools.offline.accounts import read_accounts, replace_accounts
from kvdb.tools.offline.directory import locked, real_disk


@click.command("accounts", hidden=True)
@click.argument("directory")
@click.option("--replace", "source", type=click.File(encoding="ascii"))
@json_option
@offline_command
def accounts(directory: str, source: TextIO | None, as_json: bool) -> int:
    """Print the accounts' records in DIRECTORY, or replace them by such output."""
    if source is None:
        found = read_accounts(directory)
        print_result({key.hex(): value.hex() for key, value in found.items()}, True)
    else:
        records = {
            bytes.fromhex(k): bytes.fromhex(v) for k, v in json.load(source).items()
        }
        with locked(directory):
            replace_accounts(real_disk(), directory, records)
    return DONE
