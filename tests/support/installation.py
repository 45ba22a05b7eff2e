"""Builds the files of a release, and installs them in empty environments."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from runpy import run_path

from tests.support import ROOT

SCRIPT = run_path(str(ROOT / "scripts/build_release.py"))


def built(build: Callable[[Path], None], target: Path) -> Path:
    """The directory with the files of the release: $RELEASE, or `target`, built now."""
    given = os.environ.get("RELEASE")
    if given:
        return Path(given).resolve()
    build(target)
    return target


def run(command: Sequence[str | Path], directory: Path) -> str:
    """Run a command that must succeed, without this environment; return its output."""
    done = subprocess.run(
        command,
        cwd=directory,
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


def environment() -> dict[str, str]:
    """The environment of a user who knows nothing of this repository."""
    return {
        name: value
        for name, value in os.environ.items()
        if name != "PYTHONPATH" and not name.startswith("KVDB_")
    }


def environment_in(directory: Path) -> Path:
    """Create an empty environment; return the directory of its programs."""
    run([sys.executable, "-m", "venv", "environment"], directory)
    return directory / "environment/bin"


def install(programs: Path, wheel: Path) -> None:
    """Install a wheel with what it requires."""
    run([programs / "pip", "install", "--quiet", wheel], programs)
