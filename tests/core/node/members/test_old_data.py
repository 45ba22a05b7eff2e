"""A store reaches the oldest format that members serve in, and harms no old member."""

import pytest

from kvdb.core.database import NotCapable, Unavailable
from kvdb.core.health import Condition
from kvdb.core.node.members.capabilities import MEETING_SECONDS
from kvdb.core.store.commands import Put
from kvdb.core.store.releases import MIN_VERSION
from kvdb.core.store.store_state import STORE_FORMAT
from tests.core.node.cluster import Cluster, url
from tests.core.node.served import Served


def formats(cluster):
    return {node.store.format_version for node in cluster.nodes()}


def beside_an_old_member():
    cluster = Cluster(3, is_earlier=True)
    cluster.versions = {3: MIN_VERSION - 1}
    cluster.machines[3].stop()
    cluster.leader()
    cluster.run(20)
    return cluster


@pytest.mark.parametrize("is_founder_absent", [False, True])
def test_a_new_cluster_has_the_format_before_its_first_write(is_founder_absent):
    cluster = Cluster(3)
    if is_founder_absent:
        cluster.machines[3].stop()
    writes = {node: node.write(Put(b"k", b"v")) for node in cluster.nodes()}
    for node, write in writes.items():
        write.addCallback(lambda _, store=node.store: store.format_version)
    assert {cluster.result(write) for write in writes.values()} == {STORE_FORMAT}


def test_old_data_is_raised_at_once_if_all_members_are_upgraded():
    cluster = Cluster(3, is_earlier=True)
    cluster.leader()
    cluster.until(lambda: formats(cluster) == {STORE_FORMAT}, 0.5)


def test_old_data_is_raised_without_a_member_that_stays_down():
    cluster = beside_an_old_member()
    cluster.versions = {}
    for node in (1, 2):
        cluster.machines[node].stop()
        cluster.machines[node].start()
    node = cluster.leader()
    with pytest.raises(Unavailable, match="about to be raised"):
        cluster.put(node, b"k", b"v")
    assert formats(cluster) == {1} and not node.is_ready()
    cluster.until(lambda: formats(cluster) == {STORE_FORMAT} and node.is_ready(), 6)
    cluster.put(node, b"k", b"v")


def test_a_member_that_has_met_an_old_one_writes_nothing():
    cluster = beside_an_old_member()
    leader = cluster.leader()
    for node in cluster.nodes():
        for change in (node.write(Put(b"k", b"v")), node.add_member(4, url(4))):
            with pytest.raises(NotCapable) as caught:
                cluster.result(change)
            assert "Stop all members" in caught.value.hint
            assert "0.12.0" in caught.value.hint
        assert list(node.health.conditions) == [Condition.OLD_FORMAT]
        for probe in ("/_/ready", "/readyz", "/health"):
            assert Served(cluster, node).status("GET", probe) == 503
    assert formats(cluster) == {1}
    log = leader.raft.core.log
    assert not any(entry.data for entry in log.entries(log.first_index(), 1 << 20))


@pytest.mark.parametrize("is_removed", [False, True])
def test_the_format_rises_once_the_old_member_is_upgraded_or_removed(is_removed):
    cluster = beside_an_old_member()
    if is_removed:
        cluster.result(cluster.leader().remove_member(3))
    else:
        cluster.versions = {}
        cluster.machines[3].start()
    cluster.until(lambda: formats(cluster) == {STORE_FORMAT}, 3)
    cluster.until(lambda: all(node.is_ready() for node in cluster.nodes()), 3)


def test_a_joining_member_waits_from_when_it_has_data():
    cluster = Cluster(3, is_earlier=True)
    joiner = cluster.add(4).start()
    cluster.run(2 * MEETING_SECONDS)
    assert not joiner.capabilities.has_waited
