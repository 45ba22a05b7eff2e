"""Clients that send many requests and read no responses, with one real process."""

from __future__ import annotations

import contextlib
import socket
from pathlib import Path

import pytest

from tests.end_to_end.measures import peak_mib, reactor_cpu
from tests.support.processes import PATIENCE, Process, ask, local_cluster, until
from tests.support.steady import LONG_REQUESTS

VALUE_BYTES = 1 << 20
ASKED_BYTES = 128 << 10
"""Bytes of requests that each connection sends ahead."""

MOST_MEMORY_MIB = 170
"""Limit of the peak memory; it includes four pages and four events of 6 MiB each."""

CONNECTIONS = 250
"""Number of connections, each of which could hold a MiB."""

MOST_TOGETHER_MIB = 180

MOST_WORK_PAGES = 10
"""
Limit of the reactor's work for a client that does not read, as a number of pages of
keys, the most expensive response.  The client has asked for thousands of responses.
"""

ASKED = (
    b"GET /v",
    b"GET /v?consistency=stale",
    b"GET /v?consistency=stale&revision=2",
    b"GET /_/kv?prefix=/v",
    b"GET /metrics",
    b"GET /" + b"k" * 4000,
    b"GET /_/watch?since=0",
    b"GET /_/snapshot",
)


def greedy(node: Process, line: bytes, asked_bytes: int = ASKED_BYTES) -> socket.socket:
    """Send many requests, and wait until the node has begun to respond to them."""
    client = socket.create_connection(("127.0.0.1", node.port), PATIENCE)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    # The system takes all requests, even if the node stops reading them.
    client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * asked_bytes)
    request = line + b" HTTP/1.1\r\nHost: localhost\r\n\r\n"
    client.sendall(request * max(1, asked_bytes // len(request)))
    assert client.recv(1, socket.MSG_PEEK) == b"H"
    return client


def cpu_for_pages(node: Process, count: int) -> float:
    """The CPU time in which a node's reactor serves `count` pages of keys."""
    begun = reactor_cpu(node)
    for _ in range(count):
        assert ask("GET", node.url + "/_/kv?prefix=/v").status == 200
    return reactor_cpu(node) - begun


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="no /proc")
def test_memory_is_bounded_and_the_node_responds(tmp_path: Path) -> None:
    """
    With two connections for each kind of request.  The delay of a probe is measured in
    the reactor's CPU time, and compared with that of ordinary requests: neither the
    machine's speed nor its load changes the result.
    """
    with (
        local_cluster(tmp_path, 1, *LONG_REQUESTS) as cluster,
        contextlib.ExitStack() as clients,
    ):
        node = cluster.leader()
        for _ in range(3):
            assert node.put("v", bytes(VALUE_BYTES)).status == 204
        before = node.status()["term"]
        most_cpu = cpu_for_pages(node, MOST_WORK_PAGES)
        for line in ASKED * 2:
            begun = reactor_cpu(node)
            clients.enter_context(contextlib.closing(greedy(node, line)))
            assert ask("GET", node.url + "/_/live").status == 200
            assert reactor_cpu(node) - begun < most_cpu, line[:50]
        half = greedy(node, ASKED[1])
        clients.enter_context(contextlib.closing(half))
        half.shutdown(socket.SHUT_WR)
        assert node.put("w", b"value").status == 204
        assert node.get("w") == b"value"
        assert peak_mib(node) < MOST_MEMORY_MIB
        assert node.status()["term"] == before


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="no /proc")
def test_memory_is_bounded_for_all_connections_together(tmp_path: Path) -> None:
    """
    Connections that read nothing are closed once others wait, and free their memory.
    """
    with (
        local_cluster(tmp_path, 1, *LONG_REQUESTS, "--memory=256") as cluster,
        contextlib.ExitStack() as clients,
    ):
        node = cluster.leader()
        assert node.put("v", bytes(VALUE_BYTES)).status == 204
        for _ in range(CONNECTIONS):
            clients.enter_context(contextlib.closing(greedy(node, ASKED[1], 4096)))
        assert node.get("v") == bytes(VALUE_BYTES)
        cut = "read nothing while large reads waited (limit response_memory)"
        until(lambda: cut in node.log, "a connection is closed")
        assert peak_mib(node) < MOST_TOGETHER_MIB
