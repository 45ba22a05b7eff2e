"""Learners, and membership changes while members are down or restart."""

import pytest

from tests.core.node.cluster import url
from tests.upstream.members import Client, after_power_loss, three


def learners(client):
    members = client.call("MemberList", linearizable=True).members
    return [one.peerURLs[0] for one in members if one.isLearner]


def add(client):
    client.cluster.add(4)
    return client.call("MemberAdd", peerURLs=[url(4)], isLearner=True).member.ID


def add_and_promote(client):
    learner = add(client)
    client.cluster.machines[4].start()
    client.cluster.run(2)
    assert learners(client) == [url(4)]
    client.call("MemberPromote", ID=learner)
    assert 4 in client.node.store.conf_state.voters


def test_a_learner_that_never_started_is_not_promoted():
    """
    The log is so short that a member without any of it is only slightly behind.

    Fault in etcd (#15096): a learner that never started is promoted.
    """
    cluster, leader, _ = three()
    learner = add(leader)
    cluster.run(3)
    assert "in sync with leader" in leader.call("MemberPromote", ID=learner)
    assert learners(leader) == [url(4)]


def test_a_new_peer_url_does_not_promote_a_learner():
    """Fault in etcd (#21737): updating a learner's URL promotes it."""
    cluster, leader, _ = three()
    leader.call("MemberUpdate", ID=add(leader), peerURLs=[url(5)])
    cluster.settle()
    assert learners(leader) == [url(5)]
    assert {node.store.conf_state.learners for node in cluster.nodes()} == {(4,)}


@pytest.mark.parametrize("flushed", [False, True])
def test_a_promotion_and_a_removal_survive_a_restart(flushed):
    """
    Fault in etcd (#19563, #20387, #20995, #13348): a promotion or a removal is missing
    from one of two stores of members.
    """
    cluster, leader, follower = three()
    add_and_promote(leader)
    [removed] = {1, 2, 3} - {one.node.raft.node_id for one in (leader, follower)}
    cluster.result(leader.node.remove_member(removed))
    cluster.until(cluster.machines[removed].is_down)
    cluster.settle()
    follower = after_power_loss(follower, flushed=flushed)
    assert learners(follower) == []
    expected = sorted({1, 2, 3, 4} - {removed})
    assert sorted(follower.node.members()) == expected
    assert sorted(follower.node.raft.core.tracker.configuration.voters) == expected


def test_a_member_can_be_added_while_another_is_down():
    """
    Fault in etcd (#21669, #11640): the quorum check refuses a safe addition, or
    misjudges a promotion.
    """
    cluster, leader, follower = three()
    cluster.machines[follower.node.raft.node_id].stop()
    add_and_promote(leader)
    assert Client(cluster, cluster.node(4)).put(b"a") == 2


def test_the_member_list_of_a_lagging_member_is_linearizable():
    """Fault in etcd (#11639): the member list comes from stale local data."""
    cluster, leader, follower = three()
    cluster.isolate(follower.node.raft.node_id)
    add(leader)
    cluster.clock.callLater(0.1, cluster.cut.clear)
    assert learners(follower) == [url(4)]
