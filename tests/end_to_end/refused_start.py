"""Runs a member with a command line that it should refuse."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.support.processes import PATIENCE, TWISTD


def run(directory: Path, *options: str) -> tuple[int, str]:
    """The status and output of a node that should not start."""
    done = subprocess.run(
        [TWISTD, "-n", "--pidfile=", "kvdb", *options],
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr
