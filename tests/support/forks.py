"""
Nodes that start in a tenth of the time: `twistd kvdb` as a fork of a process that has
imported its modules.

Importing them takes longer than all else that a node does at its start, and tests start
hundreds.  What runs after that is the same, in a process, directory and environment of
its own.  Tests of the command line start the real command.

The modules must not import the reactor: processes cannot share one.
"""

from __future__ import annotations

import atexit
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from multiprocessing import get_context
from multiprocessing.context import ForkServerProcess
from pathlib import Path
from typing import Final

from attrs import frozen

MODULES: Final = [
    "kvdb.api.etcd.server",
    "kvdb.api.http.site",
    "kvdb.api.http2.authority",
    "kvdb.core.node.node",
    "kvdb.api.rest.endpoints",
    "kvdb.server.metrics.exposition",
    "kvdb.server.config.options",
    "kvdb.server.storage_services",
    "twisted.scripts.twistd",
    "werkzeug.routing",
]
"""All that import no Klein, which imports the reactor."""

_FORKS: Final = get_context("forkserver")
_FORKS.set_forkserver_preload(MODULES)


def _run(
    arguments: Sequence[str], directory: Path, log: Path, environment: Mapping[str, str]
) -> None:
    """What the new process does; it does not return before the node has stopped."""
    assert "twisted.internet.reactor" not in sys.modules, "the reactor would be shared"
    assert sys.modules.keys() >= set(MODULES), "the fork would import them again"
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    output = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(output, 1)
    os.dup2(output, 2)
    sys.argv = ["twistd", *arguments]
    from twisted.scripts.twistd import run

    try:
        run()
    finally:
        # Python 3.13 and later do so by themselves.  A failed node sets its exit
        # status there.
        atexit._run_exitfuncs()


@frozen(slots=True)
class Fork:
    """Has the methods of `subprocess.Popen` that tests use."""

    _process: ForkServerProcess

    @property
    def pid(self) -> int:
        """Its process id."""
        assert self._process.pid is not None, "it was started"
        return self._process.pid

    @property
    def returncode(self) -> int | None:
        """The exit status, negative after a signal; None while it runs."""
        return self._process.exitcode

    def poll(self) -> int | None:
        """The same."""
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the exit status; raise `TimeoutExpired` after `timeout` seconds."""
        self._process.join(timeout)
        status = self.poll()
        if status is None:
            raise subprocess.TimeoutExpired("twistd", timeout or 0.0)
        return status

    def send_signal(self, number: int) -> None:
        """Send a signal, unless it has ended."""
        if self.poll() is None:
            with suppress(ProcessLookupError):  # it may have just exited
                os.kill(self.pid, number)

    def kill(self) -> None:
        """Kill it, unless it has ended."""
        self._process.kill()


def start_twistd(
    arguments: Sequence[str], directory: Path, log: Path, environment: Mapping[str, str]
) -> Fork:
    """Start `twistd ARGUMENTS` in `directory`; its output is appended to `log`."""
    words = arguments, directory, log, dict(environment)
    process = _FORKS.Process(target=_run, args=words, daemon=True)
    process.start()
    return Fork(process)
