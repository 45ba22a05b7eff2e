"""A short run with a few hundred leases, and what a run can find."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvdb.core.node.leases.lease_expiry import GRACE_SECONDS
from tests.chaos.cluster import TICK, Cluster
from tests.chaos.leaders import Leadership
from tests.chaos.leases import End, HeldLease, LeaseRun, due

SLACK = GRACE_SECONDS + 2 * TICK


def test_an_early_end_is_detected() -> None:
    lease = HeldLease(1, 5, sent=10.0, answered=10.2)
    assert End(lease, 14.9).is_early
    assert not End(lease, 15.1).is_early
    assert End(lease, 15.7).late == pytest.approx(0.5)


def test_a_restarted_leader_counts_from_its_start() -> None:
    lease = HeldLease(1, 5, sent=10.0, answered=10.0)
    steady = Leadership(1, up_since=0.0, since=1.0, until=14.0)
    restarted = Leadership(2, up_since=12.0, since=14.5, until=30.0)
    waiting = Leadership(3, up_since=2.0, since=20.0, until=30.0)
    assert due(lease, [steady, restarted]) == pytest.approx(17 + SLACK)
    assert due(lease, [steady, waiting]) == 20.0
    assert due(lease, [steady]) == float("inf")


@pytest.mark.timeout(180)
def test_no_lease_ends_early(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    run = LeaseRun(cluster, 1, 10, count=300, ttls=range(2, 5), pause=4)
    try:
        cluster.prepare(3)
        run.go()
    finally:
        cluster.end()
    assert not any(node.alive for node in cluster.all_nodes)
