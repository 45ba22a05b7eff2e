"""
A temporary directory for data that must not outlive the process, such as a store that
was decrypted from a backup.
"""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

_GUARD: Final = 'trap "" HUP INT QUIT TERM; read _; rm -rf -- "$1"'
"""
The shell script of the guard process.  It removes a directory when its input ends,
which happens however the process that started it ends.
"""


@contextmanager
def scratch_directory() -> Iterator[str]:
    """
    Yield a new private directory in the directory for temporary files.  It is removed
    at the end of the block, or by a guard process if this process is killed.
    """
    with ExitStack() as guard, tempfile.TemporaryDirectory(prefix="kvdb-") as path:
        with suppress(OSError):  # a minimal container has no shell
            process = subprocess.Popen(
                ["/bin/sh", "-c", _GUARD, "kvdb-guard", path],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,  # out of reach of signals to this process group
            )
            guard.enter_context(process)
            # A forked child may hold the pipe open, so its end cannot be awaited.
            guard.callback(process.kill)
        yield path
