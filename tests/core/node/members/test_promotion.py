"""Replicas: learners that stay without a vote until an operator promotes them."""

from __future__ import annotations

import pytest

from kvdb.core.database import (
    MembershipRefused,
    NotALearner,
    NotCaughtUp,
    UnknownMember,
)
from kvdb.core.health import Ability, Condition
from kvdb.core.node.node import Node
from tests.core.node.cluster import Cluster, url

REPLICA = 9


def with_replica(size: int, *, starts: bool = True, **settings: object) -> Cluster:
    """A cluster of `size` voters and the replica `REPLICA`."""
    cluster = Cluster(size, **settings)  # type: ignore[arg-type]
    cluster.settle()
    cluster.result(cluster.leader().add_member(REPLICA, url(REPLICA), replica=True))
    cluster.add(REPLICA)
    if starts:
        cluster.machines[REPLICA].start()
        cluster.run(2.0)
    return cluster


def follower(cluster: Cluster) -> Node:
    leader = cluster.leader()
    return next(node for node in cluster.nodes() if node is not leader)


def assert_is_replica(cluster: Cluster) -> None:
    for node in cluster.nodes():
        [status] = [one for one in node.status().members if one.id == REPLICA]
        assert (status.role, status.replica) == ("learner", True)


def test_the_choice_survives_a_snapshot_a_new_url_and_restarts() -> None:
    cluster = with_replica(3, starts=False, snapshot_count=10, catch_up_entries=2)
    for number in range(40):
        cluster.put(cluster.leader(), b"/k", b"%d" % number * 4000)
    cluster.run(1.0)
    cluster.machines[REPLICA].start()
    cluster.run(3.0)
    assert cluster.snapshots
    cluster.result(cluster.leader().update_member(REPLICA, "http://moved:1"))
    for machine in cluster.machines.values():
        machine.stop()
        machine.start()
    cluster.settle()
    cluster.run(3.0)
    assert_is_replica(cluster)


def test_a_replica_serves_clients_and_its_loss_stops_nothing() -> None:
    """
    A replica serves linearizable reads and watches, and stale reads while it is cut
    off.  Writes do not wait for it.
    """
    cluster = with_replica(1)
    leader, replica = cluster.node(1), cluster.node(REPLICA)
    cluster.put(replica, b"/k", b"1")
    assert cluster.read(replica, b"/k") == b"1"
    assert replica.is_ready()
    assert replica.health.allows(Ability.WATCH)
    cluster.isolate(REPLICA)
    cluster.put(leader, b"/k", b"2")
    cluster.until(lambda: Condition.NO_LEADER in replica.health.conditions, 3.0)
    assert (leader.status().alarms, leader.status().warnings) == ([], [])
    # It serves stale reads even if it starts while it is cut off.
    cluster.machines[REPLICA].stop()
    replica = cluster.machines[REPLICA].start()
    cluster.until(lambda: replica.health.allows(Ability.STALE_READ))
    record = replica.store.get(b"/k")
    assert record is not None
    assert record.value == b"1"
    cluster.cut.clear()
    assert cluster.read(replica, b"/k") == b"2"


def test_a_replica_with_a_full_disk_refuses_no_write_of_the_others() -> None:
    cluster = with_replica(1)
    cluster.machines[REPLICA].disk.space = 0
    for number in range(10):
        cluster.put(cluster.node(1), b"/k", b"%d" % number * 50_000)
        cluster.run(0.5)
    assert cluster.node(REPLICA).is_full()
    assert cluster.node(1).status().alarms == []


def test_others_join_and_are_promoted_beside_a_replica_that_is_down() -> None:
    cluster = with_replica(1, starts=False)
    cluster.result(cluster.node(1).add_member(2, url(2)))
    with pytest.raises(NotCaughtUp, match="still joining"):
        cluster.result(cluster.node(1).promote_member(2))
    cluster.add(2).start()
    cluster.until(lambda: cluster.node(1).was_promoted(2))
    assert_is_replica(cluster)


@pytest.mark.parametrize("asked", ["leader", "follower", "replica"])
def test_any_member_promotes_a_replica_that_has_caught_up(asked: str) -> None:
    cluster = with_replica(3)
    node = {
        "leader": cluster.leader(),
        "follower": follower(cluster),
        "replica": cluster.node(REPLICA),
    }[asked]
    cluster.result(node.promote_member(REPLICA, b"key"))
    member = node.members()[REPLICA]
    assert (member.learner, member.replica) == (False, False)
    cluster.result(node.promote_member(REPLICA, b"key"))
    for key in (b"", b"another key"):
        with pytest.raises(NotALearner):
            cluster.result(node.promote_member(REPLICA, key))
    with pytest.raises(UnknownMember):
        cluster.result(node.promote_member(77))


def test_a_replica_that_is_down_is_not_promoted() -> None:
    cluster = with_replica(3, starts=False)
    node = follower(cluster)
    cluster.result(node.read_barrier())

    def assert_is_refused() -> None:
        with pytest.raises(NotCaughtUp, match="member 9 has not caught up"):
            cluster.result(node.promote_member(REPLICA, b"key"))

    assert_is_refused()
    cluster.machines[REPLICA].start()
    cluster.run(2.0)
    cluster.machines[REPLICA].stop()
    assert_is_refused()
    cluster.machines[REPLICA].start()
    cluster.run(2.0)
    cluster.result(node.promote_member(REPLICA, b"key"))


def test_an_idempotency_key_tells_a_replica_from_a_joining_member() -> None:
    cluster = Cluster(1)
    node = cluster.leader()
    for _ in range(2):
        cluster.result(node.add_member(2, url(2), b"key", replica=True))
    with pytest.raises(MembershipRefused, match="another request"):
        cluster.result(node.add_member(2, url(2), b"key"))
