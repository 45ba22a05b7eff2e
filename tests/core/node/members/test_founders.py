"""
The members of a cluster show the same member ids, whichever releases have founded it.
A founder of release 5ce5d46 is one whose store has the record of the rotation in
format 3.
"""

import pytest

from kvdb.core.store.membership.member_ids import ID_ROTATION
from kvdb.core.store.releases import MAX_VERSION
from kvdb.core.store.store_state import STORE_FORMAT
from tests.core.node.cluster import Cluster

CURRENT = dict.fromkeys((1, 2, 3), MAX_VERSION)


def shown(cluster):
    return {node.store.id_rotation for node in cluster.nodes()}


def recorded(cluster):
    return {node.store.engine.get(b"mi") is not None for node in cluster.nodes()}


def run(cluster, versions):
    cluster.versions = versions
    cluster.leader()
    cluster.run(1.0)


def restart(cluster, *nodes):
    for node in nodes:
        cluster.machines[node].stop()
        cluster.machines[node].start()


def test_a_new_cluster_shows_rotated_ids_from_its_start():
    cluster = Cluster(3)
    assert (shown(cluster), recorded(cluster)) == ({ID_ROTATION}, {False})
    cluster.versions = CURRENT
    cluster.until(lambda: shown(cluster) != {ID_ROTATION} or all(recorded(cluster)))
    restart(cluster, 1, 2, 3)
    run(cluster, CURRENT)
    assert (shown(cluster), recorded(cluster)) == ({ID_ROTATION}, {True})


def test_a_founder_of_0_2_0_keeps_the_ids_plain_for_good():
    cluster = Cluster(3)
    cluster.node(3).store.id_form.expect_no_rotation()
    run(cluster, CURRENT | {3: 5})
    restart(cluster, 1, 2, 3)
    run(cluster, CURRENT)
    assert {node.store.format_version for node in cluster.nodes()} == {STORE_FORMAT}
    assert (shown(cluster), recorded(cluster)) == ({0}, {False})


@pytest.mark.parametrize("founder", [1, 2, 3])
def test_the_record_of_a_founder_of_5ce5d46_reaches_all_members(founder):
    cluster = Cluster(3)
    run(cluster, dict.fromkeys(CURRENT, 5))
    engine = cluster.node(founder).store.engine
    engine.write({b"mi": ID_ROTATION.to_bytes(8, "big")})
    engine.flush()
    restart(cluster, 1, 2, 3)
    run(cluster, CURRENT)
    assert (shown(cluster), recorded(cluster)) == ({ID_ROTATION}, {True})


def test_a_late_founder_does_not_change_the_ids_of_an_upgraded_cluster():
    cluster = Cluster(3)
    cluster.machines[3].stop()
    for node in cluster.nodes():
        node.store.id_form.expect_no_rotation()
        node.upkeep._has_announced_plain_ids = True  # release 0.2.0 proposes nothing
    run(cluster, {})
    assert cluster.machines[3].start().store.id_rotation == ID_ROTATION
    run(cluster, CURRENT)
    assert (shown(cluster), recorded(cluster)) == ({0}, {False})


@pytest.mark.parametrize("restarted", [1, 2])
def test_a_restart_before_all_founders_have_met_leaves_the_ids_equal(restarted):
    cluster = Cluster(3)
    cluster.machines[3].stop()
    run(cluster, {})
    restart(cluster, restarted)
    run(cluster, {})
    assert len(shown(cluster)) == 1
    cluster.machines[3].start()
    run(cluster, CURRENT)
    assert len(shown(cluster)) == 1
