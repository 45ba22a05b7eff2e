"""A leader with a full disk transfers leadership to a member with space."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.database import NoSpace
from kvdb.core.node.elections.leadership import AGAIN_SECONDS
from kvdb.core.node.node import Node
from kvdb.core.store.commands import Put
from tests.core.node.cluster import Cluster


class FullDisks(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = Cluster(3)
        self.old = self.cluster.leader()
        self.others = [node for node in self.cluster.nodes() if node is not self.old]
        self.cluster.put(self.old, b"k", b"v")

    def fill(self, *nodes: Node) -> None:
        """Fill their disks, including the reserve."""
        leader = self.cluster.leader()
        for _ in range(2_000):
            for node in nodes:
                self.cluster.machines[node.raft.node_id].disk.space = 0
            if all(node.pump.writer.full or node.disk.full for node in nodes):
                return
            leader.write(Put(b"big", b"x" * 100)).addErrback(lambda _: None)
            self.cluster.run(0.001)
        raise AssertionError("the disks did not fill")

    def report(self) -> None:
        """Exchange the reports of all members, as happens every second."""
        for sender in self.cluster.nodes():
            for node in self.cluster.nodes():
                if node is not sender:
                    node.report_received(sender.raft.node_id, sender.report())

    def test_leadership_moves_to_a_member_with_space(self) -> None:
        self.report()
        self.fill(self.old)
        self.report()
        self.cluster.until(lambda: not self.old.raft.leading, 2 * AGAIN_SECONDS)
        new = self.cluster.leader()
        self.assertIn(new, self.others)
        for node in self.others:
            self.cluster.put(node, b"k", b"w")
            self.assertEqual(self.cluster.read(node, b"k"), b"w")
        self.failureResultOf(self.old.write(Put(b"k", b"x")), NoSpace)
        self.cluster.machines[self.old.raft.node_id].disk.space = 1 << 30
        self.cluster.run(1)
        self.assertEqual(self.cluster.read(self.old, b"k"), b"w")
        self.cluster.put(self.old, b"k", b"x")

    def test_no_transfer_without_a_quorum_of_others(self) -> None:
        full = self.others[0]
        self.fill(self.old, full)
        self.report()
        self.cluster.run(2 * AGAIN_SECONDS)
        self.assertTrue(self.old.raft.leading)
        self.assertEqual(self.old.pump.leader_changes, 1)
        for node in self.cluster.nodes():
            self.assertEqual(self.cluster.read(node, b"k"), b"v")
        self.cluster.machines[full.raft.node_id].disk.space = 1 << 30
        self.cluster.run(1)
        self.report()
        self.cluster.until(lambda: not self.old.raft.leading, 2 * AGAIN_SECONDS)
        self.cluster.put(self.cluster.leader(), b"k", b"w")

    def test_no_transfer_if_the_others_are_not_connected(self) -> None:
        one, other = (node.raft.node_id for node in self.others)
        self.cluster.cut |= {(one, other), (other, one)}
        self.fill(self.old)
        self.report()
        self.cluster.run(2 * AGAIN_SECONDS)
        self.assertTrue(self.old.raft.leading)
        self.assertEqual(self.cluster.read(self.others[0], b"k"), b"v")
        self.cluster.cut.clear()
        self.report()
        self.cluster.until(lambda: not self.old.raft.leading, 2 * AGAIN_SECONDS)
        self.cluster.put(self.cluster.leader(), b"k", b"w")

    def test_no_transfer_to_members_without_reports(self) -> None:
        self.fill(self.old)
        self.cluster.run(2 * AGAIN_SECONDS)
        self.assertTrue(self.old.raft.leading)


class EarlyAcknowledgements(SynchronousTestCase):
    """
    With --sync-interval, writes that the disk accepts again are acknowledged
    immediately, which causes further writes.
    """

    def test_writes_resume_when_space_is_free(self) -> None:
        cluster = Cluster(1, sync_interval=0.05)
        node = cluster.leader()
        machine = cluster.machines[1]
        while node.pump.writer.full is None:
            machine.disk.space = 0
            waiting = node.write(Put(b"k", b"x" * 100))
            cluster.run(0.002)
        machine.disk.space = 1 << 30
        cluster.result(waiting)
        self.assertEqual(machine.stopped, [])
        cluster.put(node, b"k", b"w")
