"""
Calls that only Linux has, each with a fallback for other Unix systems, such as macOS.

Servers are supported only on Linux.  The fallbacks let developers on other systems use
embedding, the pytest fixtures and `kvdbctl`.  Optimizations that are simply left out on
those systems, such as epoll, `sync_file_range` and some TCP options, are not here.

Rules:

* Each function looks for the call that it needs, and not at the name of the system, so
  tests on Linux reach a fallback by hiding the call.
* This module imports only the standard library, because `kvdb.testing.janitor` uses it.
"""

from __future__ import annotations

import errno
import fcntl
import os
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

_PROC: Final = Path("/proc")

_ZEROS_PER_WRITE: Final = 1 << 20
"""The bytes that `allocate` writes at a time if it has to write zeros."""

_UNSUPPORTED: Final = (errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY)
"""The errors with which a file system says that it does not implement a request."""


def sync_file(descriptor: int) -> None:
    """Make a file or a directory durable, with all of its metadata."""
    # On macOS, fsync(2) leaves the data in the disk's volatile cache.
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # After any other error, a second sync could succeed although data is lost.
            if error.errno not in _UNSUPPORTED:
                raise
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make a file's contents and size durable, but perhaps not its timestamps."""
    if hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC"):
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def allocate(descriptor: int, length: int) -> None:
    """
    Extend a file to at least `length` bytes with zeros, and reserve their disk space.
    Nothing else may write to the file meanwhile.
    """
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, 0, length)
        return
    # ftruncate(2) would leave a hole, for which no space is reserved.
    size = os.fstat(descriptor).st_size
    while size < length:
        size += os.pwrite(descriptor, bytes(min(_ZEROS_PER_WRITE, length - size)), size)


class ProcessState(NamedTuple):
    """
    What the system says about a process.

    @ivar has_ended: whether the process only waits for its parent to reap it.
    @ivar started: a word for the time of the process's start, which tells the process
        from a later one with the same id.
    """

    is_suspended: bool
    has_ended: bool
    parent: int
    group: int
    started: str


def process_states(pid: int | None = None) -> dict[int, ProcessState]:
    """Return the state of every process by its id, or only that of process `pid`."""
    rows = _rows_from_proc(pid) if _has_proc() else _rows_from_ps(pid)
    return {
        int(number): ProcessState(
            state[0] == "T", state[0] == "Z", int(parent), int(group), "-".join(started)
        )
        for number, state, parent, group, *started in rows
    }


def process_ids() -> list[int]:
    """Return the id of every process, on Linux much faster than `process_states`."""
    if not _has_proc():
        return list(process_states())
    return [int(name) for name in os.listdir(_PROC) if name.isdigit()]


def _has_proc() -> bool:
    return os.path.exists(_PROC / "self/stat")


def _rows_from_proc(pid: int | None) -> list[list[str]]:
    """Read id, state, parent, group and start of processes; see proc_pid_stat(5)."""
    rows = []
    for name in filter(str.isdigit, os.listdir(_PROC) if pid is None else [str(pid)]):
        with suppress(OSError, IndexError):  # the process may be gone
            stat = (_PROC / name / "stat").read_bytes()
            fields = stat.rpartition(b")")[2].decode().split()
            rows.append([name, *fields[:3], fields[19]])
    return rows


def _rows_from_ps(pid: int | None) -> list[list[str]]:
    """Ask ps(1) for id, state, parent, group and start of processes."""
    with suppress(OSError):
        output = _ps(pid, "pid", "state", "ppid", "pgid", "lstart")
        return [line.split() for line in output.decode().splitlines()]
    return []


def _ps(pid: int | None, *columns: str) -> bytes:
    """Return the given columns of ps(1), without headers, for one process or all."""
    selection = ["-A"] if pid is None else ["-p", str(pid)]
    formats = [word for column in columns for word in ("-o", f"{column}=")]
    return subprocess.run(
        ["ps", "-ww", *selection, *formats],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        # Every caller must get the same text for the time of a start.
        env={"PATH": os.defpath, "LC_ALL": "C", "TZ": "UTC"},
        check=False,  # ps fails if the process does not exist
    ).stdout


def command_line(pid: int) -> list[bytes]:
    """
    Return the arguments of a process, or none if it does not exist.  Without `/proc`,
    an argument with spaces is split.

    @raise OSError: the system does not show the process.
    """
    if not _has_proc():
        return _ps(pid, "args").split()
    try:
        return (_PROC / str(pid) / "cmdline").read_bytes().split(b"\0")
    except FileNotFoundError:
        return []


def wait_until_suspended(pid: int) -> None:
    """Wait until the child process `pid` is suspended or has ended; do not reap it."""
    if hasattr(os, "waitid"):
        with suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        return
    while state := process_states(pid).get(pid):
        if state.is_suspended or state.has_ended:
            return
        time.sleep(0.01)
