"""Runs `python -m benchmarks` in a process of its own."""

from __future__ import annotations

import subprocess
import sys

from tests.support import ROOT
from tests.support.processes import PATIENCE


def benchmarks(
    *arguments: str, seconds: float = PATIENCE
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "benchmarks", *arguments],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
        timeout=seconds,
    )
