"""Members that are started through a link named `etcd`, and etcdctl to use them."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from attrs import define

from tests.judges.programs import running
from tests.support.processes import PATIENCE, until

PROGRAMS = Path(sys.executable).parent
READY_LINE = "ready to serve client requests"


@define
class Started:
    """A member's process."""

    process: subprocess.Popen[bytes]
    path: Path

    @property
    def log(self) -> str:
        return self.path.read_text()

    def wait_ready(self) -> Started:
        def is_ready() -> bool:
            assert self.process.poll() is None, self.log
            return READY_LINE in self.log

        until(is_ready, f"the ready line in {self.path}")
        return self

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(PATIENCE)


@define
class Link:
    """A directory in which `etcd` on PATH is kvdb."""

    directory: Path
    environment: dict[str, str]
    _stack: ExitStack
    _starts: int = 0

    def start(self, *command: str, **variables: str) -> Started:
        """Start a command that runs until it is stopped."""
        self._starts += 1
        log = self.directory / f"{self._starts}.log"
        environment = self.environment | variables
        process = running(command, log, cwd=self.directory, env=environment)
        return Started(self._stack.enter_context(process), log)

    def run(self, *command: str, status: int = 0) -> str:
        """Run a command that ends by itself with `status`, and return its output."""
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=PATIENCE,
            check=False,
        )
        assert done.returncode == status, done.stdout
        return done.stdout

    def etcdctl(self, url: str, *words: str, status: int = 0) -> str:
        timeouts = "--dial-timeout=60s", "--command-timeout=60s"
        return self.run(
            "etcdctl", f"--endpoints={url}", *timeouts, *words, status=status
        )


@contextmanager
def linked(directory: Path) -> Iterator[Link]:
    """Create the link; the processes that are started with it end with the block."""
    (directory / "bin").mkdir()
    (directory / "bin/etcd").symlink_to(PROGRAMS / "kvdb")
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("ETCD", "KVDB_")) and "proxy" not in name.lower()
    }
    environment["PATH"] = f"{directory / 'bin'}:{PROGRAMS}:{os.environ['PATH']}"
    with ExitStack() as stack:
        yield Link(directory, environment, stack)
