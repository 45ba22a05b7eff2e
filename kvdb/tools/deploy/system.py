"""What `install` needs from the operating system: users, addresses and systemd."""

from __future__ import annotations

import errno
import os
import pwd
import shlex
import socket
import subprocess
import sys
import sysconfig
from pathlib import Path

from kvdb.tools.deploy.errors import DeployError


def running_bin_dir() -> str:
    """Return the directory with the programs of the installation that is running."""
    program = Path(sys.argv[0]).resolve()
    if program.name == "kvdbctl" and program.with_name("kvdb").exists():
        return str(program.parent)
    return sysconfig.get_path("scripts")


class System:
    """
    This machine.

    @ivar root: the directory in which `etc` and `var` are.
    """

    def __init__(self, root: Path = Path("/")) -> None:
        self.root = root

    def is_superuser(self) -> bool:
        """Whether this process runs as root."""
        return os.geteuid() == 0

    def run(self, *command: str) -> str:
        """
        Run a program to its end, and return its standard output.

        @raise DeployError: it is missing or has failed.
        """
        return self.run_within(None, *command)

    def run_within(self, seconds: float | None, *command: str) -> str:
        """
        Run a program as `run` does, but for at most `seconds`; None for no limit.

        @raise TimeoutError: the time has run out, and the program was killed.
        """
        if seconds is not None and seconds * 1000 >= 1 << 31:
            seconds = None  # poll(2) cannot wait that long, which is 24 days
        try:
            done = subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
                check=False,
                timeout=seconds,
            )
        except subprocess.TimeoutExpired:
            raise TimeoutError from None
        except FileNotFoundError:
            raise DeployError(f"{command[0]} is not installed") from None
        if done.returncode:
            why = done.stderr.strip().rstrip(".") or f"status {done.returncode}"
            raise DeployError(f'"{shlex.join(command)}" failed: {why}')
        return done.stdout

    def login_home(self) -> Path | None:
        """Return the home directory of the user who has called sudo, if one has."""
        try:
            return Path(pwd.getpwnam(os.environ["SUDO_USER"]).pw_dir)
        except KeyError:
            return None

    def user_ids(self, name: str) -> tuple[int, int] | None:
        """Return the user and group ids of a user, or None if there is no such user."""
        try:
            found = pwd.getpwnam(name)
        except KeyError:
            return None
        return found.pw_uid, found.pw_gid

    def own_addresses(self, host: str) -> list[str]:
        """
        Return those IP addresses of `host` that belong to this machine.

        @raise DeployError: the name cannot be resolved.
        """
        try:
            found = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        except socket.gaierror as error:
            raise DeployError(
                f"{host} cannot be resolved on this machine ({error.strerror}): add it"
                " to DNS or to /etc/hosts"
            ) from None
        own = []
        for family, kind, _, _, address in found:
            try:
                with socket.socket(family, kind) as trial:
                    trial.bind(address)
            except OSError as error:
                if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                    raise
            else:
                own.append(str(address[0]))
        return own
