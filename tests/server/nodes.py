"""Whole members, with real sockets and disks, in the process of the test."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import treq
from twisted.internet import reactor, task
from twisted.web.client import HTTPConnectionPool
from twisted.web.http_headers import Headers

from kvdb.server.config.options import Options
from kvdb.server.service import Kvdb, makeService
from tests.support.processes import free_ports
from tests.support.timeouts import timed


class Loop:
    """The reactor, except that stopping it is only recorded."""

    def __init__(self) -> None:
        self.stops = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(reactor, name)

    def stop(self) -> None:
        """Record it."""
        self.stops += 1


STEADY = ("--tick=20", "--election-ticks=1000", "--request-timeout=100")
"""However slow the machine, no election timeout, stalled disk or late request."""


class Nodes:
    """
    The nodes of one cluster.

    @ivar running: by id.
    @ivar pace: options of all nodes that concern time.
    """

    def __init__(
        self, directory: Path, size: int, pace: Sequence[str] = STEADY
    ) -> None:
        self.directory = directory
        self.pace = pace
        self.urls = [f"http://127.0.0.1:{port}" for port in free_ports(size)]
        self.running: dict[int, Kvdb] = {}
        self.loops: dict[int, Loop] = {}
        self.pool = HTTPConnectionPool(reactor, persistent=False)

    def options(self, number: int, *more: str) -> Options:
        """The options for a command line."""
        options = Options()
        options.parseOptions(
            [
                f"--id={number}",
                f"--cluster={','.join(self.urls)}",
                f"--data-dir={self.directory / str(number)}",
                *([] if "--listen-client-urls" in str(more) else ["--port=0"]),
                *self.pace,
                *more,
            ]
        )
        return options

    def start(self, number: int, *more: str) -> Kvdb:
        """Start a node."""
        loop = self.loops[number] = Loop()
        service = makeService(self.options(number, *more), loop)
        service.privilegedStartService()
        service.startService()
        self.running[number] = service
        return service

    async def stop(self, number: int) -> None:
        """Stop it."""
        await self.running.pop(number).stopService()

    async def end(self) -> None:
        """Stop all running nodes, of which none waits for a successor."""
        for number, service in list(self.running.items()):
            if service.node_service.node is not None:
                service.node_service.node.pump.raw_node.step_down()
            await self.stop(number)
        await self.pool.closeCachedConnections()

    def url(self, number: int, path: str) -> str:
        """A URL on a node."""
        port: Any = self.running[number].http.port
        return f"http://127.0.0.1:{port.getHost().port}{path}"

    async def ask(
        self, method: str, number: int, path: str, body: bytes = b"", **headers: str
    ) -> tuple[int, bytes, Any]:
        """Send a request; return status, body and headers."""
        answer = await treq.request(
            method,
            self.url(number, path),
            data=body,
            headers=Headers({n.replace("_", "-"): [v] for n, v in headers.items()}),
            pool=self.pool,
        )
        return answer.code, await answer.content(), answer.headers

    async def until(self, condition: Callable[[], Any]) -> None:
        """Wait until a condition holds; the timeout of the test limits it."""
        while not condition():
            await task.deferLater(reactor, 0.01)

    async def elect(self) -> None:
        """Make the first node the leader, without waiting for an election timeout."""
        for number, service in self.running.items():
            peers: Any = service.node_service.peers
            others = sorted(self.running.keys() - {number})
            await self.until(lambda p=peers, o=others: sorted(p.connected()) == o)  # type: ignore[misc]
        first = self.running[1].node_service.node
        assert first is not None
        if not first.raft.leading:  # as the only member
            first.raft.campaign()

    async def ready(self, *numbers: int) -> None:
        """Wait until these nodes are ready."""
        for number in numbers:
            node = self.running[number].node_service.node
            assert node is not None
            await self.until(node.is_ready)


def with_nodes(
    size: int, pace: Sequence[str] = STEADY
) -> Callable[[Callable[[Nodes], Awaitable[None]]], Callable[..., Any]]:
    """A test with nodes, which are stopped at the end."""

    def decorate(test: Callable[[Nodes], Awaitable[None]]) -> Callable[..., Any]:
        @timed
        async def run(tmp_path: Path) -> None:
            nodes = Nodes(tmp_path, size, pace)
            try:
                for number in range(1, size + 1):
                    nodes.start(number)
                await nodes.elect()
                await nodes.ready(*range(1, size + 1))
                await test(nodes)
            finally:
                await nodes.end()

        return run

    return decorate
