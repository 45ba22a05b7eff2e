"""Writes and snapshots, on disks that are full or slow."""

import pytest

from kvdb.common.key_range import ALL_KEYS
from kvdb.core.database import NoSpace, Unavailable
from kvdb.core.node.storage.history_space import DIP_SECONDS
from kvdb.core.peer.snapshots import SnapshotRefused
from kvdb.core.raft.messages import Message, MessageType
from kvdb.core.store.commands import (
    Compact,
    Delete,
    EndLease,
    GrantLease,
    OutcomeStatus,
    Put,
    RenewLease,
)
from kvdb.core.store.engine.base import FULL_BACKLOG
from kvdb.core.store.engine.memory import MemoryEngine, MemoryEngines
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from tests.core.node.cluster import Cluster

MIB = 1 << 20


def leave(cluster, space, *nodes):
    """Set the free space, and let all members hear of it."""
    for node in nodes:
        cluster.machines[node.raft.node_id].disk.space = space
    cluster.run(0.1)
    for sender in cluster.nodes():
        for node in set(cluster.nodes()) - {sender}:
            node.report_received(sender.raft.node_id, sender.report())
    cluster.run(0.1)


def roles(cluster):
    leader = cluster.leader()
    return leader, *(node for node in cluster.nodes() if node is not leader)


@pytest.mark.parametrize("space", [34 * MIB, MIB])
def test_full_disks_refuse_only_what_adds_data(space):
    """
    When too few members have free space to form a majority, writes that add data are
    refused with `507`.  Deletions and lease renewals still work while disks are full.
    """
    cluster = Cluster(3)
    leader, follower, _ = roles(cluster)
    for command in (Put(b"a", b"v"), Put(b"b", b"v"), GrantLease(1, 60)):
        cluster.result(leader.write(command))
    leave(cluster, space, *cluster.nodes())
    nested = Transaction(failure=[Transaction(success=[PutKey(b"k", b"")])])
    for command in (Put(b"k", b""), GrantLease(2, 60), nested):
        with pytest.raises(NoSpace):
            cluster.result(leader.write(command), 0)
    everything = Transaction(success=[DeleteKeys(ALL_KEYS)])
    for command in (Delete(b"a"), everything, RenewLease(1), EndLease(1), Compact(4)):
        assert cluster.result(follower.write(command)).status is OutcomeStatus.DONE


def test_a_member_with_space_refuses_for_a_majority_without():
    cluster = Cluster(3)
    leader, one, other = roles(cluster)
    leave(cluster, MIB, one)
    cluster.put(leader, b"k", b"v")
    leave(cluster, MIB, other)
    with pytest.raises(NoSpace, match="disks of members"):
        cluster.put(leader, b"k", b"w")
    assert cluster.result(leader.write(Delete(b"k"))).status is OutcomeStatus.DONE


@pytest.mark.parametrize("history", [0, 1000])
def test_history_gives_way_unless_all_of_it_is_to_be_kept(history):
    cluster = Cluster(1, history_revisions=history)
    node = cluster.leader()
    for _ in range(8):
        cluster.put(node, b"k", bytes(MIB))
    leave(cluster, MIB, node)
    cluster.run(DIP_SECONDS + 1)
    assert node.store.compacted_revision == (node.store.revision if history else 0)


def test_held_files_count_towards_the_reserve(monkeypatch):
    """A backup may begin after the engine has started to rewrite its files."""
    cluster = Cluster(1)
    node = cluster.leader()
    monkeypatch.setattr(MemoryEngine, "compaction_bytes", 300 * MIB)
    leave(cluster, 170 * MIB, node)
    assert node.is_full()
    node.store.engine.held_bytes = 300 * MIB
    cluster.run(0.2)
    assert cluster.put(node, b"k", b"v").status is OutcomeStatus.DONE


def test_an_engine_that_is_behind_delays_long_writes():
    cluster = Cluster(1)
    node = cluster.leader()
    node.store.engine.backlog = 75
    cluster.run(0.1)
    took = []
    for size in (100, MIB):
        began = cluster.clock.seconds()
        for _ in range(9):
            cluster.put(node, b"k", bytes(size))
        took.append(cluster.clock.seconds() - began)
    assert took == [pytest.approx(0, abs=0.1), pytest.approx(1, abs=0.2)]


