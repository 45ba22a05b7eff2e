"""Applications that embed a member, run as processes of their own."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.processes import PATIENCE


@contextlib.contextmanager
def application(directory, *arguments, **environment):
    """Run Python in `directory`, and kill its process group at the end."""
    with subprocess.Popen(
        [sys.executable, *arguments],
        cwd=directory,
        env={**os.environ, **environment},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait(PATIENCE)


def after(process, text):
    """Read the output of `process` up to `text`, and return the rest of that line."""
    seen = []
    for line in process.stdout:
        if text in line:
            return line.partition(text)[2].strip()
        seen.append(line)
    raise AssertionError(f"{text!r} is not in the output:\n{''.join(seen)}")


def has_ended(pid):
    """Whether process `pid` is gone, or a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True
