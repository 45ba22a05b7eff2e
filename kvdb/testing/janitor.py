"""
A temporary directory that is removed even if the process that created it is killed.

    test process --- pipe: ids of members ---> janitor process

The pipe closes when the test process ends, for whatever reason.  The janitor then kills
the members and removes the directory.  A member normally ends by itself when its parent
does, but a paused member cannot.

Rule: the janitor runs this file as a script, without site-packages so that it starts in
milliseconds.  It may therefore import only the standard library and
`kvdb.common.portable`.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvdb.common.portable import process_states

KILLED_WAIT_SECONDS: Final = 30.0
"""Seconds that the janitor waits for killed members to end before it removes files."""

_RUN_SCRIPT: Final = (
    "import runpy, sys; sys.path.append(sys.argv.pop());"
    " runpy.run_path(sys.argv.pop(), run_name='__main__')"
)
"""Takes its last argument as the directory of kvdb, and runs the one before it."""


class Janitor:
    """
    The owner of a temporary directory, and of the processes that write to it.

    @ivar directory: the temporary directory, which exists until `close`.
    """

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="kvdb-"))
        arguments = [self.directory, Path(__file__), Path(__file__).parents[2]]
        try:
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", _RUN_SCRIPT, *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                bufsize=0,
                # The janitor must survive a signal to the test's whole process group.
                start_new_session=True,
            )
        except BaseException:
            self.directory.rmdir()
            raise

    def adopt(self, pid: int) -> None:
        """Have the process `pid` killed if it still runs when this process ends."""
        started = _start_time(pid)
        if started is not None:
            assert self._process.stdin is not None
            self._process.stdin.write(f"{pid} {started}\n".encode())

    def close(self) -> None:
        """Remove the directory now.  The caller has ended the adopted processes."""
        shutil.rmtree(self.directory, ignore_errors=True)
        # Closing the pipe would not end the janitor while a fork of the test has it.
        self._process.kill()
        self._process.communicate()


def _start_time(pid: int) -> str | None:
    """
    When a running process started, which tells it from a later process with the same
    id; None if the process has ended.
    """
    state = process_states(pid).get(pid)
    return None if state is None or state.has_ended else state.started


def _clean_up_after_parent(directory: str) -> None:
    """Wait until standard input closes, then kill the processes and remove files."""
    adopted = [(int(pid), started) for pid, started in map(str.split, sys.stdin)]
    deadline = time.monotonic() + KILLED_WAIT_SECONDS
    for pid, started in adopted:
        # A member that still runs could create files while the directory is removed.
        while _start_time(pid) == started and time.monotonic() < deadline:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            time.sleep(0.01)
    shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    _clean_up_after_parent(sys.argv[1])
