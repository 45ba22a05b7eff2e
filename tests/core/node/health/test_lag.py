"""A member finds out by itself how far it is behind."""

import pytest

from kvdb.core.health import Condition
from kvdb.core.node.node import Node
from kvdb.core.node.pump import Pump
from kvdb.core.store.commands import Put
from tests.core.node.cluster import Cluster
from tests.core.node.served import exchange_reports


def delay_messages(monkeypatch, cluster, node):
    """Return a list whose only item is the delay of the messages to `node`."""
    receive, delay, due = Node.messages_received, [0.0], [0.0]

    def late(receiver, *what):
        if receiver is not node:
            return receive(receiver, *what)
        now = cluster.clock.seconds()
        due[0] = max(due[0], now + delay[0])
        return cluster.clock.callLater(due[0] - now, receive, receiver, *what)

    monkeypatch.setattr(Node, "messages_received", late)
    return delay


def run(cluster, ticks, each_tick=lambda: None):
    for _ in range(ticks):
        each_tick()
        for _ in range(5):
            cluster.clock.advance(0.02)


@pytest.mark.slow
def test_a_member_whose_messages_are_late_is_behind(monkeypatch):
    """
    A member that is behind by `--request-timeout`, and by at least 5 s, is not ready,
    and ends its watches, even if the news of its lag cannot reach it.
    """
    cluster = Cluster(3)
    leader = cluster.leader()
    node = next(node for node in cluster.nodes() if node is not leader)
    run(cluster, 10)
    exchange_reports(cluster)
    delay = delay_messages(monkeypatch, cluster, node)

    def fill_the_queue():
        delay[0] += 0.1  # heartbeats keep arriving, each one later than the last
        leader.write(Put(b"k", b"v"))

    run(cluster, 40, fill_the_queue)
    run(cluster, 100)
    assert node.is_ready(), "a lag of 4 s is only slow"
    run(cluster, 160, fill_the_queue)
    for _ in range(20):
        run(cluster, 10)
        assert list(node.health.conditions) == [Condition.BEHIND]
    delay[0] = 0.0
    run(cluster, 220)
    assert node.is_ready()


def test_an_outage_is_no_lag():
    cluster = Cluster(3)
    cluster.leader()
    run(cluster, 10)
    cluster.isolate(1)
    cluster.isolate(2)
    run(cluster, 100)
    for node in cluster.nodes():
        assert list(node.health.conditions) == [Condition.NO_LEADER]
    cluster.cut.clear()
    for _ in range(50):
        run(cluster, 1)
        assert all(Condition.BEHIND not in n.health.conditions for n in cluster.nodes())


@pytest.mark.parametrize(("turns", "is_behind"), [([0.4] * 25, True), ([60], False)])
def test_long_turns_count_as_lag_but_a_suspension_does_not(
    monkeypatch, turns, is_behind
):
    cluster = Cluster(1)
    node = cluster.leader()
    monkeypatch.setattr(Pump, "_can_apply", lambda pump: False)
    node.write(Put(b"k", b"v")).addErrback(lambda _: None)
    run(cluster, 12)
    cluster.clock.pump(turns)
    assert (Condition.BEHIND in node.health.conditions) == is_behind
