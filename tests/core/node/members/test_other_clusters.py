"""Founders without data do not create a second cluster; members with data only warn."""

import pytest
from attrs import evolve
from twisted.logger import capturedLogs, formatEvent

from kvdb.core.health import Condition
from kvdb.core.node.members.other_clusters import ANSWER_SECONDS
from kvdb.core.peer.handshake import ANONYMOUS, Refusal, RefusalCode
from tests.core.node.cluster import Cluster


def without_member_1(size=3):
    cluster = Cluster(size)
    cluster.isolate(1)
    return cluster


def run(cluster, seconds, refused=()):
    """Advance the time, while another cluster at member 1's address refuses some."""
    for _ in range(int(seconds)):
        for node in refused:
            cluster.node(node).refused(1, Refusal(RefusalCode.WRONG_CLUSTER, "no"))
        cluster.clock.pump([0.01] * 100)


def has_leader(cluster):
    return any(node.raft.leading for node in cluster.nodes())


def test_founders_wait_for_a_silent_member_and_later_only_warn():
    cluster = without_member_1()
    run(cluster, ANSWER_SECONDS - 1)
    assert not has_leader(cluster)
    run(cluster, 4)
    assert has_leader(cluster)
    run(cluster, 1, refused=(2, 3))
    cluster.put(cluster.node(2), b"/k", b"v")
    assert "answers for another cluster" in str(cluster.node(2).status().warnings)


@pytest.mark.parametrize("is_recorded", [True, False])
def test_only_a_recorded_member_takes_a_dispute_for_another_cluster(is_recorded):
    cluster = without_member_1()
    run(cluster, ANSWER_SECONDS + 3 if is_recorded else 1)
    survivor = cluster.node(1).identity
    cluster.node(2).refused(1, Refusal(RefusalCode.WRONG_INSTANCE, "no", survivor))
    assert ("another cluster" in str(cluster.node(2).status())) == is_recorded


def test_the_election_follows_the_last_answer_at_once():
    cluster = without_member_1()
    run(cluster, 2)
    cluster.cut.clear()
    cluster.until(lambda: has_leader(cluster), 0.6)


def test_a_founder_gives_no_vote_while_another_cluster_answers():
    cluster = without_member_1()
    run(cluster, 3 * ANSWER_SECONDS, refused=(2,))
    assert not has_leader(cluster)
    assert Condition.HELD_BACK in cluster.node(2).health.conditions
    run(cluster, ANSWER_SECONDS + 1)
    assert has_leader(cluster)


def test_a_founder_logs_each_new_reason_to_hold_back():
    cluster = without_member_1()
    with capturedLogs() as events:
        run(cluster, 2, refused=(2,))
        cluster.node(2).refused(1, Refusal(RefusalCode.REMOVED_MEMBER, "no", ANONYMOUS))
        run(cluster, 2, refused=(2,))
    text = "\n".join(map(formatEvent, events))
    assert text.count("answers for another cluster, so") == 1
    assert text.count("whose members have changed") == 1


def test_a_late_founder_completes_the_majority_of_a_cluster_with_data():
    cluster = without_member_1(5)
    cluster.machines[5].stop()
    run(cluster, ANSWER_SECONDS + 2)
    cluster.machines[cluster.leader().raft.node_id].stop()
    late = cluster.machines[5].start()
    run(cluster, 8, refused=(5,))
    assert late.is_ready()


@pytest.mark.parametrize(
    ("code", "sender_id", "holds_back"),
    [
        (RefusalCode.WRONG_TARGET, 4, True),
        (RefusalCode.REMOVED_MEMBER, 1, True),
        (RefusalCode.WRONG_TARGET, 3, False),  # only two founders' URLs are mixed up
    ],
)
def test_emptied_members_hold_back_after_replacements(code, sender_id, holds_back):
    cluster = without_member_1()
    survivor = evolve(cluster.node(1).identity, node_id=sender_id)
    for _ in range(2 * int(ANSWER_SECONDS)):
        cluster.node(2).refused(1, Refusal(code, "no", survivor))
        run(cluster, 1)
    assert has_leader(cluster) != holds_back
    assert ("apply --recover" in str(cluster.node(2).status().alarms)) == holds_back
