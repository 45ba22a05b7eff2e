"""
Real members at two sites: two are near each other, and a tiebreaker is 80 ms away.

Each member is stopped and then killed in turn, while clients write.  With `-s`, the
test prints where the leader is after each step, and how long a put takes.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

import pytest

from benchmarks.slow.links import Relay
from tests.support.processes import LocalCluster, Process, until

pytestmark = pytest.mark.slow

FAR, SECOND, FIRST = 1, 2, 3
"""The members' ids.  The tiebreaker has the lowest, which wins ties."""

ROUND_TRIP_SECONDS = 0.08


@contextlib.contextmanager
def two_sites(directory: Path, priorities: dict[int, int]) -> Iterator[LocalCluster]:
    """A running cluster whose members reach each other through a delaying relay."""
    cluster = LocalCluster(directory)
    cluster.prepare(3)
    nodes = cluster.nodes

    def pids() -> dict[int, int]:
        return {n: node.process.pid for n, node in nodes.items() if node.process}

    with Relay(pids) as relay:
        ports = {n: int(urlsplit(node.peer_url).port or 0) for n, node in nodes.items()}
        urls = [f"http://127.0.0.1:{relay.forward(n, ports[n])}" for n in nodes]
        for n, node in nodes.items():
            node.options[node.options.index("--cluster") + 1] = ",".join(urls)
            node.options += ["--listen-peer-port", str(ports[n])]
            node.options += ["--leader-priority", str(priorities.get(n, 0))]
        relay.slow_down(None, ROUND_TRIP_SECONDS, only=FAR)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.end()


@contextlib.contextmanager
def requests_to(nodes: list[Process], outcomes: list[object]) -> Iterator[None]:
    """Keep writing and reading at each of `nodes`; record each status or error."""
    done = threading.Event()

    def work(node: Process) -> None:
        while not done.wait(0.01):
            try:
                outcomes.append(node.put("load", b"v").status)
                outcomes.append(node.ask("GET", "/load").status)
            except OSError as error:
                outcomes.append(error)

    threads = [threading.Thread(target=work, args=(node,)) for node in nodes]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        done.set()
        for thread in threads:
            thread.join()


def start(node: Process) -> None:
    """Start `node`, and wait until it is ready."""
    node.start()
    node.wait_ready()


def put_milliseconds(node: Process) -> float:
    """The median time of a put at `node`."""
    times = []
    for _ in range(9):
        began = time.monotonic()
        assert node.put("timed", b"v").status == 204
        times.append(time.monotonic() - began)
    return 1000 * median(times)


@pytest.mark.parametrize(
    "priorities", [{FIRST: 2, SECOND: 1}, {}], ids=["priorities", "none"]
)
def test_no_request_fails_while_the_leader_moves(
    tmp_path: Path, priorities: dict[int, int]
) -> None:
    outcomes: list[object] = []
    with two_sites(tmp_path, priorities) as cluster:
        nodes = cluster.nodes

        def step(action: Callable[[Process], object], number: int) -> None:
            """Do `action` to a member, wait for the leader, and print the figures."""
            others = [node for n, node in nodes.items() if n != number]
            best = SECOND if number == FIRST and action is not start else FIRST
            began = time.monotonic()
            # A crash is no handover, so the requests in flight may fail.
            with requests_to([] if action is Process.kill else others, outcomes):
                action(nodes[number])
                if priorities:
                    until(lambda: cluster.leader().number == best, f"{best} leads")
                leader = cluster.leader().number
                waited = time.monotonic() - began
            print(
                f"{action.__name__} {number}: {leader} leads after {waited:.0f} s;"
                f" a put at member {best} takes {put_milliseconds(nodes[best]):.0f} ms"
            )

        if priorities:
            until(lambda: cluster.leader().number == FIRST, f"{FIRST} leads")
        for end in (Process.stop, Process.kill):
            for number in (FIRST, SECOND, FAR):
                step(end, number)
                step(start, number)
    failed = [one for one in outcomes if one not in (200, 204)]
    print(f"{len(failed)} of {len(outcomes)} requests failed")
    assert outcomes
    assert failed == []
