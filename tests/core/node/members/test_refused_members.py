"""The status says why an absent member was refused, and what to do."""

import pytest
from attrs import evolve

from kvdb.core.health import Condition, to_bits
from kvdb.core.peer.handshake import Hello, Purpose
from kvdb.core.wal.starts import Starts
from tests.core.node.cluster import Cluster


@pytest.fixture
def cluster():
    cluster = Cluster(3)
    cluster.leader()
    cluster.run(2)
    return cluster


def warnings(cluster):
    cluster.run(6)
    return " ".join(cluster.node(1).status().warnings)


@pytest.mark.parametrize(
    ("changes", "target", "reason"),
    [
        ({"instance_id": 77}, 1, "was empty"),
        ({"instance_id": 77, "node_id": 8}, 9, "was empty"),
        ({"starts": Starts().begin(5)}, 1, "is an older copy"),
    ],
)
def test_the_reason_lasts_until_the_member_is_back(cluster, changes, target, reason):
    peer = evolve(cluster.node(3).identity, **changes)
    cluster.machines[3].stop()
    assert cluster.node(1).judge(Hello(peer, target, Purpose.MESSAGES))
    text = warnings(cluster)
    assert f"member 3 was refused: its data directory {reason}" in text
    assert text.endswith("kvdbctl member replace 3")
    cluster.machines[2].stop()
    assert "kvdbctl apply --recover" in warnings(cluster)
    cluster.machines[3].start()
    assert not warnings(cluster)


def test_a_stranger_is_not_held_against_a_running_member(cluster):
    stranger = evolve(cluster.node(3).identity, instance_id=77)
    assert cluster.node(1).judge(Hello(stranger, 1, Purpose.MESSAGES))
    assert not cluster.node(1).status().warnings
    cluster.node(1).report_received(3, cluster.node(3).report())
    cluster.machines[3].stop()
    assert not warnings(cluster)


def test_damage_is_remembered_after_the_exit(cluster):
    damaged = to_bits([Condition.STORE_DAMAGED])
    report = evolve(cluster.node(3).report(), conditions=damaged)
    cluster.machines[3].stop()
    cluster.run(1)
    cluster.node(1).report_received(3, report)
    assert "member 3 last reported that its store is corrupt" in warnings(cluster)
