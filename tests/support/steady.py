"""
Real clusters for tests whose result must not depend on the speed of the machine.

With the default timeouts, a member that gets no CPU for a second causes an election,
and a request that takes five seconds fails.  Here both timeouts are as long as the
test's own patience.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from tests.support.processes import PATIENCE, LocalCluster, Process, ask, until

LONG_REQUESTS = ("--request-timeout", f"{PATIENCE:g}")
"""Options with which a request times out only when the test would give up as well."""

LATE_ELECTIONS = ("--election-ticks", "1000")
"""Options for the longest election timeout: 100 seconds at the default tick."""


@contextlib.contextmanager
def steady_cluster(directory: Path) -> Iterator[LocalCluster]:
    """
    A running cluster of three whose leader, member 2, changes only on request.

    If the test fails, the logs are printed.
    """
    cluster = LocalCluster(directory, list(LONG_REQUESTS))
    cluster.prepare(3)
    first, second, third = cluster.nodes.values()
    second.options += LATE_ELECTIONS
    third.options += LATE_ELECTIONS
    try:
        # The first election would take 100 seconds too.  So member 1 starts with the
        # default timeout, wins, hands leadership over, and restarts with the long one.
        cluster.start()
        until(lambda: _hand_over(first, second), "member 2 leads")
        first.stop()
        first.options += LATE_ELECTIONS
        first.start()
        for node in cluster.nodes.values():
            node.wait_ready()
        yield cluster
    except BaseException:
        for node in cluster.nodes.values():
            print(f"--- node {node.number}\n{node.log[-4000:]}")
        raise
    finally:
        cluster.end()


def _hand_over(leader: Process, successor: Process) -> bool:
    """Ask for a transfer of leadership; return whether the successor leads."""
    if leader.status()["role"] == "leader":
        body = b'{"id": %d}' % successor.number
        ask("POST", leader.url + "/_/leader", body)
    return bool(successor.status()["role"] == "leader")
