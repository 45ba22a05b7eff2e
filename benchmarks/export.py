"""
`python -m benchmarks.export`: the time and memory of `kvdbctl export` and `import`.

A generated file of incompressible values is imported into a new member, and exported
from the member and from its backup.  The exit status is 1 if an export differs from the
file, or if a command needs `MAX_COMMAND_BYTES` of memory or more.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from rich.console import Console

from benchmarks.backup import running
from benchmarks.process import LOOPBACK, clean_environment
from kvdb.tools.transfer.formats.json_lines import END_FIELDS, header_fields, key_line
from kvdb.tools.transfer.key_source import SourceKey
from tests.support.host import free_ports

MAX_COMMAND_BYTES: Final = 300_000_000
"""The goal for the peak resident memory of an export or an import."""


def generate(path: Path, keys: int, value_bytes: int) -> None:
    """Write the export of a cluster that has so many keys."""
    chance = random.Random(0)
    with path.open("w") as file:
        file.write(json.dumps(header_fields(b"")) + "\n")
        for number in range(keys):
            # The first byte keeps the value from being UTF-8 by chance.
            value = b"\xff" + chance.randbytes(value_bytes - 1)
            entry = SourceKey(b"/key/%09d" % number, value, False)
            file.write(key_line(entry).decode())
        file.write(json.dumps(END_FIELDS) + "\n")


def take_digest(path: Path) -> bytes:
    """Return the SHA-256 of a file, and delete the file to free its space."""
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").digest()
    path.unlink()
    return digest


def measure(directory: Path, port: int, line: str) -> int:
    """Run a line of `kvdbctl`, print what it took, and return its peak memory."""
    command = [sys.executable, "-m", "kvdb.tools.cli", *line.split()]
    command += [f"--endpoints={LOOPBACK}:{port}", "--timeout=600"]
    environment = {**clean_environment("KVDB_"), "TMPDIR": str(directory)}
    began = time.monotonic()
    process = subprocess.Popen(command, cwd=directory, env=environment)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise SystemExit(f"{line} failed with status {process.returncode}")
    memory = usage.ru_maxrss << 10
    Console(highlight=False).print(
        f"{line}: {time.monotonic() - began:.1f} s,"
        f" {usage.ru_utime + usage.ru_stime:.1f} s of CPU, {memory / 1e6:.0f} MB"
    )
    return memory


def main() -> None:
    """Parse the command line and run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.export")
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--value-bytes", type=int, default=10_000)
    parser.add_argument("--directory", type=Path, help="on the disk to measure")
    arguments = parser.parse_args()
    count = arguments.megabytes * 10**6 // arguments.value_bytes
    port, peer_port = free_ports(2)
    with tempfile.TemporaryDirectory(dir=arguments.directory) as name:
        directory = Path(name).resolve()
        file = directory / "keys.jsonl"
        generate(file, count, arguments.value_bytes)
        with running(directory, [port], [f"http://{LOOPBACK}:{peer_port}"]):
            peaks = [measure(directory, port, "import keys.jsonl")]
            digests = {take_digest(file)}
            peaks.append(measure(directory, port, "export -o keys.jsonl"))
            digests.add(take_digest(file))
            measure(directory, port, "snapshot save backup")
        peaks.append(measure(directory, port, "export --from backup -o keys.jsonl"))
        digests.add(take_digest(file))
    if len(digests) > 1:
        raise SystemExit("an export differs from the file that was imported")
    sys.exit(max(peaks) >= MAX_COMMAND_BYTES)


if __name__ == "__main__":
    main()
