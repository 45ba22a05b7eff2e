"""
Describes the machine and the versions of what is measured.
"""

from __future__ import annotations

import contextlib
import os
import platform
import re
import shutil
import ssl
import struct
import subprocess
import sys
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path
from typing import Final

from benchmarks.systems.etcd import installed_etcd

PACKAGES: Final = ("kvdb", "Twisted", "rocksdict", "klein", "attrs")
PROGRAMS: Final = {"wrk": ["-v"], "go": ["version"]}
PROGRAM_SECONDS: Final = 10.0
BUSY_LOAD: Final = 0.5
"""Load average per CPU above which figures are unreliable."""

KEY_EXCHANGES: Final = {23: "P-256", 24: "P-384", 29: "X25519", 4588: "X25519MLKEM768"}
"""The names of TLS's groups, by their numbers in IANA's registry."""

_KEY_SHARE: Final = 51
"""The number of the extension in which a client offers its keys (RFC 8446)."""


def machine(data_directory: Path) -> dict[str, str]:
    """The properties of the machine, by name."""
    return {
        "processor": _line(Path("/proc/cpuinfo"), "model name") or platform.machine(),
        "processors": str(os.cpu_count()),
        "memory": _line(Path("/proc/meminfo"), "MemTotal") or "unknown",
        "kernel": platform.release(),
        "system": _line(Path("/etc/os-release"), "PRETTY_NAME", "=") or "unknown",
        "file system": file_system(data_directory),
        "load at start": " ".join(f"{load:.2f}" for load in os.getloadavg()),
        "Python": f"{sys.version.split()[0]} of {sys.base_prefix}",
        "key exchange of Python's TLS": key_exchange(ssl.create_default_context()),
        **dict(_versions()),
    }


def warnings(data_directory: Path) -> Iterator[str]:
    """Reasons why figures from this machine are unreliable."""
    load = os.getloadavg()[0]
    if load > BUSY_LOAD * (os.cpu_count() or 1):
        yield f"the machine is busy (load {load:.1f}): figures are unreliable"
    if file_system(data_directory) in ("tmpfs", "ramfs"):
        yield f"{data_directory} is in memory, not on a disk: set --data-dir"


def key_exchange(context: ssl.SSLContext) -> str:
    """
    Name the group that a client with `context` offers first.  The system chooses it,
    and it can triple the cost of a handshake.  Before Python 3.15, `ssl` does not tell.
    """
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, False, "localhost").do_handshake()
    hello = sent.read()[43:]  # after the headers, the version and the random bytes
    for width in (1, 2, 1):  # skip the session's id, the ciphers and the compressions
        hello = hello[width + int.from_bytes(hello[:width], "big") :]
    extensions = hello[2:]
    while extensions:
        kind, size = struct.unpack_from("!HH", extensions)
        if kind == _KEY_SHARE:
            [group] = struct.unpack_from("!H", extensions, 6)
            return KEY_EXCHANGES.get(group, f"group {group}")
        extensions = extensions[4 + size :]
    return "unknown"


def _line(path: Path, name: str, separator: str = ":") -> str | None:
    """The value of the first line `name: value` of a file."""
    try:
        lines = path.read_text().splitlines()
    except OSError:
        return None
    for line in lines:
        key, _, value = line.partition(separator)
        if key.strip() == name:
            return value.strip().strip('"')
    return None


def file_system(directory: Path) -> str:
    """The type of the file system of a directory."""
    place = str(directory.resolve())
    best, kind = "", "unknown"
    for line in Path("/proc/mounts").read_text().splitlines():
        _, mounted, its_kind, *_ = line.split()
        inside = mounted == "/" or f"{place}/".startswith(f"{mounted}/")
        if inside and len(mounted) >= len(best):
            best, kind = mounted, its_kind
    return kind


def _versions() -> Iterator[tuple[str, str]]:
    for package in PACKAGES:
        try:
            yield package, metadata.version(package)
        except metadata.PackageNotFoundError:
            pass
    etcd = installed_etcd()
    if etcd is not None:
        yield "etcd", etcd[1]
    for program, arguments in PROGRAMS.items():
        if shutil.which(program) is None:
            continue
        try:
            done = subprocess.run(
                [program, *arguments],
                capture_output=True,
                text=True,
                check=False,  # wrk prints its version with exit status 1
                timeout=PROGRAM_SECONDS,
            )
        except (OSError, subprocess.TimeoutExpired):
            continue
        said = re.search(r"\d+\.\d+(\.\d+)?", done.stdout + done.stderr)
        yield program, said[0] if said else "unknown"
