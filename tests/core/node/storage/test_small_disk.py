"""A cluster whose live data fits on its disk accepts writes without an operator."""

import random
from contextlib import suppress

import pytest

from kvdb.api.queries.deletion import delete_range
from kvdb.common.key_range import ALL_KEYS, with_prefix
from kvdb.common.lanes import Turns
from kvdb.common.tasks import start
from kvdb.core.database import NoSpace, NoSpaceForHistory
from kvdb.core.store.commands import Compact, EndLease, GrantLease, OutcomeStatus
from kvdb.core.store.engine.memory import MemoryEngine
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from tests.core.node.cluster import Cluster
from tests.support.lease_ends import end_lease

MIB = 1 << 20
SHAPES = [(60, 1, 100_000), (2100, 1, 2000), (2100, 1500, 0), (20, 1, 10)]
"""The number of keys in a group, and the bytes of each key and of each value."""


def small_cluster(**settings):
    return Cluster(1, segment_bytes=64 << 10, tick=0.5, **settings)


def fill(cluster, group, shape):
    """Write keys whose prefix and lease are the number `group`."""
    node, (count, key_bytes, value_bytes) = cluster.leader(), shape
    cluster.result(node.write(GrantLease(group, 3600)))
    puts = [
        PutKey(b"%d/%0*d" % (group, key_bytes, n), bytes(value_bytes), group)
        for n in range(count)
    ]
    for first in range(0, count, 30):
        cluster.result(node.write(Transaction(success=puts[first : first + 30])))


def live_bytes(store):
    """The size of the store's keys, their leases, and its newest revision's events."""
    size = sum(len(k) + len(v) for k, v in store.engine.scan(b"k", b"l"))
    size += sum(len(k) for k, _ in store.engine.scan(b"a", b"b"))
    return size + sum(
        len(e.key) for _, one in store.events(store.revision - 1) for e in one
    )


def accepts_writes(cluster):
    """
    Whether a put succeeds within 20 s on a disk that has 1 MiB more than the live data
    and its reserve need.
    """
    node = cluster.leader()
    capacity = 2 * live_bytes(node.store) + MIB
    for _ in range(40):
        cluster.machines[1].disk.space = max(capacity - node.store.size_bytes, MIB // 2)
        cluster.clock.pump([0.05] * 10)
        with suppress(NoSpace):
            return cluster.put(node, b"probe", b"").status is OutcomeStatus.DONE
    return False


@pytest.mark.slow
@pytest.mark.parametrize("history", [0, 100_000])
@pytest.mark.parametrize("seed", range(6))
def test_writes_return_after_any_mix_of_changes(seed, history):
    chance, cluster = random.Random(seed), small_cluster(history_revisions=history)
    node = cluster.leader()
    for _ in range(3):
        cluster.machines[1].disk.space = 1 << 30
        cluster.run(0.6)
        groups = chance.choices([1, 2, 3], k=chance.randint(1, 3))
        for group in groups:
            fill(cluster, group, chance.choice(SHAPES))
        for group in chance.sample(groups, chance.randint(0, len(groups))):
            if chance.random() < 0.5:
                cluster.result(start(end_lease(node, group)))
            else:
                keys = with_prefix(b"%d/" % group)
                cluster.result(delete_range(node, keys, Turns(cluster.clock)))
        if not history:
            cluster.result(node.write(Compact(node.store.revision)))
        assert accepts_writes(cluster)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_store_that_format_5_has_left_full_recovers(is_compacted, monkeypatch):
    cluster = small_cluster()
    node = cluster.leader()
    node.store.format_version = 5
    with monkeypatch.context() as earlier:
        earlier.setattr(type(node.upkeep), "_record_upgrade", lambda _: None)
        fill(cluster, 1, SHAPES[0])
        cluster.result(start(end_lease(node, 1)))
        if is_compacted:
            assert not accepts_writes(cluster)
    assert accepts_writes(cluster)


@pytest.mark.parametrize("shape", [(1100, 1, 5000), (1100, 1000, 0), (1100, 300, 0)])
def test_a_deletion_that_could_not_be_flushed_is_divided(shape, monkeypatch):
    monkeypatch.setattr(MemoryEngine, "compaction_bytes", 0)  # the files compress well
    cluster = small_cluster()
    node = cluster.leader()
    fill(cluster, 1, shape)
    cluster.machines[1].disk.space = 4 * MIB
    cluster.run(0.6)
    assert not node.is_full()
    with pytest.raises(NoSpaceForHistory):
        cluster.result(node.write(Transaction(success=[DeleteKeys(ALL_KEYS)])))
    assert cluster.result(node.write(EndLease(1))).status is OutcomeStatus.UNFINISHED
    if not shape[2]:  # without values, the next part waits for the space of the first
        with pytest.raises(NoSpace):
            node.pump.gate.check(EndLease(1))
    cluster.until(lambda: not node.store.leases.by_id, 60)


@pytest.mark.parametrize(
    ("shape", "waits"), [((30, 1000, 0), True), ((30, 1, 1000), False)]
)
def test_deletions_wait_until_long_keys_are_reclaimed(shape, waits):
    cluster = small_cluster()
    node = cluster.leader()
    for group in 1, 2:
        fill(cluster, group, shape)
    cluster.machines[1].disk.space = 2 * node.settings.segment_bytes
    node.store.engine.is_reclaiming = True
    cluster.run(0.6)
    cluster.result(node.write(EndLease(1)))
    node.store.engine.flush()
    cluster.run(0.6)
    if waits:
        with pytest.raises(NoSpace):
            cluster.result(node.write(EndLease(2)))
        cluster.clock.pump([0.5] * 22)  # the wait ends even if the reclaim does not
    assert node.is_full()
    assert cluster.result(node.write(EndLease(2))).status is OutcomeStatus.DONE
