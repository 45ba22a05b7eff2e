"""
The command `kvdb etcd`.  Programs run it with `--help` and `--version` before each
start, so these two do not import the server.
"""

from __future__ import annotations

import os
import platform
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Final

from kvdb.api.etcd.version import VERSION, parse_version
from kvdb.common.version import __version__
from kvdb.server.etcd_command.flags import (
    ETCD_FLAGS,
    FlagError,
    Ignored,
    Refused,
    Translated,
)
from kvdb.server.etcd_command.sources import parse_command_line, read_configuration

_ETCD_USAGE: Final = """\
Usage: kvdb etcd [FLAGS]

Run a member of kvdb in place of the program etcd, with etcd's flags, ETCD_* variables,
configuration file and defaults.  A link named etcd to the program kvdb does the same.
KVDB_* variables set the other options of kvdb --help.
"""

_HELP_HEADINGS: Final = {
    Translated: "Supported, with the meaning that they have in etcd:",
    Refused: "Refused, unless the value asks for what kvdb does anyway:",
    Ignored: "Ignored with a warning:",
}


def help_text() -> str:
    """Return the help.  envtest looks in it for lines that begin with a flag."""
    lines = [_ETCD_USAGE]
    for treatment, heading in _HELP_HEADINGS.items():
        lines.append(heading)
        for name, flag in sorted(ETCD_FLAGS.items()):
            if isinstance(flag, treatment):
                why = f"\n    {flag.why}." if isinstance(flag, Refused) else ""
                lines.append(f"  --{name}{why}")
        lines.append("")
    return "\n".join(lines)


def version_text(environment: Mapping[str, str]) -> str:
    """Return the four lines of `etcd --version`, with the version that clients see."""
    try:
        version = parse_version(environment.get("KVDB_ETCD_VERSION", VERSION))
    except ValueError as error:
        raise FlagError(f"KVDB_ETCD_VERSION: {error}") from None
    machine = platform.machine()
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}.get(machine, machine)
    return (
        f"etcd Version: {version}\n"
        f"Git SHA: none (kvdb {__version__})\n"
        "Go Version: none\n"
        f"Go OS/Arch: linux/{architecture}\n"
    )


def run(arguments: Sequence[str]) -> None:
    """
    Run the command until its member is stopped.

    @raise SystemExit: the member cannot start.
    """
    try:
        command_line = parse_command_line(arguments)
        if command_line.keys() & {"help", "version"}:
            is_help = "help" in command_line
            sys.stdout.write(help_text() if is_help else version_text(os.environ))
            return
        configuration = read_configuration(command_line, os.environ)
        # This import opens closed standard streams, before the reactor can take them.
        import_module("twisted.plugins.kvdb_plugin")
        from kvdb.server.etcd_command.service import run_member
        from kvdb.server.etcd_command.translation import translate

        translation = translate(configuration, os.environ)
    except FlagError as error:
        print(f"kvdb: {error}", file=sys.stderr)  # noqa: T201
        raise SystemExit(error.status) from None
    run_member(translation)
