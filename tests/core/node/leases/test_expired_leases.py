"""Many leases that expire together."""

import pytest
from twisted.internet.defer import Deferred, gatherResults

from kvdb.core.node.leases import lease_expiry
from kvdb.core.store.commands import EndLease, GrantLease
from tests.core.node.cluster import Cluster


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(lease_expiry, "MAX_ENDED_PER_TICK", 2)
    return Cluster(3, tick=0.1)


def grant(cluster, ids, ttl):
    leader = cluster.leader()
    cluster.result(gatherResults([leader.write(GrantLease(one, ttl)) for one in ids]))


def test_a_short_lease_does_not_wait_for_many_long_ones(cluster, monkeypatch):
    ended, propose = [], lease_expiry.LeaseExpiry._propose

    def record(self, leases):
        ended.extend(lease.id for lease in leases)
        propose(self, leases)

    monkeypatch.setattr(lease_expiry.LeaseExpiry, "_propose", record)
    grant(cluster, range(2, 502), 4)
    cluster.run(3)
    grant(cluster, [1], 1)
    cluster.until(lambda: not cluster.leader().store.leases.by_id, 10)
    assert len(ended) == 501
    assert ended.index(1) < 250


def test_expiry_keeps_up_with_creation(cluster):
    """
    Expiry keeps up with the creation of leases.  If thousands expire together, those
    whose TTLs differ by a factor of two or more take turns, so a short lease does not
    wait for the long ones.
    """
    for first in range(1, 2001, 50):
        grant(cluster, range(first, first + 50), 1)
        cluster.run(0.1)
    cluster.until(lambda: 1001 not in cluster.leader().store.leases.by_id, 0.2)


def test_a_follower_does_not_poll_all_leases_that_wait_for_their_ends(
    cluster, monkeypatch
):
    polls, examine = [], lease_expiry.LeaseExpiry._examine

    def record(self, lease_id, now):
        if self.store is follower.store:
            polls.append(lease_id)
        return examine(self, lease_id, now)

    grant(cluster, range(1, 501), 1)
    leader = cluster.leader()
    follower = next(one for one in cluster.nodes() if one is not leader)
    with monkeypatch.context() as patch:
        patch.setattr(lease_expiry.LeaseExpiry, "_end_small", lambda self: None)
        patch.setattr(lease_expiry.LeaseExpiry, "_examine", record)
        cluster.run(5)
        assert 0 < len(polls) <= 50 * lease_expiry.MAX_ENDED_PER_TICK
        cluster.machines[leader.raft.node_id].stop()
    cluster.until(lambda: not follower.store.leases.by_id, 15)


@pytest.mark.parametrize("is_busy", [False, True])
def test_batches_overlap_only_while_the_store_has_time(cluster, is_busy):
    grant(cluster, range(1, 21), 1)
    expiry, in_flight = cluster.leader().lease_expiry, []
    write = expiry.write

    def delay_ends(command):
        if not isinstance(command, EndLease):
            return write(command)
        in_flight.append(command)
        return Deferred()

    expiry.write_together = None
    expiry.write, expiry.is_store_busy = delay_ends, lambda: is_busy
    cluster.run(5)
    assert len(in_flight) == (lease_expiry.MAX_ENDED_PER_TICK if is_busy else 20)
