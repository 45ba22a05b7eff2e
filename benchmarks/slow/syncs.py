"""
Makes the syncs of running processes slow, with strace's fault injection.

A preloaded library would be cheaper, but Go programs such as etcd make their system
calls without the C library.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from benchmarks.process import Process, until

SYNC_CALLS: Final = "fsync,fdatasync"


def absence() -> str | None:
    """Why syncs cannot be slowed down on this machine, or None."""
    if shutil.which("strace") is None:
        return "there is no strace on PATH: apt-get install strace"
    return None


@contextlib.contextmanager
def slow_syncs(process: Process, seconds: float) -> Iterator[None]:
    """
    Add `seconds` to every sync of every thread of `process`, within the context.

    @raise Failed: strace could not attach to the process, or ended too early.
    """
    pid = process.running.pid
    command = ["strace", "-f", "-p", str(pid), "-o", os.devnull]
    command += ["-e", f"trace={SYNC_CALLS}"]
    command += ["-e", f"inject={SYNC_CALLS}:delay_enter={round(seconds * 1e6)}"]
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
