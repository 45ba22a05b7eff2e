"""`install`: installs a machine's directory from `init` as a systemd service."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from kvdb.server.config.config_file import ConfigError, read_config
from kvdb.server.config.options import LISTS, Options
from kvdb.tools.cli.runtime.console import DONE
from kvdb.tools.cli.runtime.offline_command import (
    is_json,
    json_option,
    line,
    offline_command,
    print_result,
)
from kvdb.tools.cli.runtime.options import FILE_NAME, Amount
from kvdb.tools.deploy.errors import DeployError
from kvdb.tools.deploy.install import Installer
from kvdb.tools.deploy.system import System, running_bin_dir
from kvdb.tools.deploy.templates import CONFIG_FILE


@click.command(
    "install",
    epilog='DIRECTORY is a copy of one that "init" has written.  The command '
    "creates the user kvdb, copies the files to /etc/kvdb, and enables "
    "kvdb.service.  Run again, it installs new certificates without a "
    "restart, and keeps the configuration.",
)
@click.argument("directory", type=FILE_NAME, required=False)
@click.option(
    "--replace",
    is_flag=True,
    help="If this machine has another member, stop it and move its data aside.",
)
@click.option(
    "--keep-data",
    is_flag=True,
    help="Use data that is already on a new machine, as after a restore.",
)
@click.option(
    "--update",
    is_flag=True,
    help="Also replace the configuration and the units, and restart if they change.",
)
@click.option("--restart", is_flag=True, help="Restart the member in any case.")
@click.option("--dry-run", is_flag=True, help="Only check, and say what would be done.")
@click.option(
    "--revert",
    is_flag=True,
    help="Without DIRECTORY: return to the installation from before the last --update.",
)
@click.option(
    "--wait",
    type=Amount(0),
    metavar="SECONDS",
    help="Fail if the member takes longer to start, but leave it starting.",
)
@json_option
@offline_command
def install(
    directory: str | None,
    replace: bool,
    keep_data: bool,
    update: bool = False,
    restart: bool = False,
    dry_run: bool = False,
    revert: bool = False,
    as_json: bool = False,
    wait: float | None = None,
) -> int:
    """
    Install a machine's DIRECTORY on this machine, and start its member.

    "apply" runs this on each machine.  It requires root and systemd.
    """
    if replace and keep_data:
        raise click.UsageError("--replace and --keep-data exclude each other")
    if revert == (directory is not None) or (revert and dry_run):
        raise click.UsageError("expected either DIRECTORY, or --revert alone")
    source = Path(directory or "")
    report = (lambda _: None) if dry_run else line
    now = datetime.now(UTC)
    installer = Installer(source, System(), running_bin_dir(), now, report, wait)
    if revert:
        installer.revert()
        return DONE
    if update or dry_run:
        _check_options(source / CONFIG_FILE)
    if dry_run:
        action = installer.check(replace, keep_data, update)
        print_result({"action": action.value}, is_json(as_json))
    else:
        installer.install(replace, keep_data, update, restart)
    return DONE


def _check_options(path: Path) -> None:
    """Refuse a configuration with a name or a value that this release would refuse."""
    checks: dict[str, Any] = {str(row[0]): row[4] for row in Options.optParameters}
    try:
        read_config(str(path), checks, {str(row[0]) for row in Options.optFlags}, LISTS)
    except ConfigError as error:
        reason = re.sub(rf"^{re.escape(str(path))}, line \d+", "option", str(error))
        raise DeployError(reason) from None
