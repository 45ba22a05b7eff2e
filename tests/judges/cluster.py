"""
A new cluster for one judge.

Its members take the options of etcd: the same judges can run against a real etcd, which
is how the numbers in the catalogue were counted.
"""

from __future__ import annotations

import base64
import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from attrs import define, field

from tests.judges.checks import wait
from tests.judges.programs import flags, running
from tests.support.host import cpu_times
from tests.support.processes import ask, free_ports


@define(eq=False)
class Cluster:
    """
    Members, numbered from 0.

    @ivar ports: for clients.
    @ivar peers: the URL of each for the others, by name.
    """

    program: str
    directory: Path
    ports: list[int]
    peers: dict[str, str]
    _stack: ExitStack
    _running: dict[int, subprocess.Popen[bytes]] = field(factory=dict)

    @property
    def addresses(self) -> list[str]:
        return [f"127.0.0.1:{port}" for port in self.ports]

    @property
    def urls(self) -> list[str]:
        return [f"http://{address}" for address in self.addresses]

    def command(self, member: int) -> list[str]:
        """The command that starts a member."""
        name, peer = list(self.peers.items())[member]
        options = {
            "name": name,
            "data-dir": self.directory / name,
            "listen-client-urls": self.urls[member],
            "advertise-client-urls": self.urls[member],
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(map("=".join, self.peers.items())),
            "log-level": "error",
        }
        return [self.program, *flags(options)]

    def start(self, *members: int) -> None:
        """Start members, and wait until each answers a linearizable read."""
        for member in members:
            name = list(self.peers)[member]
            data = self.directory / name
            data.mkdir(mode=0o700, exist_ok=True)
            process = self._running[member] = self._stack.enter_context(
                running(self.command(member), self.directory / f"{name}.log")
            )
            (data / "pid").write_text(f"{process.pid}\n")
        for member in members:
            self._call(member, "kv/range", key="a")

    def stop(self, *, gently: bool = True) -> None:
        """Stop all running members at the same time, or kill them."""
        for process in self._running.values():
            (process.terminate if gently else process.kill)()
        while self._running:
            self._running.popitem()[1].wait(60)

    @contextmanager
    def without(self, *members: int, gently: bool = False) -> Iterator[None]:
        """Kill members, or stop them `gently`, and start them after the block."""
        for member in members:
            process = self._running.pop(member)
            (process.terminate if gently else process.kill)()
            process.wait(60)
        yield
        self.start(*members)

    def leader(self) -> int:
        """The member that leads, once there is one."""

        def leads(member: int) -> bool:
            status = self._call(member, "maintenance/status")
            return status.get("leader") == status["header"]["member_id"]

        return wait(lambda: list(filter(leads, self._running)), "a member leads")[0]

    def put(self, key: str, value: str) -> None:
        self._call(min(self._running), "kv/put", key=key, value=value)

    def delete(self, prefix: str) -> None:
        end = prefix[:-1] + chr(ord(prefix[-1]) + 1)
        self._call(min(self._running), "kv/deleterange", key=prefix, range_end=end)

    def processor_seconds(self) -> float:
        """What the running members have used."""
        return sum(sum(cpu_times(one.pid)) for one in self._running.values())

    def _call(self, member: int, method: str, **fields: str) -> Any:
        """Repeat a call until it succeeds."""
        url = f"{self.urls[member]}/v3/{method}"
        body = {k: base64.b64encode(v.encode()).decode() for k, v in fields.items()}

        def call() -> Any:
            answer = ask("POST", url, json.dumps(body).encode(), timeout=5)
            return answer.status == 200 and answer.json()

        return wait(call, url)


@contextmanager
def running_cluster(
    program: str, directory: Path, size: int, first: int | None = None
) -> Iterator[Cluster]:
    """
    A cluster that ends with the block.

    @param first: the port of the first member, if a suite wants a certain one.
    """
    clients, peers = free_ports(size), free_ports(size)
    if first is not None:
        clients[0] = first
    # The names are those that some suites expect.
    members = {f"pifpaf{n}": f"http://127.0.0.1:{port}" for n, port in enumerate(peers)}
    with ExitStack() as stack:
        cluster = Cluster(program, directory, clients, members, stack)
        cluster.start(*range(size))
        yield cluster
