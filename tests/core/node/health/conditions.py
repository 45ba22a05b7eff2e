"""A healthy cluster, and a way to put its members into any health condition."""

from kvdb.core.node.health.health_monitor import HealthMonitor
from tests.core.node.cluster import Cluster


def settled(size=3):
    """A cluster with the key /k whose members are ready; its leader, and the others."""
    cluster = Cluster(size)
    leader = cluster.leader()
    cluster.put(leader, b"/k", b"v")
    cluster.settle()
    cluster.until(lambda: all(node.is_ready() for node in cluster.nodes()))
    return cluster, leader, *(node for node in cluster.nodes() if node is not leader)


def force(monkeypatch, node, condition):
    """Put a member into one condition, without its cause and without any other."""
    real = HealthMonitor._conditions
    forced = [(condition, f"the reason for {condition.value}")]
    monkeypatch.setattr(
        HealthMonitor,
        "_conditions",
        lambda monitor: forced if monitor is node.monitor else real(monitor),
    )
