"""
The commands that an administrator runs next, quoted for a POSIX shell.
"""

from __future__ import annotations

import os
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvdb.tools.deploy.administrator import Administrator
from kvdb.tools.deploy.hosts import bracketed
from kvdb.tools.deploy.record import Machine
from kvdb.tools.deploy.system import running_bin_dir

USUAL_OUTPUT_DIR: Final = "kvdb-cluster"
"""The directory that `init` writes by default, and in which `apply` looks."""

APPLY_WORDS: Final = ("apply", "--no-upgrade")
"""The command that completes another one, which must not also bring an upgrade."""


def short_path(path: Path) -> str:
    """Return `path` for a command line: relative if it is in the working directory."""
    here = Path.cwd()
    text = str(path.relative_to(here) if path.is_relative_to(here) else path)
    # scp would take these for an option or for a host.
    return f"./{text}" if text[0] != "/" and (text[0] == "-" or ":" in text) else text


def kvdbctl_command(profile: Path, *words: str) -> str:
    """Return the command that runs this installation's `kvdbctl` with a profile."""
    program = f"{running_bin_dir()}/kvdbctl"
    found = shutil.which("kvdbctl")
    if found is not None and os.path.realpath(found) == os.path.realpath(program):
        program = "kvdbctl"
    return shlex.join([program, "--profile", short_path(profile), *words])


def uses_apply(admin: Administrator, as_json: bool) -> bool:
    """
    Whether the next command is `apply`, and not `scp` and `install` for each machine.
    Programs that read JSON always get the latter, which they can run without a prompt.
    """
    return bool(admin.record.source) and not as_json


def as_root_on(machine: Machine, *words: str) -> str:
    """Return the command that runs `words` as root on `machine`."""
    # ssh passes its arguments to a second shell, and sudo may ask for a password.
    remote = [shlex.quote(word) for word in ("sudo", *words)]
    return shlex.join(["ssh", "-t", machine.host, *remote])


def install_commands(
    admin: Administrator, machines: Sequence[Machine], *options: str
) -> list[str]:
    """Return the commands that copy the directories of `machines` and install them."""
    commands = []
    program = f"{admin.record.bin_dir}/kvdbctl"
    for machine in machines:
        path = admin.machine_path(machine)
        target = f"{bracketed(machine.host)}:"
        commands.append(shlex.join(["scp", "-rp", short_path(path), target]))
        commands.append(as_root_on(machine, program, "install", *options, path.name))
    return commands
