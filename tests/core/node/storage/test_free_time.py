"""A member sweeps compacted history in its free time, and yields to writes."""

import pytest

from kvdb.common.key_range import with_prefix
from kvdb.core.database import Selection
from kvdb.core.node.storage import sweeper
from kvdb.core.store.commands import Compact, Put
from kvdb.core.store.engine.base import SLOW_BACKLOG
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import PutKey, Transaction
from tests.core.node.cluster import Cluster

CHANGES = 60


@pytest.fixture
def cluster(monkeypatch):
    """A member with a history that one change in each tick would sweep in 6 s."""
    monkeypatch.setattr(sweeper, "SLICE_EVENTS", 1)
    cluster = Cluster(1)
    for _ in range(CHANGES):
        cluster.put(cluster.leader(), b"k", b"")
    return cluster


def compact(cluster):
    node = cluster.leader()
    cluster.result(node.write(Compact(node.store.revision)))
    return node


def test_a_quiet_member_does_not_wait_for_ticks(cluster):
    node = compact(cluster)
    cluster.run(0.05)
    assert node.store.is_swept


def test_a_write_pauses_the_work(cluster, monkeypatch):
    node, sweep, writes, in_flight = cluster.leader(), Store.compact_slice, [], []

    def slice_with_a_write(store, events, is_over=None):
        if is_over is not None:
            in_flight.append(any(not one.called for one in writes))
            writes.append(node.write(Put(b"other", b"")))
        return sweep(store, events, is_over)

    monkeypatch.setattr(Store, "compact_slice", slice_with_a_write)
    compact(cluster)
    cluster.until(lambda: node.store.is_swept, seconds=2)
    assert len(in_flight) > 5 and not any(in_flight)


def test_an_engine_that_is_behind_gets_only_the_slices_of_ticks(cluster):
    cluster.leader().store.engine.backlog = SLOW_BACKLOG // 2
    node = compact(cluster)
    cluster.run(1)
    assert 5 < node.store.swept_revision < CHANGES // 2


def test_a_member_that_has_halted_sweeps_no_more(cluster):
    node = compact(cluster)
    node.pump.halt("a test")
    cluster.run(1)
    assert not node.store.is_swept


class SlowListener:
    """A listener whose client stops reading in the middle of a large revision."""

    def __init__(self, node):
        self.keys, self.errors = [], []
        self.watch = node.watches.watch(Selection(with_prefix(b"/"), False), None, self)

    def changed(self, changes):
        self.keys += [change.key for change in changes]

    def changed_in_slices(self, changes):
        self.watch.pause()
        yield

    def ended(self, error):
        self.errors.append(error)


@pytest.fixture
def listener(cluster, monkeypatch):
    """A `SlowListener` that needs a compacted change after its large revision."""
    monkeypatch.setattr("kvdb.core.store.history.MAX_WHOLE_EVENTS", 1)
    monkeypatch.setattr("kvdb.core.store.history.PART_EVENTS", 1)
    node = cluster.leader()
    listener = SlowListener(node)
    large = Transaction(success=[PutKey(b"/a", b""), PutKey(b"/b", b"")])
    cluster.result(node.write(large))
    for key in b"/next", b"unwatched":
        cluster.put(node, key, b"")
    compact(cluster)
    return listener


def test_the_wait_for_watches_is_bounded(cluster, listener, monkeypatch):
    monkeypatch.setattr(sweeper, "SWEEP_WAIT_SECONDS", 1)
    cluster.until(lambda: cluster.leader().store.is_swept, seconds=2)
    listener.watch.resume()
    cluster.until(lambda: listener.errors, seconds=1)


def test_a_short_disk_does_not_wait_for_watches(cluster, listener):
    cluster.machines[1].disk.space = 100 << 20
    cluster.until(lambda: cluster.leader().store.is_swept, seconds=1)


def test_the_changes_after_a_large_revision_wait_for_its_watches(cluster, listener):
    """
    Compacted changes wait up to 30 s for a watch that is busy with a large revision,
    unless the disk is short.
    """
    node = cluster.leader()
    cluster.put(node, b"unwatched", b"")
    cluster.run(1)
    assert node.store.swept_revision == 0
    listener.watch.resume()
    cluster.run(0.3)
    assert (listener.keys, listener.errors) == ([b"/next"], [])
    assert node.store.is_swept