def test_a_stalled_leader_leads_and_says_why_nothing_is_written():
    cluster = Cluster(3)
    leader = cluster.leader()
    cluster.put(leader, b"k", b"v")
    cluster.run(1)
    leader.store.engine.backlog = FULL_BACKLOG
    cluster.run(0.1)
    with pytest.raises(Unavailable, match="writes are slowed down"):
        cluster.put(leader, b"k", b"w")
    assert leader.raft.leading
    leader.store.engine.backlog = 0
    assert cluster.read(leader, b"k") == b"v"
    cluster.put(leader, b"k", b"x")


def test_a_leader_that_stays_stalled_hands_over():
    cluster = Cluster(3)
    leader, follower, _ = roles(cluster)
    cluster.settle()
    leader.store.engine.backlog = FULL_BACKLOG
    leave(cluster, None)
    cluster.run(4)
    assert not leader.is_ready()
    cluster.put(follower, b"k", b"v")


def test_a_stalled_follower_gathers_nothing_and_catches_up():
    cluster = Cluster(3)
    leader, follower, _ = roles(cluster)
    follower.store.engine.backlog = FULL_BACKLOG
    cluster.run(0.1)
    before = follower.data.last_index(), follower.store.applied_index
    cluster.put(leader, b"k", b"v")
    cluster.run(3)
    assert (follower.data.last_index(), follower.store.applied_index) == before
    follower.store.engine.backlog = 0
    assert cluster.read(follower, b"k") == b"v"


def test_a_member_without_room_is_rarely_offered_a_snapshot():
    cluster = Cluster(3, snapshot_count=20, catch_up_entries=2)
    leader, behind, _ = roles(cluster)
    cluster.isolate(behind.raft.node_id)
    for _ in range(60):
        cluster.put(leader, b"k", b"v")
    leave(cluster, MIB, behind)
    cluster.cut.clear()
    cluster.run(10)
    assert (cluster.snapshots, leader.snapshots.count_failed) == (0, 4)
    leave(cluster, None, behind)
    cluster.settle()
    assert cluster.snapshots == 1


def test_a_snapshot_that_did_not_fit_is_not_begun_again():
    cluster = Cluster(1)
    node = cluster.leader()
    message = Message(MessageType.SNAP, snapshot=node.data.snapshot())
    node.snapshots.store_bytes_of = lambda _: 100 * MIB
    leave(cluster, 60 * MIB, node)
    sink = node.begin_snapshot(message)
    leave(cluster, MIB, node)
    with pytest.raises(SnapshotRefused):
        sink.chunk(b"")
    leave(cluster, 60 * MIB, node)
    with pytest.raises(SnapshotRefused, match="requires at least 100"):
        node.begin_snapshot(message)


def test_no_snapshot_is_begun_while_the_last_one_holds_memory():
    node = Cluster(1).leader()
    message = Message(MessageType.SNAP, snapshot=node.data.snapshot())
    node.store.engines.is_discarding = True
    with pytest.raises(SnapshotRefused, match="still being removed"):
        node.begin_snapshot(message)


def test_a_snapshot_is_received_as_fast_as_the_disk_takes_it(monkeypatch):
    cluster = Cluster(1)
    node = cluster.leader()
    staged = MemoryEngine(flush_polls=3, backlog=FULL_BACKLOG)
    monkeypatch.setattr(MemoryEngines, "stage", lambda _: staged)
    message = Message(MessageType.SNAP, snapshot=node.data.snapshot())
    sink = node.begin_snapshot(message)
    first, *rest = node.store.open_snapshot().chunks()
    taken = sink.chunk(first)
    cluster.run(1)
    assert not taken.called
    staged.backlog = 0
    cluster.result(taken)
    assert all(sink.chunk(chunk).called for chunk in rest)
    finished = sink.finish()
    assert not finished.called
    cluster.result(finished)


@pytest.mark.parametrize("step", [380, 95, 20])
def test_nothing_is_flushed_that_does_not_fit(monkeypatch, step):
    """Nor what will not fit any more, as another program is filling the disk."""
    cluster = Cluster(1)
    node, asked = cluster.leader(), []
    monkeypatch.setattr(MemoryEngine, "unflushed_bytes", 50 * MIB)
    monkeypatch.setattr(MemoryEngine, "reclaim", lambda _: asked.append("reclaim"))
    monkeypatch.setattr(MemoryEngine, "begin_flush", lambda _: asked.append("flush"))
    for free in range(400, 19, -step):
        leave(cluster, free * MIB, node)
    cluster.run(2)
    assert asked == []
    leave(cluster, 60 * MIB, node)
    assert set(asked) == {"reclaim", "flush"}
