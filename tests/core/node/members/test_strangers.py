"""Members of another cluster with the same cluster id, and their refusals."""

import pytest
from attrs import evolve

from kvdb.core.peer.handshake import (
    Hello,
    Purpose,
    Refusal,
    RefusalCode,
    decode_hello,
    decode_refusal,
    encode_hello,
    encode_refusal,
)
from kvdb.core.peer.snapshots import SnapshotRefused
from kvdb.core.raft.messages import Message, MessageType
from kvdb.core.wal.starts import NO_INSTANCE, Starts
from tests.core.node.cluster import Cluster

REMOVED, WRONG, OLDER = FATAL = (
    RefusalCode.REMOVED_MEMBER,
    RefusalCode.WRONG_INSTANCE,
    RefusalCode.ROLLED_BACK,
)


@pytest.fixture
def cluster():
    cluster = Cluster(3)
    cluster.leader()
    cluster.run(2)
    return cluster


def received(code, sender=None):
    """A refusal as it arrives, which may name no sender."""
    hello = sender and Hello(sender, 1, Purpose.MESSAGES)
    return decode_refusal(encode_refusal(Refusal(code, "no"), hello))


def twin(cluster, node_id):
    return evolve(cluster.node(node_id).identity, instance_id=77 + node_id)


def obeys(cluster, node):
    return node.membership.is_leaving() or bool(cluster.machines[1].stopped)


def wipe(cluster, *node_ids):
    """Start members on new data directories, cut off from the others."""
    for node_id in node_ids:
        cluster.machines[node_id].stop()
        cluster.add(node_id).start(members=cluster.first)
    cluster.isolate(3)
    return cluster.node(node_ids[0])


@pytest.mark.parametrize("code", FATAL)
def test_only_the_dialled_member_is_obeyed(cluster, code):
    node = cluster.node(1)
    for other in (2, 3):
        real = cluster.node(other).identity
        for stranger in (
            twin(cluster, other),
            evolve(real, starts=Starts().begin(5)),
            evolve(real, cluster_id=9),
            cluster.node(5 - other).identity,
        ):
            node.refused(other, received(code, stranger))
    assert not obeys(cluster, node)
    node.refused(2, received(code, cluster.node(2).identity))
    assert obeys(cluster, node)


@pytest.mark.parametrize(
    ("code", "results"),
    [(WRONG, [False, False]), (REMOVED, [False, True]), (OLDER, [True])],
)
def test_refusals_without_a_sender(cluster, code, results):
    node = cluster.node(1)
    for other, result in enumerate(results, 2):
        node.refused(other, received(code))
        assert obeys(cluster, node) == result
    assert not node.admission.may_have_lost_data


def test_a_new_directory_stops_once_most_others_refuse_it(cluster):
    node = wipe(cluster, 1)
    for other in (2, 2, 3):
        assert not obeys(cluster, node)
        node.refused(other, received(WRONG, cluster.node(other).identity))
    assert obeys(cluster, node)


def test_members_that_lost_their_data_together_elect_no_leader(cluster):
    node = wipe(cluster, 1, 2)
    for lost in (1, 2):
        cluster.node(lost).refused(3, received(WRONG, cluster.node(3).identity))
    cluster.run(10)
    assert not node.raft.leader
    assert "member 3 knows this member by an earlier" in node.status().alarms[0]
    # It was a stranger after all: the real member 3 is new too.
    assert node.judge(Hello(twin(cluster, 3), 1, Purpose.MESSAGES)) is None
    assert not node.status().alarms


def test_a_refused_member_takes_no_snapshot(cluster):
    node = wipe(cluster, 1)
    node.refused(3, received(WRONG, cluster.node(3).identity))
    with pytest.raises(SnapshotRefused, match="earlier data directory"):
        node.begin_snapshot(Message(MessageType.SNAP, to=1, from_=2))


def test_a_peer_that_expects_another_instance_is_not_recorded(cluster):
    def greeting(sender):
        hello = Hello(sender, 1, Purpose.MESSAGES, target_instance=5)
        return decode_hello(encode_hello(hello))

    for node_id in (2, 4):
        stranger = evolve(twin(cluster, 2), node_id=node_id)
        refusal = cluster.node(1).judge(greeting(stranger))
        assert refusal.code is RefusalCode.WRONG_CLUSTER
    node = wipe(cluster, 1)
    node.judge(greeting(twin(cluster, 3)))
    assert node.known_instance(3) == NO_INSTANCE
