"""A member's status of the others: consistent values of one moment, or None."""

from __future__ import annotations

from attrs import evolve
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.database import MemberStatus
from kvdb.core.node.node import Node
from kvdb.core.node.settings import FRESH_SECONDS
from tests.core.node.cluster import Cluster


def member(node: Node, number: int) -> MemberStatus:
    """The row of a member in the status of `node`."""
    [found] = [m for m in node.status().members if m.id == number]
    return found


class Lag(SynchronousTestCase):
    def test_lag_is_unknown_without_a_leader(self) -> None:
        cluster = Cluster(3)
        before = cluster.leader()
        for number in range(20):
            cluster.put(before, b"/k%d" % number, b"v")
        gone = before.raft.node_id
        cluster.machines[gone].crash()
        after = cluster.leader()
        cluster.put(after, b"/k", b"v")
        cluster.run(0.1)
        row = member(after, gone)
        self.assertEqual((row.match_index, row.lag), (None, None))
        own = after.raft.node_id
        self.assertEqual(member(after, own).lag, 0)
        [other] = {1, 2, 3} - {gone, own}
        last = after.raft.core.log.last_index()
        row = member(after, other)
        self.assertEqual((row.match_index, row.lag), (last, 0))

    def test_lag_of_a_stopped_follower(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.settle()
        [other, _] = {1, 2, 3} - {leader.raft.node_id}
        cluster.machines[other].crash()
        for number in range(7):
            cluster.put(leader, b"/k%d" % number, b"v")
        self.assertEqual(member(leader, other).lag, 7)

    def test_rows_are_as_old_as_their_report(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.settle()
        [other, _] = {1, 2, 3} - {leader.raft.node_id}
        report = cluster.node(other).report()
        leader.report_received(other, evolve(report, last_index=report.last_index - 2))
        for number in range(7):
            cluster.put(leader, b"/k%d" % number, b"v")
        row = member(leader, other)
        self.assertEqual((row.lag, row.applied_index), (2, report.applied_index))
        cluster.run(FRESH_SECONDS + 1)
        row = member(leader, other)
        self.assertEqual((row.lag, row.applied_index), (0, None))


def test_a_member_that_never_started_and_its_id() -> None:
    cluster = Cluster(3)
    leader = cluster.leader()
    leader.add_member(4, "http://n4:12379")
    cluster.run(2)
    stopped, _ = {1, 2, 3} - {leader.raft.node_id}
    cluster.machines[stopped].crash()
    cluster.run(FRESH_SECONDS + 1)
    assert [one.started for one in leader.status().members] == [True] * 3 + [False]
    leader.remove_member(4)
    cluster.run(2)
    status = leader.status()
    assert (len(status.members), status.free_member_id) == (3, 5)
