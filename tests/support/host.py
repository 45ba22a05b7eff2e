"""What tests and benchmarks need of their machine: waiting, ports and processes."""

from __future__ import annotations

import ctypes
import os
import resource
import socket
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

from kvdb.embed.ports import reserve_port

T = TypeVar("T")

PATIENCE: Final = 120.0
"""Default timeout of a condition, in seconds: none takes so long on a busy machine."""

POLL_SECONDS: Final = 0.02
"""Interval between two checks of a condition."""

MAX_RESERVED_PORTS: Final = 512
"""The most ports that stay reserved: far more than all clusters of one time have."""

_RESERVED: Final[deque[socket.socket]] = deque()


class Failed(AssertionError):
    """An operation failed; the message is one line."""


def until(
    condition: Callable[[], T],
    what: str,
    seconds: float = PATIENCE,
    poll_seconds: float = POLL_SECONDS,
) -> T:
    """
    Wait until `condition` returns a true value, and return it.

    @raise Failed: it did not within `seconds`.
    """
    deadline = time.monotonic() + seconds
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() > deadline:
            raise Failed(f"{what}: not within {seconds:g} s")
        time.sleep(poll_seconds)


def free_ports(count: int) -> list[int]:
    """Reserve free ports, so that a restarted member still finds its own free."""
    sockets = [reserve_port("127.0.0.1") for _ in range(count)]
    ports = [one.getsockname()[1] for one in sockets]
    _RESERVED.extend(sockets)
    while len(_RESERVED) > MAX_RESERVED_PORTS:
        _RESERVED.popleft().close()
    return ports


def has_ended(pid: int) -> bool:
    """Whether process `pid` is gone, or a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


def cpu_times(pid: int, thread: int | None = None) -> tuple[float, float]:
    """
    Return the CPU seconds of a process or a thread, in user mode and in the kernel.

    @raise OSError: there is no such process.
    """
    place = f"/proc/{pid}" + (f"/task/{thread}" if thread else "")
    ticks = Path(place, "stat").read_text().rpartition(")")[2].split()[11:13]
    user, system = (int(one) / os.sysconf("SC_CLK_TCK") for one in ticks)
    clock = ctypes.c_int()
    if not thread and not ctypes.CDLL(None).clock_getcpuclockid(
        pid, ctypes.byref(clock)
    ):
        user = time.clock_gettime(clock.value) - system  # so that the sum is exact
    return user, system


def children_cpu_seconds() -> float:
    """The CPU time of all processes that this one has started and awaited."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
