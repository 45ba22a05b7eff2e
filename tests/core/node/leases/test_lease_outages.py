"""Outages are not charged to leases, and do not keep abandoned leases for ever."""

import pytest

from kvdb.core.node.leases.lease_expiry import CLOCK_SECONDS, GRACE_SECONDS
from kvdb.core.store.commands import GrantLease, OutcomeStatus, RenewLease
from tests.core.node.cluster import Cluster

pytestmark = pytest.mark.logs_errors

LEASE = 7


def with_lease(ttl, size=3):
    cluster = Cluster(size)
    cluster.until(lambda: all(node.is_ready() for node in cluster.nodes()))
    cluster.result(cluster.leader().write(GrantLease(LEASE, ttl)))
    return cluster


def followers_of(cluster):
    return [m for m in cluster.machines.values() if not m.node.raft.leading]


def followers_down(cluster, seconds):
    down = followers_of(cluster)
    for machine in down:
        machine.crash()
    cluster.run(seconds)
    for machine in down:
        machine.start()


def all_down(cluster, seconds):
    for machine in cluster.machines.values():
        machine.crash()
    cluster.clock.advance(seconds)
    for machine in cluster.machines.values():
        machine.start()


def partitioned(cluster, seconds):
    for node in cluster.machines:
        cluster.isolate(node)
    cluster.run(seconds)
    cluster.cut.clear()


def all_paused(cluster, seconds):
    cluster.clock.advance(seconds)


def followers_disks_hung(cluster, seconds):
    """The leader keeps leading, as its heartbeats are answered, but commits nothing."""
    hung = followers_of(cluster)
    for machine in hung:
        machine.disk.hung = True
    cluster.run(seconds)
    for machine in hung:
        machine.disk.hung = False


OUTAGES = [followers_down, all_down, partitioned, all_paused, followers_disks_hung]


def until_it_serves(cluster):
    cluster.put(cluster.leader(), b"/probe", b"")


def has_lease(cluster):
    return any(LEASE in node.store.leases.by_id for node in cluster.nodes())


@pytest.mark.slow
@pytest.mark.parametrize("outage", OUTAGES)
@pytest.mark.parametrize(("ttl", "age"), [(1, 0.3), (2, 1.9), (5, 4.9)])
def test_a_client_that_keeps_trying_keeps_its_lease(outage, ttl, age):
    """After an outage, a client has time to reconnect and renew its lease."""
    cluster = with_lease(ttl)
    cluster.run(age)
    outage(cluster, 8)
    until_it_serves(cluster)
    cluster.run(max(2, ttl - 1))  # until the client's next attempt
    assert 0 < cluster.leader().seconds_left(LEASE) <= ttl
    renewed = cluster.result(cluster.leader().write(RenewLease(LEASE)))
    assert renewed.status is OutcomeStatus.DONE


@pytest.mark.slow
@pytest.mark.parametrize("outage", OUTAGES)
def test_an_abandoned_lease_ends_one_ttl_after_an_outage(outage):
    cluster = with_lease(4)
    cluster.run(2)
    outage(cluster, 6)
    until_it_serves(cluster)
    cluster.until(lambda: not has_lease(cluster), 4 + GRACE_SECONDS + 0.5)


@pytest.mark.parametrize("outage", [partitioned, all_paused, followers_disks_hung])
def test_an_outage_is_not_charged_to_a_long_lease(outage):
    """An outage does not count against a lease."""
    cluster = with_lease(600)
    cluster.run(3)
    before = cluster.leader().seconds_left(LEASE)
    outage(cluster, 8)
    until_it_serves(cluster)
    after = cluster.leader().seconds_left(LEASE)
    assert before - CLOCK_SECONDS <= after <= before + CLOCK_SECONDS


def test_leadership_transfers_do_not_delay_the_end_of_a_lease():
    cluster = with_lease(5)
    began = cluster.clock.seconds()
    while has_lease(cluster):
        assert cluster.clock.seconds() - began < 5 + 2
        cluster.result(cluster.leader().transfer_leadership(None))
        cluster.run(0.35)
    assert cluster.clock.seconds() - began >= 5


def crash_the_leader(cluster, _):
    machine = cluster.machines[cluster.leader().raft.node_id]
    machine.crash()
    cluster.leader()
    machine.start()


@pytest.mark.slow
@pytest.mark.parametrize("fault", [crash_the_leader, all_paused, all_down])
def test_an_abandoned_lease_ends_however_often_the_cluster_fails(fault):
    cluster = with_lease(2)
    for _ in range(25):
        fault(cluster, 4)
        until_it_serves(cluster)
        cluster.run(1.5)
        if not has_lease(cluster):
            return
    pytest.fail("the lease is still there")


@pytest.mark.slow
@pytest.mark.parametrize("outage", [partitioned, all_down])
def test_recurring_outages_extend_a_lease_by_a_bounded_time(outage):
    """A lease that nobody renews always ends, after a bounded extra time."""
    ttl, outages, worked = 6, 0, 0.0
    cluster = with_lease(ttl)
    while has_lease(cluster):
        outage(cluster, 4)
        outages += 1
        until_it_serves(cluster)
        began = cluster.clock.seconds()
        while has_lease(cluster) and cluster.clock.seconds() < began + 3.5:
            cluster.run(0.1)
        worked += cluster.clock.seconds() - began
        assert worked <= 2 * ttl + 6 + CLOCK_SECONDS * outages
    assert worked >= ttl


def test_a_member_that_starts_after_an_outage_does_not_charge_it_either():
    """It cannot know of the outage, so it gives clients no extra time to reconnect."""
    cluster = with_lease(10)
    cluster.run(6)
    for machine in cluster.machines.values():
        machine.crash()
    cluster.clock.advance(60)
    for node in (1, 2):
        cluster.machines[node].start()
    until_it_serves(cluster)
    cluster.until(cluster.machines[3].start().is_ready)
    cluster.result(cluster.leader().transfer_leadership(3))
    cluster.run(10 - 6)
    assert has_lease(cluster)
    cluster.until(lambda: not has_lease(cluster), 10)
