"""The warning of two voters that cannot reach each other."""

import pytest

from kvdb.core.node.health.cut_links import CUT_SECONDS
from tests.simulation.stable import cluster_of

pytestmark = pytest.mark.logs_errors


def gaps(cluster):
    return [
        warning.partition(" at ")[0]
        for machine in cluster.up()
        for warning in machine.node.cut_links.warnings()
    ]


def test_a_lasting_gap_between_followers_is_named_until_it_ends():
    cluster, leader = cluster_of(1, 3)
    one, other = (machine for machine in cluster.up() if machine is not leader)
    cluster.network.cut.add((one.reactor.host, other.reactor.host))
    cluster.run(cluster.timeline.now + 2 * CUT_SECONDS)
    assert f"member {one.node_id} cannot reach member {other.node_id}" in gaps(cluster)
    cluster.network.heal()
    cluster.run(cluster.timeline.now + CUT_SECONDS)
    assert not gaps(cluster)


def test_a_member_that_is_down_or_has_just_started_is_no_gap():
    cluster, leader = cluster_of(1, 3)
    for step in (leader.lose_power, lambda: cluster.start(leader)):
        step()
        cluster.run_until(lambda: bool(gaps(cluster)), 2 * CUT_SECONDS)
        assert not gaps(cluster)
