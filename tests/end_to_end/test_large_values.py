"""Many concurrent large values, written through a follower."""

from __future__ import annotations

import http.client
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kvdb.core.node.settings import NodeSettings
from tests.end_to_end.measures import peak_mib, reactor_cpu
from tests.support.processes import PATIENCE, Process
from tests.support.steady import steady_cluster

WRITERS = 150
VALUE_BYTES = 1 << 20
MOST_MEMORY_MIB = 300


def put(node: Process, number: int) -> int:
    """The status of a write of a large value."""
    value = number.to_bytes(4, "big") * (VALUE_BYTES // 4)
    connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=PATIENCE)
    try:
        connection.request("PUT", f"/large-{number}", value)
        return connection.getresponse().status
    finally:
        connection.close()


def cpu_for_a_heartbeat(leader: Process, nodes: list[Process]) -> float:
    """
    The most CPU time that any member's reactor uses while the leader serves one
    linearizable read, for which a majority must answer a heartbeat.
    """
    begun = [reactor_cpu(node) for node in nodes]
    assert leader.get("absent") is None
    return max(reactor_cpu(n) - was for n, was in zip(nodes, begun, strict=True))


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="no /proc")
def test_many_large_values_through_a_follower(tmp_path: Path) -> None:
    """
    Each write succeeds or is refused, none is unknown; no member runs out of memory or
    loses leadership.

    The members have long timeouts, so that other programs on the machine cannot cause
    an election.  That the writes would not cause one with the default timeout is
    checked in the members' CPU time, which does not count waiting for a CPU.
    """
    with steady_cluster(tmp_path) as cluster:
        leader = cluster.leader()
        term = leader.status()["term"]
        follower = next(n for n in cluster.nodes.values() if n is not leader)
        with ThreadPoolExecutor(WRITERS) as pool:
            writes = [pool.submit(put, follower, n) for n in range(WRITERS)]
            nodes = list(cluster.nodes.values())
            longest = cpu_for_a_heartbeat(leader, nodes)
            while not all(write.done() for write in writes):
                longest = max(longest, cpu_for_a_heartbeat(leader, nodes))
        assert longest < NodeSettings().election_timeout
        statuses = [write.result() for write in writes]
        found = Counter(statuses)
        assert set(found) <= {204, 503}, found
        assert found[204] >= WRITERS // 10, found
        for number, status in enumerate(statuses):
            value = follower.get(f"large-{number}")
            if status == 204:
                assert value == number.to_bytes(4, "big") * (VALUE_BYTES // 4)
            else:
                assert value is None
        for node in cluster.nodes.values():
            assert peak_mib(node) < MOST_MEMORY_MIB, (node.number, peak_mib(node))
        assert leader.status()["term"] == term
