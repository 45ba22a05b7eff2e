"""The released states, and their code from this repository's history."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import ROOT

RELEASES = {
    "f4a6f46": 2,
    "d933311": 3,
    "c318dde": 4,
    "4e194d6": 5,
    "5ce5d46": 6,
    "7563ac7": 6,
    "7054c41": 6,
    "4ad2a2c": 7,
    "67e655b": 8,
    "3a01262": 9,
    "2baf464": 10,
    "ab279a3": 10,
    "961cdab": 10,
    "bd80304": 10,
    "5251bde": 11,
    "128b023": 11,
    "2444599": 11,
}
"""Their commits, oldest first, and the peer protocol that each speaks."""


def released_since(commit: str) -> list[str]:
    """The released state `commit`, and all later ones."""
    return list(RELEASES)[list(RELEASES).index(commit) :]


WITH_CONTINUOUS_BACKUP = released_since("7563ac7")


def to_run_beside(commits: list[str]) -> list[str]:
    """All of `commits` in `make release`, else the newest: each takes minutes of CI."""
    return commits if "RELEASE" in os.environ else commits[-1:]


def code_of(commit: str, tree: Path) -> Path:
    """Extract the code of `commit` into `tree`."""
    archive = subprocess.run(
        ["git", "archive", commit, "kvdb", "twisted"],
        cwd=ROOT,
        capture_output=True,
        check=False,
    )
    if archive.returncode:
        assert "RELEASE" not in os.environ, "a release requires the whole history"
        pytest.skip(f"the history does not hold {commit}: {archive.stderr!r}")
    subprocess.run(["tar", "-x", "-C", str(tree)], input=archive.stdout, check=True)
    return tree


def in_layout_of(code: Path, text: str) -> str:
    """Rewrite today's paths of modules for the release in `code`."""
    if (code / "kvdb/core").is_dir():
        return text
    return re.sub(r"\bkvdb[./](core|api|tools)\b", "kvdb", text)  # up to 0.12.0


def python_of(code: Path, directory: Path, *arguments: str) -> None:
    """Run Python in `directory`, with the release in `code`."""
    subprocess.run(
        [sys.executable, *(in_layout_of(code, one) for one in arguments)],
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(code)},
        check=True,
    )


def kvdbctl_of(code: Path, directory: Path, line: str) -> None:
    """Run the `kvdbctl` of the release in `code`."""
    python_of(code, directory, "-m", "kvdb.tools.cli", *line.split())
