"""Clusters whose syncs take longer than the election timeout."""

import pytest

from kvdb.core.health import Condition
from kvdb.core.node.elections.election_timer import MAX_STRETCH, ElectionTimer
from kvdb.core.store.commands import Put
from tests.core.node.cluster import Cluster
from tests.core.node.served import exchange_reports

pytestmark = pytest.mark.logs_errors  # of hung disks


def slow_down(cluster, seconds, nodes=None):
    for node in nodes or cluster.nodes():
        cluster.machines[node.raft.node_id].disk.sync_delay = seconds


def run(cluster, seconds, each_second=lambda: None):
    """Advance the time in coarse steps, with one exchange of reports a second."""
    for _ in range(seconds):
        exchange_reports(cluster)
        each_second()
        for _ in range(100):
            cluster.clock.advance(0.01)


def leaders(cluster):
    return [node for node in cluster.nodes() if node.raft.leading]


def write_for(cluster, seconds):
    """Write on each member once a second, and check that every write succeeds."""
    results = []

    def write():
        assert all(node.is_ready() for node in cluster.nodes())
        for node in cluster.nodes():
            node.write(Put(b"k", b"v")).addBoth(results.append)

    run(cluster, seconds, write)
    run(cluster, 7)
    assert len(results) == seconds * len(cluster.nodes())
    assert [one for one in results if not hasattr(one, "revision")] == []


def settled(size, seed=0):
    cluster = Cluster(size, seed)
    leader = cluster.leader()
    run(cluster, 2)
    return cluster, leader, *(node for node in cluster.nodes() if node is not leader)


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("seconds", [1.5, 3.0])
def test_disks_that_become_slow_together_keep_their_leader(size, seconds):
    """
    A leader gives up leadership for a slow disk only if the disks of a majority are not
    slow, and only to one of those members.
    """
    cluster, leader, *_ = settled(size)
    term = leader.raft.term
    cluster.run(0.3)  # so that the last reports show fast disks
    slow_down(cluster, seconds)
    write_for(cluster, 10)
    assert (leaders(cluster), leader.raft.term) == ([leader], term)
    assert list(leader.health.conditions) == [Condition.DISK_SLOW]
    assert leader.status().alarms == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("size", [3, 5])
def test_a_cluster_of_slow_disks_elects_a_leader_and_keeps_it(size, seed):
    """
    A cluster in which every disk is slow elects a leader and keeps it, with the default
    settings.
    """
    cluster, old, *_ = settled(size, seed)
    slow_down(cluster, 3.0)
    cluster.machines[old.raft.node_id].stop()
    for node in cluster.nodes():
        node.process_gone(old.raft.node_id)
    run(cluster, 30)
    [leader] = leaders(cluster)
    term = leader.raft.term
    write_for(cluster, 3)
    assert (leaders(cluster), leader.raft.term) == ([leader], term)


@pytest.mark.parametrize("seed", range(3))
def test_a_fast_candidate_waits_for_slow_voters(seed):
    cluster, old, slow, _ = settled(3, seed)
    cluster.isolate(slow.raft.node_id)
    cluster.put(old, b"k", b"v")  # so that the slow member cannot win
    cluster.machines[old.raft.node_id].stop()
    cluster.cut.clear()
    slow_down(cluster, 3.0, [slow])
    run(cluster, 25)
    assert len(leaders(cluster)) == 1


def test_a_slow_leader_hands_over_to_a_fast_member():
    cluster, old, fast, other = settled(3)
    slow_down(cluster, 3.0, [old])
    write_for(cluster, 8)
    assert leaders(cluster) in ([fast], [other])


def test_a_slow_leader_stays_if_every_majority_has_a_slow_disk():
    cluster, leader, slow, _ = settled(3)
    slow_down(cluster, 3.0, [leader, slow])
    write_for(cluster, 8)
    assert leaders(cluster) == [leader]


def test_a_slow_follower_serves_reads_that_fit_into_the_request_timeout():
    cluster, leader, slow, _ = settled(3)
    slow_down(cluster, 3.2, [slow])
    reads = []

    def write_and_read():
        assert Condition.BEHIND not in slow.health.conditions
        leader.write(Put(b"k", b"v"))
        slow.requests.read_barrier().addBoth(reads.append)

    run(cluster, 20, write_and_read)
    assert len(reads) > 10 and set(reads) == {None}


def test_one_slow_sync_that_is_over_does_not_move_the_leadership():
    cluster, leader, *_ = settled(3)
    slow_down(cluster, 1.3, [leader])
    leader.write(Put(b"k", b"v"))
    run(cluster, 1)
    slow_down(cluster, 0.001)
    run(cluster, 5)
    assert leaders(cluster) == [leader]
    assert Condition.DISK_SLOW in leader.health.conditions
    run(cluster, 30)
    assert not leader.health.conditions


def test_a_hung_leader_hands_over_even_to_a_slow_member():
    cluster, old, *_ = settled(3)
    slow_down(cluster, 1.5)
    write_for(cluster, 2)
    cluster.machines[old.raft.node_id].disk.hung = True
    old.write(Put(b"k", b"v")).addErrback(lambda _: None)
    run(cluster, 12)
    assert leaders(cluster) not in ([], [old])


def counted(timer, ticks, term, **state):
    state = {"has_leader": False, "is_voting": False, **state}
    return sum(timer.counts_tick(term, **state) for _ in range(ticks))


def test_the_timer_is_held_for_a_bounded_time_and_never_with_a_leader():
    timer = ElectionTimer(10, led_term=1)
    assert counted(timer, 1000, 2, is_voting=True) == 0
    assert counted(timer, MAX_STRETCH * 10 + 5, 2) == 5
    assert counted(timer, MAX_STRETCH * 3, 1000) == 3
    assert counted(timer, 10, 1000, is_voting=True, has_leader=True) == 10
    assert counted(timer, 10, 1002) == 10


def test_syncs_that_fit_into_the_request_timeout_keep_the_leader():
    cluster, leader, *_ = settled(3)
    term, results = leader.raft.term, []
    slow_down(cluster, 5.8)
    for _ in range(2):
        leader.write(Put(b"k", b"v")).addBoth(results.append)
        run(cluster, 7)
    assert (leaders(cluster), leader.raft.term) == ([leader], term)
    assert [hasattr(one, "revision") for one in results] == [True, True]


@pytest.mark.slow
def test_a_hung_leader_gives_way_to_slow_members_that_never_have_its_whole_log():
    cluster, old, other, _ = settled(3)
    slow_down(cluster, 3.0)
    write_for(cluster, 2)
    cluster.machines[old.raft.node_id].disk.hung = True
    run(cluster, 40, lambda: other.write(Put(b"k", b"v")).addErrback(lambda _: None))
    assert leaders(cluster) not in ([], [old])


@pytest.mark.parametrize("seconds", [0.7, 2.0])
def test_a_transfer_waits_for_the_syncs_of_its_election(seconds):
    cluster, old, new, _ = settled(3)
    slow_down(cluster, seconds)
    write_for(cluster, 1)
    results = []
    old.leadership.transfer(new.raft.node_id).addBoth(results.append)
    run(cluster, 7)
    assert (leaders(cluster), results) == ([new], [new.raft.node_id])
