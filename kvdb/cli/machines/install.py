"""`install`: installs a machine's directory from `init` as a systemd service."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import click

from kvdb.cli.runtime.console import DONE
from kvdb.cli.runtime.offline_command import line, offline_command
from kvdb.cli.runtime.options import FILE_NAME
from kvdb.deploy.install import Installer
from kvdb.deploy.system import System, running_bin_dir


@click.command("install")
@click.argument("directory", type=FILE_NAME)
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
@offline_command
def install(directory: str, replace: bool, keep_data: bool) -> int:
    """
    Install a machine's DIRECTORY on this machine, and start its member.

    DIRECTORY is a copy of one that "init" has written.  The command requires root and
    systemd.  It creates the user kvdb, copies the files to /etc/kvdb, and enables
    kvdb.service.  Run again, it installs new certificates without a restart, and keeps
    the configuration.
    """
    if replace and keep_data:
        raise click.UsageError("--replace and --keep-data exclude each other")
    now = datetime.now(UTC)
    installer = Installer(Path(directory), System(), running_bin_dir(), now, line)
    installer.install(replace, keep_data)
    return DONE
