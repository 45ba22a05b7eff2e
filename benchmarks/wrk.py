"""
Closed loops over kvdb's HTTP API with wrk.

wrk runs `load.lua`, which prints the figures in the last line of output.
"""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Final

from benchmarks.latency import Latency
from benchmarks.load import Figures, Load
from benchmarks.process import Failed, run_to_end

SCRIPT: Final = Path(__file__).with_name("load.lua")
FIGURES: Final = "FIGURES "
ANSWER_SECONDS: Final = 10
"""Timeout of a request."""

MARGIN_SECONDS: Final = 30.0
"""How much longer than the measurement wrk may run."""

FEW_CONNECTIONS: Final = 32
"""Up to this number of connections, wrk uses one thread."""

ERROR_NAMES: Final = {
    "connect": "connections refused",
    "read": "errors reading",
    "write": "errors writing",
    "timeout": "timeouts",
    "status": "responses with status 400 or above",
}


def absence() -> str | None:
    """Why wrk cannot be used, or None."""
    return None if shutil.which("wrk") else "wrk is not installed"


def run(address: str, load: Load, seconds: int) -> Figures:
    """
    Run a load.

    @raise Failed: wrk failed.
    """
    threads = 1 if load.connections <= FEW_CONNECTIONS else 2
    keys = load.filled_keys if load.kind.reads else load.keys
    command = ["wrk", f"-t{threads}", f"-c{load.connections}", f"-d{seconds}s"]
    command += ["--timeout", f"{ANSWER_SECONDS}s", "-s", str(SCRIPT)]
    command += [f"http://{address}/", "--", load.kind.value]
    command += [str(load.value_bytes), str(keys), load.skew.value, str(load.seed)]
    done = run_to_end(command, seconds + MARGIN_SECONDS)
    return parse(done.output, done.cpu_seconds)


def parse(output: str, client_cpu_seconds: float | None = None) -> Figures:
    """
    Parse the output of wrk.

    @raise Failed: it has no figures.
    """
    for line in output.splitlines():
        if line.startswith(FIGURES):
            told = json.loads(line.removeprefix(FIGURES))
            return Figures(
                told["requests"],
                told["microseconds"] / 1e6,
                Latency(**told["latency"]),
                {ERROR_NAMES[k]: n for k, n in told["errors"].items() if n},
                client_cpu_seconds,
            )
    raise Failed("wrk printed no figures")
