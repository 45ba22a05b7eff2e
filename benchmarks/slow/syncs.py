"""
Makes the syncs of processes slow, with strace's fault injection.

A preloaded library would be cheaper, but Go programs such as etcd make their system
calls without the C library.

strace stops a process to which it has attached at every system call, which is too slow
for latencies of milliseconds.  `slow_syncs_prefix` avoids that, but must start the
process.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from benchmarks.process import Failed, Process, status_of
from tests.support.host import until

SYNC_CALLS: Final = "fsync,fdatasync"

_THREAD_START_CALLS: Final = "set_robust_list,sigaltstack"
"""
System calls that each new thread of the C library or of Go makes.  Despite its filter,
strace stops a thread at every call until the thread has made one that is traced.
"""


def absence() -> str | None:
    """Why syncs cannot be slowed down on this machine, or None."""
    if shutil.which("strace") is None:
        return "there is no strace on PATH: apt-get install strace"
    return None


def slow_syncs_prefix(seconds: float) -> list[str]:
    """
    The words to put before a command so that each of its syncs takes `seconds` longer.
    A seccomp filter lets its other system calls pass, and it keeps its process id.
    """
    options = _options(seconds, f"{SYNC_CALLS},{_THREAD_START_CALLS}")
    return ["strace", "-D", "--seccomp-bpf", *options]


def _options(seconds: float, traced: str) -> list[str]:
    delay = f"inject={SYNC_CALLS}:delay_enter={round(seconds * 1e6)}"
    return ["-f", "-o", os.devnull, "-e", f"trace={traced}", "-e", delay]


@contextlib.contextmanager
def slow_syncs(process: Process, seconds: float) -> Iterator[None]:
    """
    Add `seconds` to every sync of every thread of `process`, within the context.

    @raise Failed: strace could not attach to the process, or ended too early.
    """
    pid = process.running.pid
    command = ["strace", "-p", str(pid), *_options(seconds, SYNC_CALLS)]
    log = process.log.with_suffix(".strace")
    tracer = Process(f"strace of {process.name}", command, process.directory, log)

    def is_attached() -> bool:
        tracer.require_alive()
        return _is_traced(pid, tracer.running.pid)

    tracer.start()
    try:
        until(is_attached, f"{tracer.name} attaches")
        yield
        if process.alive:
            # Without strace the syncs were fast, and the figures would flatter.
            tracer.require_alive()
    finally:
        try:
            tracer.signal(signal.SIGTERM)  # which makes strace detach
            tracer.wait()
        finally:
            tracer.kill()


def require_filtered(process: Process) -> None:
    """
    Check that `process`, which `slow_syncs_prefix` has started, has a tracer and one
    more seccomp filter than this process.

    @raise Failed: its syncs are fast, or all of its system calls are slow.
    """
    ours, its = (status_of(pid) for pid in (os.getpid(), process.running.pid))
    if not its.get("TracerPid"):
        raise Failed(f"strace does not trace {process.name}")
    if its.get("Seccomp_filters", 0) <= ours.get("Seccomp_filters", 0):
        raise Failed(f"strace has set no seccomp filter in {process.name}")


def _is_traced(pid: int, tracer_pid: int) -> bool:
    """Whether the process `tracer_pid` traces all threads of the process `pid`."""
    try:
        statuses = [
            one.read_text() for one in Path(f"/proc/{pid}/task").glob("*/status")
        ]
    except OSError:
        return False  # a thread has just ended
    wanted = f"TracerPid:\t{tracer_pid}\n"
    return bool(statuses) and all(wanted in status for status in statuses)
