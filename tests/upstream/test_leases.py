"""Leases, while they are granted and revoked, and while the leader changes."""

import pytest

from tests.upstream.members import Client, three


def renew(client, lease):
    """The TTL in the response to a keep-alive: 0 if the lease does not exist."""
    stream = client.stream("LeaseKeepAlive")
    stream.send(ID=lease)
    [response] = stream.receive()
    return response.TTL


@pytest.mark.parametrize(("is_revoked", "ttl"), [(False, 60), (True, 0)])
def test_a_lagging_member_renews_by_the_state_of_the_cluster(is_revoked, ttl):
    """
    Fault in etcd (#20616, #13932): a renewal succeeds for a revoked lease, or fails for
    one just granted.
    """
    cluster, leader, follower = three()
    if is_revoked:
        follower.call("LeaseGrant", ID=5, TTL=60)
    cluster.cut.add((leader.node.raft.node_id, follower.node.raft.node_id))
    if is_revoked:
        leader.call("LeaseRevoke", ID=5)
    else:
        leader.call("LeaseGrant", ID=5, TTL=60)
    assert (5 in follower.node.store.leases.by_id) == is_revoked
    cluster.clock.callLater(0.01, cluster.cut.clear)
    stream = follower.stream("LeaseKeepAlive")
    stream.send(ID=5)
    cluster.until(lambda: stream.responses.sent)
    assert [one.TTL for one in stream.receive()] == [ttl]


def test_a_renewal_right_behind_a_revocation_fails():
    """
    Fault in etcd (#20616, #13932): a renewal succeeds for a revoked lease, or fails for
    one just granted.
    """
    _, leader, _ = three()
    leader.call("LeaseGrant", ID=5, TTL=60)
    leader.put(b"a", lease=5)
    leader.begin("LeaseRevoke", ID=5)
    assert renew(leader, 5) == 0
    assert leader.keys() == {}


def test_a_deposed_leader_ends_no_lease_that_its_successor_has_renewed():
    """
    Fault in etcd (#15247, #17425): a deposed leader revokes leases that were renewed
    elsewhere.
    """
    cluster, leader, follower = three()
    leader.call("LeaseGrant", ID=5, TTL=6)
    leader.put(b"a", lease=5)
    cluster.isolate(leader.node.raft.node_id)
    cluster.until(lambda: cluster.leader() is not leader.node)
    for _ in range(8):  # until the lease is long over for the old leader
        assert renew(follower, 5) == 6
        cluster.run(1)
    cluster.cut.clear()
    cluster.run(2)
    assert [node.store.get(b"a") is not None for node in cluster.nodes()] == [True] * 3


def test_an_isolated_leader_does_not_report_a_time_to_live():
    """Fault in etcd (#17704): `LeaseTimeToLive` is answered across a leader change."""
    cluster, leader, _ = three()
    leader.call("LeaseGrant", ID=5, TTL=60)
    cluster.isolate(leader.node.raft.node_id)
    asked = leader.begin("LeaseTimeToLive", ID=5)
    cluster.until(lambda: cluster.leader() is not leader.node)
    Client(cluster, cluster.leader()).call("LeaseRevoke", ID=5)
    assert not asked.called
    cluster.cut.clear()
    assert cluster.result(asked).TTL == -1
