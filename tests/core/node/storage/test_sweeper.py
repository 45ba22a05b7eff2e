"""The sweeps of compacted history that run while a member is busy."""

import pytest

from kvdb.common.lanes import LANE_SECONDS
from kvdb.core.node.storage.sweeper import MAX_PAUSE_SECONDS, Sweeper
from kvdb.core.store.commands import Compact, Put
from kvdb.core.store.store import Store
from tests.core.node.cluster import Cluster


@pytest.fixture
def sweep(monkeypatch):
    """Has a member sweep ten times, and returns how many slices it has begun."""
    cluster, slices = Cluster(1), []
    node, clock = cluster.leader(), cluster.clock
    for _ in range(3):
        cluster.result(node.write(Put(b"/k", b"")))
    monkeypatch.setattr(Store, "compact_slice", lambda *_: False)
    cluster.result(node.write(Compact(node.store.revision)))
    cluster.run(1)
    sweeper = node._compaction.sweeper
    monkeypatch.setattr(Sweeper, "_wake_free_time", lambda _: None)

    def sweep(slice_seconds, turn_seconds=None):
        def compact_slowly(*_):
            slices.append(clock.seconds())
            clock.rightNow += slice_seconds
            return True

        monkeypatch.setattr(Store, "compact_slice", compact_slowly)
        for _ in range(5):
            sweeper.applied(1)
            sweeper.ticked()
            if turn_seconds is not None:
                clock.advance(turn_seconds)
        return len(slices)

    return sweep


def test_the_sweeps_of_one_turn_share_a_time_limit(sweep):
    assert 1 <= sweep(LANE_SECONDS) <= 3  # a lane may begin to measure late


def test_sweeps_pause_after_a_slice_that_overruns(sweep):
    assert 1 <= sweep(10 * LANE_SECONDS, turn_seconds=5 * LANE_SECONDS) <= 2


def test_a_stall_of_the_disk_pauses_sweeps_only_briefly(sweep):
    assert sweep(10.0, turn_seconds=MAX_PAUSE_SECONDS + LANE_SECONDS) >= 5
