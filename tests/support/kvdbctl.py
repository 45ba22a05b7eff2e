"""Runs the installed `kvdbctl` in a process of its own."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

KVDBCTL = str(Path(sys.executable).parent / "kvdbctl")


def kvdbctl(*arguments: str | Path, status: int = 0) -> dict[str, Any]:
    """Run a command; return its JSON output."""
    words = [KVDBCTL, *map(str, arguments), "--json"]
    done = subprocess.run(
        words, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == status, (words, done)
    found: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    return found
