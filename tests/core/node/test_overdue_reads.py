"""The messages that reads cost, and their delay if a follower is silent."""

import pytest

from kvdb.core.node.overdue_reads import READ_CHECK_SECONDS
from kvdb.core.raft.messages import MessageType
from tests.core.node.cluster import DELAY, Cluster, Wire


def just_after_a_ranking(size):
    """A cluster whose leader has just had the first read of a tick confirmed."""
    cluster = Cluster(size)
    leader = cluster.leader()
    cluster.run(1.0)
    fastest = leader.raft.core.read_only.fastest
    cluster.result(leader.read_barrier())
    cluster.until(lambda: not fastest)
    cluster.result(leader.read_barrier())
    return cluster, leader, fastest


def test_a_read_among_three_voters_costs_two_messages(monkeypatch):
    cluster, leader, _ = just_after_a_ranking(3)
    follower = next(node for node in cluster.nodes() if node is not leader)
    sent, send = [], Wire.send

    def record(wire, to, messages):
        sent.extend(message.type for message in messages)
        send(wire, to, messages)

    monkeypatch.setattr(Wire, "send", record)
    cluster.result(leader.read_barrier())
    cluster.result(follower.read_barrier())
    assert sent == [
        MessageType.HEARTBEAT,
        MessageType.HEARTBEAT_RESP,
        MessageType.READ_INDEX,
        MessageType.READ_INDEX_RESP,
    ]


@pytest.mark.parametrize("size", [3, 5])
def test_a_silent_follower_delays_one_read_briefly(size):
    cluster, leader, fastest = just_after_a_ranking(size)
    cluster.isolate(fastest[0])
    round_trip = 4 * DELAY  # with the turns of the reactor
    cluster.result(leader.read_barrier(), 2 * READ_CHECK_SECONDS + 2 * round_trip)
    for _ in range(50):
        cluster.result(leader.read_barrier(), round_trip)


def test_a_followers_read_does_not_wait_for_a_heartbeat_to_learn_the_commit_index():
    cluster, leader, _ = just_after_a_ranking(3)
    for follower in (node for node in cluster.nodes() if node is not leader):
        cluster.put(leader, b"key", b"%d" % follower.raft.node_id)
        cluster.result(follower.read_barrier(), 4 * DELAY)
        assert follower.store.get(b"key").value == b"%d" % follower.raft.node_id
