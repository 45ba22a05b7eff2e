"""
The programs of the judges: where they come from, and their processes.

Rules: a program on PATH is preferred to one that would be installed.  A process ends
with the block that started it, by its id.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.processes import end_with_tests


class NotInstalled(Exception):
    """A program is missing, so its judge is skipped; the text says how to get it."""


def installed(program: str, package: str) -> str:
    """
    The path of a program that Debian has.

    @raise NotInstalled: it is missing.
    """
    path = shutil.which(program)
    if path is None:
        raise NotInstalled(f"{program} is not installed: apt-get install {package}")
    return path


def etcdctl_of(release: str) -> str:
    """
    The path of the first etcdctl on PATH that belongs to a release, such as `3.5`.

    Each Debian has only one release.  To have both, unpack the other's package with
    `dpkg -x`, and add its directory `usr/bin` to the end of PATH.

    @raise NotInstalled: there is none.
    """
    for directory in os.get_exec_path():
        if path := shutil.which("etcdctl", path=directory):
            version = subprocess.run(
                [path, "version"], capture_output=True, text=True, check=False
            )
            if f"etcdctl version: {release}." in version.stdout:
                return path
    raise NotInstalled(
        f"no etcdctl {release} is on PATH: the package etcd-client has 3.4 in Debian 12"
        " and 3.5 in Debian 13"
    )


def from_conda_forge(program: str, prefix: Path, *packages: str) -> str:
    """
    The path of a program; micromamba installs a missing one in `prefix`.

    @raise NotInstalled: it is missing, and so is micromamba.
    """
    if path := shutil.which(program) or shutil.which(prefix / "bin" / program):
        return str(path)
    if not shutil.which("micromamba"):
        raise NotInstalled(
            f"{program} is not installed: put it on PATH, or install micromamba, "
            f"which gets {' '.join(packages)} from conda-forge"
        )
    channel = ("--override-channels", "--channel=conda-forge")
    command = ["micromamba", "create", "-qy", f"--prefix={prefix}", *channel, *packages]
    subprocess.run(command, check=True)
    return str(prefix / "bin" / program)


def flags(options: Mapping[str, object]) -> list[str]:
    """Options as `--name=value`."""
    return [f"--{name}={value}" for name, value in options.items()]


@contextmanager
def running(
    command: Sequence[str | Path], log: Path, **options: Any
) -> Iterator[subprocess.Popen[bytes]]:
    """A process whose output is appended to `log`; options are those of `Popen`."""
    with log.open("ab") as file:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **options
        )
    try:
        end_with_tests(process.pid)
        yield process
    finally:
        process.kill()
        process.wait()
