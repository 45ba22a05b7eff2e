"""
Real nodes: twistd processes, sockets on the loopback, and disks.

Unlike `kvdb.testing.Cluster`, these nodes take a command line of their own, can run
another release, and start as forks (`tests.support.forks`), which is much faster.  The
reservation of ports and the janitor are those of `kvdb.testing`.

Rules: it waits for conditions, never for fixed times, and ends every process by its id.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import signal
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from attrs import define, field

from tests.support.forks import Fork, start_twistd
from tests.support.host import PATIENCE, free_ports, until

TWISTD = str(Path(sys.executable).parent / "twistd")


@define
class Answer:
    """An HTTP response."""

    status: int
    body: bytes
    headers: dict[str, str]

    def json(self) -> Any:
        """The decoded body."""
        return json.loads(self.body)


def ask(
    method: str,
    url: str,
    body: bytes | None = None,
    headers: dict[str, str] | None = None,
    timeout: float = PATIENCE,
    tls: ssl.SSLContext | None = None,
) -> Answer:
    """Send a request; error statuses are returned, not raised."""
    request = urllib.request.Request(
        url, data=body, method=method, headers=headers or {}
    )
    try:
        with urllib.request.urlopen(request, timeout=timeout, context=tls) as answer:
            return Answer(answer.status, answer.read(), dict(answer.headers))
    except urllib.error.HTTPError as error:
        return Answer(error.code, error.read(), dict(error.headers))


@functools.cache
def _janitor() -> Any:
    """The janitor of this process.  It is never closed, and ends after this process."""
    # Not at the top: some judges import this module without the client's dependencies.
    from kvdb.testing.janitor import Janitor

    return Janitor()


def end_with_tests(pid: int) -> None:
    """
    Have the process `pid` killed when this process ends, even without any cleanup, as
    after the timeout of a test.
    """
    _janitor().adopt(pid)


@define
class Process:
    """
    A node.

    @ivar tree: the directory of its code, if not the code under test.
    @ivar tls: how to connect to its port for clients, if that has TLS.
    @ivar login: the headers with which `ask` authenticates, if it has accounts.
    """

    number: int
    port: int
    peer_url: str
    directory: Path
    options: list[str]
    process: subprocess.Popen[bytes] | Fork | None = None
    tree: Path | None = None
    tls: ssl.SSLContext | None = None
    login: dict[str, str] = field(factory=dict)

    @property
    def url(self) -> str:
        """Its URL for clients."""
        return f"{'https' if self.tls else 'http'}://127.0.0.1:{self.port}"

    @property
    def log(self) -> str:
        """Its log, since the first start."""
        path = self.directory / f"{self.number}.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def start(self) -> None:
        """Start it, without waiting until it is ready."""
        environment = {k: v for k, v in os.environ.items() if not k.startswith("KVDB_")}
        arguments = ["-n", "--pidfile=", "kvdb", *self.options]
        path = self.directory / f"{self.number}.log"
        if self.tree is None:
            self.process = start_twistd(arguments, self.directory, path, environment)
        else:
            environment["PYTHONPATH"] = str(self.tree)
            with path.open("ab") as log:
                self.process = subprocess.Popen(
                    [TWISTD, *arguments],
                    cwd=self.directory,
                    stdout=log,
                    stderr=log,
                    stdin=subprocess.DEVNULL,
                    env=environment,
                )
        end_with_tests(self.process.pid)

    def ask(
        self,
        method: str,
        target: str,
        body: bytes | None = None,
        headers: dict[str, str] | None = None,
        timeout: float = PATIENCE,
    ) -> Answer:
        """Send it a request."""
        headers = self.login | (headers or {})
        return ask(method, self.url + target, body, headers, timeout, self.tls)

    def ready(self) -> bool:
        """Whether it is ready, and serves requests with `login` if that is set."""
        assert self.process is not None, "it was never started"
        if self.process.poll() is not None:
            raise AssertionError(f"node {self.number} has ended:\n{self.log[-3000:]}")
        # A member is ready before the accounts of `--initial-accounts` exist.
        targets = ["/_/ready", "/_/status"] if self.login else ["/_/ready"]
        with contextlib.suppress(OSError):
            return all(self.ask("GET", one, timeout=2).status == 200 for one in targets)
        return False

    def wait_ready(self) -> None:
        """Wait until it is ready."""
        until(self.ready, f"node {self.number} serves")

    def status(self) -> Any:
        """Its status."""
        return self.ask("GET", "/_/status").json()

    def signal(self, number: int) -> None:
        """Send it a signal."""
        assert self.process is not None, "it was never started"
        self.process.send_signal(number)

    def wait(self) -> int:
        """Wait until it has ended; return the exit status."""
        assert self.process is not None, "it was never started"
        return self.process.wait(PATIENCE)

    def stop(self) -> int:
        """Stop it gracefully."""
        self.signal(signal.SIGTERM)
        return self.wait()

    def kill(self) -> None:
        """Kill it."""
        self.signal(signal.SIGKILL)
        self.wait()

    def put(self, key: str, value: bytes) -> Answer:
        """Write."""
        return self.ask("PUT", f"/{key}", value)

    def get(self, key: str) -> bytes | None:
        """Read linearizably."""
        answer = self.ask("GET", f"/{key}")
        assert answer.status in (200, 404), answer
        return answer.body if answer.status == 200 else None


@define
class LocalCluster:
    """@ivar nodes: by number, from 1."""

    directory: Path
    extra: list[str] = field(factory=list)
    nodes: dict[int, Process] = field(factory=dict)

    def prepare(self, size: int, peer_scheme: str = "http") -> None:
        """Choose ports for the initial members."""
        ports = free_ports(2 * size)
        urls = [f"{peer_scheme}://127.0.0.1:{port}" for port in ports[:size]]
        for number, port in enumerate(ports[size:], 1):
            self._add(number, port, urls, [])

    def _add(self, number: int, port: int, urls: list[str], more: list[str]) -> Process:
        options = ["--id", str(number), "--cluster", ",".join(urls)]
        options += ["--port", str(port), *more, *self.extra]
        url = urls[number - 1]
        node = Process(number, port, url, self.directory, options)
        self.nodes[number] = node
        return node

    def join(self, number: int) -> Process:
        """Prepare another member, to be started after it was added."""
        peer_port, port = free_ports(2)
        urls = [self.nodes[n].peer_url for n in range(1, number)]
        urls.append(f"http://127.0.0.1:{peer_port}")
        return self._add(number, port, urls, ["--join"])

    def start(self) -> None:
        """Start all members, and wait until they are ready."""
        for node in self.nodes.values():
            node.start()
        for node in self.nodes.values():
            node.wait_ready()

    def leader(self) -> Process:
        """The current leader."""

        def found() -> Process | None:
            for node in self.nodes.values():
                if node.process is None or node.process.poll() is not None:
                    continue
                with contextlib.suppress(OSError, ValueError):
                    if node.status()["role"] == "leader":
                        return node
            return None

        leader = until(found, "there is a leader")
        assert isinstance(leader, Process)
        return leader

    def end(self) -> None:
        """Kill all remaining processes."""
        for node in self.nodes.values():
            if node.process is not None and node.process.poll() is None:
                node.process.kill()
                node.process.wait(PATIENCE)


@contextlib.contextmanager
def local_cluster(directory: Path, size: int, *extra: str) -> Iterator[LocalCluster]:
    """A running cluster; if the test fails, the logs are printed at the end."""
    cluster = LocalCluster(directory, list(extra))
    cluster.prepare(size)
    try:
        cluster.start()
        yield cluster
    except BaseException:
        for node in cluster.nodes.values():
            print(f"--- node {node.number}\n{node.log[-4000:]}")
        raise
    finally:
        cluster.end()
