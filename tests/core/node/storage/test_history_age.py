"""History that is kept by time."""

import pytest

from tests.core.node.cluster import Cluster


def write_each_second(cluster, count):
    """Return the revisions, oldest first."""
    revisions = []
    for _ in range(count):
        revisions.append(cluster.put(cluster.leader(), b"k", b"v").revision)
        cluster.run(1)
    return revisions


def test_the_state_of_every_moment_within_the_time_stays_readable():
    cluster = Cluster(1, history_seconds=5, history_revisions=2)
    revisions = write_each_second(cluster, 12)
    # The revision written 5 s ago or just before; a cut comes every half second.
    assert cluster.leader().store.compacted_revision in revisions[-6:-4]


def test_the_age_of_history_survives_a_restart():
    cluster = Cluster(1, history_seconds=60)
    cluster.clock.advance(100)  # times before 1970 count as 1970
    revisions = write_each_second(cluster, 3)
    assert cluster.leader().store.compacted_revision == 0
    cluster.machines[1].crash()
    cluster.clock.advance(60)
    node = cluster.machines[1].start()
    cluster.until(lambda: node.store.compacted_revision == revisions[-1], 7)


@pytest.mark.parametrize("limit", [{"history_revisions": 2}, {"history_seconds": 2}])
def test_a_limit_with_an_interval_applies_only_that_often(limit):
    cluster = Cluster(1, history_interval=20, **limit)
    store = cluster.leader().store
    revisions = write_each_second(cluster, 12)
    assert store.compacted_revision == 0
    cluster.until(lambda: store.compacted_revision, 9)
    compacted = store.compacted_revision
    assert compacted in revisions[-3:]
    write_each_second(cluster, 12)
    assert store.compacted_revision == compacted


@pytest.mark.parametrize("interval", [0, 3600])
def test_the_limit_in_bytes_still_holds(interval):
    cluster = Cluster(
        1, history_seconds=3600, history_bytes=2 << 20, history_interval=interval
    )
    for _ in range(8):
        cluster.put(cluster.leader(), b"k", bytes(1 << 20))
    cluster.run(0.5)
    assert cluster.leader().store.history_bytes() <= 3 << 20


def test_a_new_cluster_runs_before_its_first_write():
    cluster = Cluster(1, history_seconds=5)
    cluster.run(12)
    assert not cluster.machines[1].stopped
    assert cluster.leader().store.compacted_revision == 0
    assert cluster.put(cluster.leader(), b"k", b"v").revision == 2


@pytest.mark.slow
@pytest.mark.parametrize("running_seconds", [10, 100])
@pytest.mark.parametrize("error", [86_400, -500])
def test_a_clock_that_jumps_and_returns_discards_nothing_early(running_seconds, error):
    cluster = Cluster(1, history_seconds=60)
    cluster.clock.advance(1000)
    cluster.machines[1].crash()
    cluster.machines[1].start()
    node = cluster.leader()
    cluster.run(running_seconds)
    write_each_second(cluster, 3)
    node.clocks._own = lambda: cluster.clock.seconds() + error
    revisions = write_each_second(cluster, 8)
    node.clocks._own = cluster.clock.seconds
    cluster.run(30)
    assert node.store.compacted_revision == 0
    cluster.run(40)
    assert node.store.compacted_revision == revisions[-1]
