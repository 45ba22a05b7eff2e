"""The sweeps of compacted history that run while a member is busy."""

from kvdb.common.lanes import LANE_SECONDS
from kvdb.store.commands import Compact, Put
from kvdb.store.store import Store
from tests.node.cluster import Cluster

READ_SECONDS = 3 * LANE_SECONDS


def test_the_sweeps_of_one_turn_share_a_time_limit(monkeypatch):
    cluster, slices = Cluster(1), []
    node = cluster.leader()

    def read_slowly(*_):
        slices.append(cluster.clock.seconds())
        cluster.clock.rightNow += READ_SECONDS
        return True

    for _ in range(3):
        cluster.result(node.write(Put(b"/k", b"")))
    monkeypatch.setattr(Store, "compact_slice", lambda *_: False)
    cluster.result(node.write(Compact(node.store.revision)))
    cluster.run(1)
    monkeypatch.setattr(Store, "compact_slice", read_slowly)
    sweeper = node._compaction.sweeper
    for _ in range(3):
        sweeper.applied(1)
        sweeper.ticked()
    assert 1 <= len(slices) <= 2  # the first slice may begin before the lane measures
