"""The log stays within its bound however slowly the store flushes."""

import pytest

from kvdb.core.store.commands import OutcomeStatus, Put
from tests.core.node.cluster import Cluster, url

VALUE = bytes(20 << 10)
NEVER = 10**9
"""Polls after which a flush that hangs would end."""

OVERSHOOT = 256 << 10
"""The last batch before the bound, and the unused ends of the segments it fills."""


def begin(size):
    cluster = Cluster(
        size,
        snapshot_bytes=512 << 10,
        catch_up_bytes=256 << 10,
        max_log_bytes=1280 << 10,
        request_timeout=600.0,
    )
    cluster.leader()
    cluster.run(0.5)
    return cluster


def slow_down(node, polls):
    node.store.engine.flush_polls = polls


def write(cluster, node, count, writers=4):
    """Put `count` values; return the peak size of each member's log, by id."""
    outcomes, peaks = [], dict.fromkeys(cluster.machines, 0)

    def put():
        done = node.write(Put(b"k", VALUE))
        done.addBoth(outcomes.append)
        if next(left, None) is not None:
            done.addCallback(lambda _: put())

    def is_done():
        for one in cluster.nodes():
            own = one.raft.node_id
            peaks[own] = max(peaks[own], one.log.file_bytes)
        return len(outcomes) == count

    left = iter(range(count - writers))
    for _ in range(writers):
        put()
    cluster.until(is_done, 120.0)
    assert {one.status for one in outcomes} == {OutcomeStatus.DONE}
    return peaks


def bound(cluster):
    return cluster.settings.max_log_bytes


@pytest.mark.parametrize("size", [1, 3])
def test_writes_wait_for_slow_flushes(size):
    cluster = begin(size)
    for node in cluster.nodes():
        slow_down(node, 10)
    peaks = write(cluster, cluster.leader(), 200)
    assert bound(cluster) <= max(peaks.values()) < bound(cluster) + OVERSHOOT
    assert not any(node.pump.gate.stalled_seconds > 1.5 for node in cluster.nodes())


def test_a_burst_does_not_pass_the_bound():
    cluster = begin(1)
    slow_down(cluster.leader(), 10)
    peaks = write(cluster, cluster.leader(), 600, writers=600)
    # A batch of proposals holds up to 1 MiB.  One passes the bound, and the segment
    # that ends with it can be removed only when the next batch has begun another.
    assert peaks[1] < bound(cluster) + (2 << 20) + OVERSHOOT


def test_the_tail_gives_way_to_free_a_long_segment():
    cluster = begin(1)
    node = cluster.leader()
    write(cluster, node, 80, writers=80)
    cluster.run(1.0)
    cluster.put(node, b"k", VALUE)  # this begins the next segment
    cluster.run(1.0)
    assert node.log.file_bytes < bound(cluster) // 2


def test_a_slow_follower_keeps_its_bound_and_catches_up():
    cluster = begin(3)
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes() if node is not leader)
    slow_down(follower, 20)
    peaks = write(cluster, leader, 200)
    # One append of a leader that is ahead holds up to 1 MiB.
    assert peaks[follower.raft.node_id] < bound(cluster) + (1 << 20) + OVERSHOOT
    cluster.until(lambda: follower.store.revision == leader.store.revision)


def test_writes_below_the_bound_do_not_wait_for_a_flush():
    cluster = Cluster(1, snapshot_count=10)
    node = cluster.leader()
    slow_down(node, NEVER)
    for _ in range(100):
        cluster.result(node.write(Put(b"k", b"v")), 0.05)
    assert node.store.flushing


def test_a_leader_whose_flush_hangs_hands_over():
    cluster = begin(3)
    leader = cluster.leader()
    for node in cluster.nodes():
        if node is not leader:
            leader.report_received(node.raft.node_id, node.report())
    slow_down(leader, NEVER)
    for _ in range(200):
        leader.write(Put(b"k", VALUE)).addErrback(lambda _: None)
    cluster.run(1.0)
    assert "writes are slowed down" in leader.pump.gate.why_slow
    cluster.until(lambda: not leader.raft.leading)
    cluster.put(cluster.leader(), b"k", b"v")


def test_a_log_full_of_uncommitted_entries_takes_those_of_a_new_leader():
    cluster = begin(3)
    former = cluster.leader()
    cluster.isolate(former.raft.node_id)
    for _ in range(70):  # two batches, so none stays queued for the new leader
        former.write(Put(b"k", VALUE)).addErrback(lambda _: None)
    cluster.run(5.0)
    assert former.pump.log_bound.is_reached()
    assert former.log.file_bytes < bound(cluster) + (1 << 20) + OVERSHOOT
    leader = cluster.leader()
    cluster.put(leader, b"new", b"v")
    cluster.cut.clear()
    cluster.until(lambda: former.store.get(b"new") is not None)
    assert cluster.snapshots == 0


def test_entries_kept_for_a_member_that_catches_up_delay_no_write():
    cluster = begin(1)
    leader = cluster.leader()
    for number in range(160):
        cluster.put(leader, b"%d" % number, VALUE)
    cluster.snapshot_seconds = 1000.0
    cluster.add(2).start()
    cluster.result(leader.add_member(2, url(2)))
    for _ in range(140):
        cluster.result(leader.write(Put(b"k", VALUE)), 0.05)
        cluster.run(0.1)
    assert leader.log.file_bytes > 2 * bound(cluster)


def test_nothing_waits_for_a_flush_that_cannot_start(monkeypatch):
    cluster = begin(1)
    node = cluster.leader()
    monkeypatch.setattr(type(node.disk), "has_reserve", lambda *_: False)
    assert write(cluster, node, 100)[1] > bound(cluster)
    monkeypatch.undo()
    cluster.until(lambda: node.log.file_bytes < bound(cluster) // 2)
