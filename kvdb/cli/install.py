"""`install`: installs a machine's directory from `init` as a systemd service."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import click

from kvdb.cli.console import DONE
from kvdb.cli.offline_command import line, offline_command
from kvdb.cli.options import FILE_NAME
from kvdb.deploy.install import Installer
from kvdb.deploy.system import System, running_bin_dir


@click.command("install")
@click.argument("directory", type=FILE_NAME)
@click.option(
    "--replace",
    is_flag=True,
    help="If this machine has another member, stop it and move its data aside.",
)
@offline_command
def install(directory: str, replace: bool) -> int:
    """
    Install a machine's DIRECTORY on this machine, and start its member.

    DIRECTORY is a copy of one that "init" has written.  The command requires root and
    systemd.  It creates the user kvdb, copies the files to /etc/kvdb, and enables
    kvdb.service.  Run again, it installs new certificates without a restart, and keeps
    the configuration.
    """
    now = datetime.now(UTC)
    Installer(Path(directory), System(), running_bin_dir(), now, line).install(replace)
    return DONE
