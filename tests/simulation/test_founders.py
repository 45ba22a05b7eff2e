"""Founders on several machines, without `--rejoin`, wait for each other."""

import pytest
from attrs import evolve

from kvdb.core.health import Condition
from kvdb.core.node.members.other_clusters import ANSWER_SECONDS
from simulation.machine import DATA, peer_url
from simulation.rejoins import wipe
from tests.simulation.stable import cluster_of, unstarted_cluster, wait_for_leader

pytestmark = [pytest.mark.slow, pytest.mark.no_cover, pytest.mark.logs_errors]


def wait(cluster, seconds=3 * ANSWER_SECONDS):
    cluster.run(cluster.timeline.now + seconds)


def start(cluster, *numbers):
    for number in numbers:
        cluster.start(cluster.machines[number])


def alarms(cluster, number):
    return " ".join(cluster.machines[number].node.status().alarms)


def assert_all_become_ready(cluster):
    def are_ready():
        return all(one.node and one.node.is_ready() for one in cluster.up())

    cluster.run_until(are_ready, 20.0)
    assert cluster.up() and are_ready()


def test_a_wiped_majority_waits_for_the_survivor():
    cluster, _ = cluster_of(1, 3)
    assert cluster.operator.status_of("PUT", "/k", "v") == 204
    wait(cluster, 1.0)
    cluster.machines[3].lose_power()
    for number in (1, 2):
        wipe(cluster, cluster.machines[number], DATA)
    start(cluster, 1, 2)
    wait(cluster)
    assert cluster.leader() is None
    for number in (1, 2):
        assert f"waits for {peer_url(3)}." in alarms(cluster, number)
    start(cluster, 3)
    wait(cluster)
    assert cluster.leader() is None
    assert cluster.machines[3].node.store.get(b"/k").value == b"v"
    for number in (1, 2):
        assert Condition.REFUSED in cluster.machines[number].node.health.conditions
        assert "another cluster" not in str(cluster.machines[number].node.status())


def test_a_new_cluster_names_its_missing_founders_until_the_last_has_started():
    cluster = unstarted_cluster(1, 3)
    start(cluster, 1)
    wait(cluster, ANSWER_SECONDS - 1)
    assert not alarms(cluster, 1)
    wait(cluster, 2.0)
    assert f"waits for {peer_url(2)}, {peer_url(3)}." in alarms(cluster, 1)
    start(cluster, 2)
    wait(cluster)
    assert f"waits for {peer_url(3)}." in alarms(cluster, 1)
    start(cluster, 3)
    assert_all_become_ready(cluster)
    assert not alarms(cluster, 1)


def test_a_cluster_with_data_restarts_with_a_majority():
    cluster, _ = cluster_of(1, 3)
    for machine in cluster.up():
        machine.lose_power()
    start(cluster, 1, 2)
    assert_all_become_ready(cluster)


def test_a_waiting_founder_votes_for_a_candidate_with_data():
    cluster = unstarted_cluster(1, 3, waits_for_founders=False)
    start(cluster, 1, 2)
    wait_for_leader(cluster)
    wait(cluster, 1.0)
    for machine in cluster.up():
        machine.lose_power()
    late = cluster.machines[3]
    late.node_settings = evolve(late.node_settings, waits_for_founders=True)
    start(cluster, 3)
    wait(cluster)
    assert "waits for" in alarms(cluster, 3)
    start(cluster, 1)
    assert_all_become_ready(cluster)
    assert not alarms(cluster, 3)
