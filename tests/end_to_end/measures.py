"""What the process and the log of a real member tell about it."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.host import cpu_times
from tests.support.processes import Process


def first_index(node):
    return int(["0", *re.findall(r"it begins at index (\d+)", node.log)][-1])


def peak_mib(node: Process) -> int:
    """The peak memory of a node."""
    assert node.process is not None, "it was never started"
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    [line] = [one for one in status.splitlines() if one.startswith("VmHWM:")]
    return int(line.split()[1]) >> 10


def reactor_cpu(node: Process) -> float:
    """The CPU time of a node's main thread, in seconds."""
    assert node.process is not None, "it was never started"
    pid = node.process.pid
    return sum(cpu_times(pid, thread=pid))
