"""Late votes, for an earlier life of a candidate."""

from __future__ import annotations

from unittest import mock

import pytest

from kvdb.core.node.elections.failover import Failover
from kvdb.core.store.commands import Put
from tests.core.node.cluster import DELAY, Cluster


@pytest.mark.logs_errors  # of hung disks
def test_late_votes_do_not_count_for_a_shorter_log() -> None:
    """
    Three of five members have an acknowledged write. A fourth had it, not yet synced,
    when it campaigned and lost power. A vote for that log waits for a slow disk, and
    arrives when the member campaigns again without the write.
    """
    cluster = Cluster(5)
    leader = cluster.leader()
    cluster.settle()
    first = leader.raft.node_id
    loser, slow, holder, behind = (n for n in cluster.machines if n != first)

    def wait(seconds: float) -> None:
        """Advance the time without elections by timeout."""
        for _ in range(round(seconds / DELAY)):
            for node in cluster.nodes():
                node.raft.core.randomized_election_timeout = 1 << 30
            cluster.clock.advance(DELAY)

    with mock.patch.object(Failover, "process_gone"):
        cluster.isolate(behind)
        cluster.machines[loser].disk.hung = True
        cluster.put(leader, b"k", b"acknowledged")
        wait(0.01)
        cluster.machines[slow].disk.hung = True
        leader.write(Put(b"other", b"v")).addErrback(lambda _: None)
        wait(0.02)
        cluster.machines[first].stop()
        cluster.machines[first].start()
        cluster.cut.clear()
        wait(1.1)
        cluster.node(loser).raft.campaign()
        wait(0.02)
        cluster.machines[loser].crash()
        cluster.machines[loser].disk.hung = False
        cluster.machines[first].stop()
        cluster.machines[holder].stop()
        again = cluster.machines[loser].start()
        wait(1.1)
        again.raft.campaign()
        wait(0.01)
        cluster.machines[slow].disk.hung = False
        wait(0.1)
    leads = again.raft.leading
    assert not leads
    cluster.machines[first].start()
    cluster.machines[holder].start()
    value = cluster.read(cluster.leader(), b"k")
    assert value == b"acknowledged"
    assert [m.node_id for m in cluster.machines.values() if m.stopped] == []
