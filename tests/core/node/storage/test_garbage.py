"""When a member asks its storage engine to get rid of deleted data."""

import pytest

from kvdb.core.node.storage import garbage, sweeper
from kvdb.core.store.commands import Compact, Delete
from kvdb.core.store.engine.memory import MemoryEngine
from tests.core.node.cluster import Cluster


@pytest.fixture
def cluster():
    return Cluster(1)


@pytest.fixture
def reclaims(cluster, monkeypatch):
    """For each request to reclaim space, whether the history had been removed."""
    store, found = cluster.leader().store, []
    monkeypatch.setattr(MemoryEngine, "reclaim", lambda _: found.append(store.is_swept))
    return found


def discard(cluster, count, size):
    node = cluster.leader()
    for _ in range(count):
        cluster.put(node, b"k", bytes(size))
        cluster.result(node.write(Delete(b"k")))
    cluster.put(node, b"other", b"")
    cluster.result(node.write(Compact(node.store.revision)))


def test_a_quiet_member_reclaims_space_once(cluster, reclaims):
    discard(cluster, 4, 1 << 20)
    cluster.run(15)
    assert reclaims == [True]


def test_a_busy_member_waits_until_it_is_quiet(cluster, reclaims, monkeypatch):
    with monkeypatch.context() as patch:
        growing = property(lambda _: int(cluster.clock.seconds() * (1 << 20)))
        patch.setattr(MemoryEngine, "unflushed_bytes", growing)
        discard(cluster, 4, 1 << 20)
        cluster.run(10)
    assert reclaims == []
    cluster.run(8)
    assert reclaims == [True]


def test_a_member_that_keeps_deleting_is_not_quiet(cluster, reclaims, monkeypatch):
    monkeypatch.setattr(garbage, "TOMBSTONE_BYTES", 1 << 20)
    node = cluster.leader()
    for _ in range(20):
        cluster.put(node, b"k", b"")
        cluster.result(node.write(Delete(b"k")))
        cluster.run(1)
    assert reclaims == []
    cluster.run(10)
    assert reclaims == [True]


def test_a_large_store_is_not_rewritten_for_little(cluster, reclaims, monkeypatch):
    monkeypatch.setattr(MemoryEngine, "size_bytes", 100 << 20)
    discard(cluster, 4, 1 << 20)
    cluster.run(10)
    assert reclaims == []


def test_a_request_waits_until_the_history_is_removed(cluster, reclaims, monkeypatch):
    monkeypatch.setattr(sweeper, "SLICE_EVENTS", 1)
    discard(cluster, 15, 1)
    cluster.leader().store.is_reclaim_requested = True
    cluster.run(10)
    assert reclaims == [True]


@pytest.mark.parametrize("bound", ["FLUSHED_TOMBSTONES", "FLUSHED_SWEPT_RECORDS"])
def test_many_tombstones_are_flushed(cluster, monkeypatch, bound):
    monkeypatch.setattr(garbage, bound, 5)
    store = cluster.leader().store
    discard(cluster, 5, 1)
    applied = store.applied_index
    assert store.durable_index < applied
    cluster.run(4)
    assert store.durable_index >= applied
    cluster.put(cluster.leader(), b"other", b"")
    cluster.run(4)
    assert store.durable_index < store.applied_index  # they cause only one flush


@pytest.mark.logs_errors
def test_a_damaged_store_is_not_compacted(cluster, reclaims):
    discard(cluster, 4, 1 << 20)
    cluster.run(1)
    cluster.leader().store.engine.damage.found("a corrupt block")
    cluster.leader().store.is_reclaim_requested = True
    cluster.run(15)
    assert reclaims == []


@pytest.mark.logs_errors
def test_damage_that_the_check_finds_does_not_stop_the_member(cluster):
    node = cluster.leader()
    for _ in range(3):
        cluster.put(node, b"k", bytes(1 << 20))
    engine = node.store.engine
    engine.corrupt_keys = frozenset(key for key, _ in engine.scan(b"b", b"c"))
    cluster.run(10)
    assert engine.damage.reason and node.raft.running
