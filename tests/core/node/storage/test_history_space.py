"""How much history is kept when the disks are too small for all of it."""

import math

import pytest
from attrs import evolve

from kvdb.core.node.storage import history_space
from kvdb.core.node.storage.history_space import MIN_BYTES_PER_SECOND, SHORTENED
from kvdb.core.store.commands import Compact, Delete
from kvdb.core.store.engine.memory import MemoryEngine
from tests.core.node.cluster import Cluster, url

MIB = 1 << 20
LOG_AND_MARGIN = 196 * MIB


def run(cluster, seconds, change=lambda report: report):
    """Let time pass, in which the members exchange their reports."""
    for _ in range(round(seconds / 0.5)):
        cluster.run(0.5)
        for sender in cluster.nodes():
            for node in set(cluster.nodes()) - {sender}:
                node.report_received(sender.raft.node_id, change(sender.report()))


def with_history(size, **settings):
    cluster = Cluster(size, **settings)
    for _ in range(24):
        cluster.put(cluster.leader(), b"k", bytes(MIB))
    cluster.settle()
    return cluster


def set_disk(cluster, node, size):
    """Leave `size` bytes for the store and its reserve, and the rest to other files."""
    used = node.store.size_bytes + node.log.file_bytes
    cluster.machines[node.raft.node_id].disk.space = LOG_AND_MARGIN + size - used


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{}, {"history_revisions": 0, "history_seconds": 3600.0}]
)
def test_the_oldest_history_gives_way_as_other_files_grow(settings):
    """
    Unless `--history` is 0, the oldest history gives way before a write is refused for
    lack of space.  A full disk on a minority or a learner discards no history.
    """
    cluster = with_history(1, **settings)
    node, kept = cluster.leader(), []
    for size in range(200, 19, -20):
        set_disk(cluster, node, size * MIB)
        run(cluster, 2)
        cluster.put(node, b"small", b"v")
        kept.append(node.store.history_bytes() // MIB)
    assert kept[0] >= 21
    assert len(set(kept)) > 4, "it gives way in steps"
    assert 2 <= kept[-1] <= 4
    assert SHORTENED in node.status().warnings
    cluster.machines[1].disk.space = 100 << 30
    run(cluster, 6)
    assert SHORTENED not in node.status().warnings


def test_the_warning_outlasts_a_compaction_by_a_client(monkeypatch):
    monkeypatch.setattr(history_space, "WARNING_SECONDS", 20.0, raising=False)
    cluster = with_history(1)
    node = cluster.leader()
    set_disk(cluster, node, 80 * MIB)
    run(cluster, 2)
    cluster.result(node.write(Compact(node.store.compacted_revision + 1)))
    warned = []
    for _ in range(3):
        run(cluster, 8)
        warned.append(SHORTENED in node.status().warnings)
    assert warned == [True, True, False]


def test_the_warning_outlasts_the_headroom_that_a_cut_gains(monkeypatch):
    monkeypatch.setattr(history_space, "AMPLE_HEADROOM_BYTES", 20 * MIB)
    cluster = with_history(1)
    node = cluster.leader()
    set_disk(cluster, node, 80 * MIB)
    run(cluster, 2)
    cut = node.store.compacted_revision
    set_disk(cluster, node, 90 * MIB)
    run(cluster, 8)
    headroom, status = node.disk.headroom(), node.status()
    assert headroom > 20 * MIB
    assert SHORTENED in status.warnings
    assert status.compacted_revision == cut


def test_a_disk_that_is_full_for_a_moment_costs_no_history():
    cluster = with_history(1)
    node, disk = cluster.leader(), cluster.machines[1].disk
    for _ in range(2):
        set_disk(cluster, node, -140 * MIB)
        run(cluster, 8)
        assert node.disk.full
        disk.space = 100 << 30
        run(cluster, 1)
    assert node.store.compacted_revision == 0
    set_disk(cluster, node, -140 * MIB)
    run(cluster, 11)
    assert node.store.history_bytes() == 0


def test_deleted_values_leave_the_history_of_a_full_disk_at_once():
    cluster = with_history(1)
    node = cluster.leader()
    cluster.put(node, b"large", bytes(2 * MIB))
    set_disk(cluster, node, -140 * MIB)
    run(cluster, 1)
    cluster.result(node.write(Delete(b"large")))
    run(cluster, 1)
    assert node.store.history_bytes() == 0


def test_temporary_files_of_a_snapshot_do_not_spend_the_reserve(monkeypatch):
    cluster = Cluster(1)
    node = cluster.leader()
    monkeypatch.setattr(MemoryEngine, "compaction_bytes", 100 * MIB)
    cluster.machines[1].disk.space = 160 * MIB
    assert 0 < node.backups.room() < 60 * MIB


def test_nothing_is_discarded_or_slowed_if_all_history_is_to_be_kept():
    cluster = with_history(1, history_revisions=0)
    node = cluster.leader()
    set_disk(cluster, node, 20 * MIB)
    run(cluster, 12)
    assert (node.store.compacted_revision, node.status().warnings) == (0, [])


@pytest.mark.slow
def test_only_a_majority_shortens_the_history():
    cluster = with_history(3)
    first, second, third = cluster.nodes()
    cluster.machines[first.raft.node_id].disk.space = MIB
    run(cluster, 12)
    assert second.store.compacted_revision == 0
    set_disk(cluster, first, 80 * MIB)
    set_disk(cluster, second, 80 * MIB)
    run(cluster, 3)
    assert 8 * MIB < third.store.history_bytes() < 16 * MIB
    assert all(SHORTENED in node.status().warnings for node in cluster.nodes())


def test_a_learner_shortens_no_history():
    cluster = with_history(1)
    leader = cluster.leader()
    cluster.result(leader.add_member(2, url(2)))
    full = evolve(leader.report(), role="learner", is_full=True, history=None)
    for _ in range(3):
        leader.report_received(2, full)
        cluster.run(1)
    assert leader.store.compacted_revision == 0


def test_writes_are_slowed_until_the_space_comes_back(monkeypatch):
    cluster = with_history(1)
    node = cluster.leader()
    engine = node.store.engine
    monkeypatch.setattr(MemoryEngine, "size_bytes", engine.size_bytes)
    monkeypatch.setattr(
        MemoryEngine, "reclaim", lambda _: setattr(engine, "is_reclaiming", True)
    )
    set_disk(cluster, node, 60 * MIB)
    run(cluster, 3)
    assert engine.is_reclaiming
    assert node.pump.gate.space_rate == MIN_BYTES_PER_SECOND
    assert node.store.history_bytes() > 6 * MIB, "it is cut only once"
    assert node.status().warnings == [SHORTENED]
    node.pump.gate.allowance = -MIB
    cluster.run(0.1)
    assert "needs the space of discarded history" in node.pump.gate.why_slow

    engine.is_reclaim_deferred = True  # a backup holds the files
    run(cluster, 1)
    assert node.store.history_bytes() <= 4 * MIB

    engine.is_reclaiming = engine.is_reclaim_deferred = False
    monkeypatch.undo()
    set_disk(cluster, node, 60 * MIB)
    run(cluster, 3)
    assert node.pump.gate.space_rate == math.inf
