"""Applications that embed a member, run as processes of their own."""

import contextlib
import os
import selectors
import signal
import subprocess
import sys
import time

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


def after(process, text, seconds=PATIENCE):
    """Read the output of `process` up to `text`, and return the rest of that line."""
    deadline = time.monotonic() + seconds
    seen = []
    while line := _read_line(process.stdout, deadline):
        if text in line:
            return line.partition(text)[2].strip()
        seen.append(line)
    when = f" after {seconds:g} s" if time.monotonic() >= deadline else ""
    raise AssertionError(f"{text!r} is not in the output{when}:\n{''.join(seen)}")


def _read_line(pipe, deadline):
    """Return the next line, or what has come of it by the end or by the deadline."""
    line = b""
    with selectors.DefaultSelector() as selector:
        selector.register(pipe, selectors.EVENT_READ)
        while not line.endswith(b"\n") and (left := deadline - time.monotonic()) > 0:
            # Byte by byte, because the selector would not see what waits in a buffer.
            if selector.select(left):
                if not (byte := os.read(pipe.fileno(), 1)):
                    break
                line += byte
    return line.decode(errors="replace")
