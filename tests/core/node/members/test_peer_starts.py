"""The recorded starts of other members, and the refusal of older copies."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import define, evolve, field
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.node.members.peer_starts import PeerStarts
from kvdb.core.node.node import Node
from kvdb.core.peer.handshake import Hello, MemberIdentity, Purpose, RefusalCode
from kvdb.core.wal.filesystem import DiskFull, SyncFailed
from kvdb.core.wal.journal import LogClosed
from kvdb.core.wal.log import WriteAheadLog
from kvdb.core.wal.starts import MAX_PEERS, PeerStart, Start, Starts
from tests.core.node.cluster import Cluster


@define
class Disk:
    """Implements `StartsLog`."""

    peer_starts: Mapping[int, PeerStart] = field(factory=dict)
    refuses: Exception | None = None
    syncs: list[Deferred[None]] = field(factory=list)

    def note_peer_starts(self, peer_starts: Mapping[int, PeerStart]) -> Deferred[None]:
        if self.refuses is not None:
            raise self.refuses
        self.peer_starts = dict(peer_starts)
        self.syncs.append(Deferred())
        return self.syncs[-1]


def peer(node: int, *ids: int) -> MemberIdentity:
    """A member whose directory has these starts."""
    return MemberIdentity(
        node, 100 + node, 7, f"http://h{node}:1", Starts(len(ids), ids)
    )


def met(node: int, number: int, start_id: int) -> dict[int, PeerStart]:
    """The record after that start."""
    return {node: PeerStart(100 + node, Start(number, start_id))}


class Remembering(SynchronousTestCase):
    def setUp(self) -> None:
        self.disk = Disk()
        self.failures: list[Failure] = []
        self.starts = PeerStarts(self.disk, self.failures.append)
        self.members = {1, 2, 3}

    def test_a_new_start_is_recorded(self) -> None:
        self.starts.met(peer(2, 21, 22), self.members)
        self.assertEqual(self.disk.peer_starts, met(2, 2, 22))
        self.starts.met(peer(3, 31), self.members)
        self.assertEqual(self.disk.peer_starts, met(2, 2, 22) | met(3, 1, 31))
        self.assertEqual(PeerStarts(self.disk, print).known, self.disk.peer_starts)

    def test_the_same_start_is_recorded_once(self) -> None:
        for _ in range(3):
            self.starts.met(peer(2, 21, 22), self.members)
            self.starts.ticked()
        self.assertEqual(len(self.disk.syncs), 1)

    def test_releases_without_starts_are_ignored(self) -> None:
        self.starts.met(peer(2), self.members)
        self.assertEqual(self.disk.syncs, [])

    def test_a_full_disk_delays_the_record(self) -> None:
        self.disk.refuses = DiskFull(28, "no space", "/data/log")
        self.starts.met(peer(2, 21), self.members)
        self.assertEqual(self.starts.known, met(2, 1, 21))
        self.disk.refuses = None
        self.starts.ticked()
        self.assertEqual(self.disk.peer_starts, met(2, 1, 21))

    def test_a_failed_sync_stops_the_node(self) -> None:
        self.starts.met(peer(2, 21), self.members)
        self.disk.syncs[0].errback(Failure(SyncFailed(5, "I/O error", "/data/log")))
        self.assertTrue(self.failures[0].check(SyncFailed))

    def test_a_failed_write_stops_the_node(self) -> None:
        self.disk.refuses = OSError(5, "I/O error")
        self.starts.met(peer(2, 21), self.members)
        self.assertTrue(self.failures[0].check(OSError))

    def test_a_closed_log_does_not_stop_the_node(self) -> None:
        self.starts.met(peer(2, 21), self.members)
        self.disk.syncs[0].errback(Failure(LogClosed("the log is closed")))
        self.disk.refuses = LogClosed("the log is closed")
        self.starts.met(peer(3, 31), self.members)
        self.assertEqual(self.failures, [])

    def test_records_of_removed_members_are_dropped(self) -> None:
        self.starts.met(peer(2, 21), self.members)
        self.starts.met(peer(3, 31), {1, 3})
        self.assertEqual(self.disk.peer_starts, met(3, 1, 31))

    def test_records_are_bounded(self) -> None:
        many = set(range(MAX_PEERS + 2))
        for node in many:
            self.starts.met(peer(node, 1), many)
        self.assertEqual(len(self.starts.known), MAX_PEERS)
        self.starts.met(peer(5, 1, 2), many)
        self.assertEqual(self.starts.known[5].start, Start(2, 2))


class Refusing(SynchronousTestCase):
    """Complete nodes."""

    def greet(self, node: Node, by: Node, starts: Starts) -> RefusalCode | None:
        """The verdict of `by` on `node`, if it had these starts."""
        identity = evolve(by.identity, starts=starts)
        hello = Hello(identity, node.identity.node_id, Purpose.MESSAGES)
        refusal = node.judge(hello)
        return None if refusal is None else refusal.code

    def test_members_record_the_starts_of_their_peers(self) -> None:
        cluster = Cluster(3)
        cluster.settle()
        before = cluster.node(3).identity.starts
        cluster.machines[3].crash()
        cluster.machines[3].start()
        cluster.settle()
        node = cluster.node(3)
        self.assertEqual(node.identity.starts.count, 2)
        for other in (1, 2):
            self.assertIsNone(
                self.greet(cluster.node(other), node, node.identity.starts)
            )
        cluster.run(0.1)  # until it is durable
        older = before.begin(5)
        for other in (1, 2):
            peer_ = cluster.node(other)
            code = self.greet(peer_, node, older)
            self.assertIs(code, RefusalCode.ROLLED_BACK)
            # Even after a restart, without having seen it since.
            cluster.machines[other].crash()
            again = cluster.machines[other].start()
            code = self.greet(again, node, older)
            self.assertIs(code, RefusalCode.ROLLED_BACK)
            cluster.settle()

    def test_an_older_copy_is_refused_and_stops(self) -> None:
        cluster = Cluster(3)
        cluster.settle()
        machine = cluster.machines[3]
        machine.crash()
        machine.start()
        cluster.settle()
        node = cluster.node(3)
        node.identity = evolve(node.identity, starts=Starts().begin(5))
        cluster.until(machine.is_down)
        (why, status), *_ = machine.stopped
        self.assertIn("an older copy of itself", why)
        self.assertEqual(status, 1)
        cluster.put(cluster.leader(), b"/k", b"v")

    def test_an_older_copy_is_refused_at_every_start(self) -> None:
        # A supervisor may restart it forever, and only a limited number of starts is
        # recorded.
        cluster = Cluster(3)
        cluster.settle()
        machine = cluster.machines[3]
        before = cluster.node(3).identity.starts
        machine.crash()
        machine.start()
        cluster.run(0.2)  # until the others have recorded this start
        machine.stop()
        log = WriteAheadLog.open(machine.disk, "/data", cluster.clock)
        assert log.identity is not None
        log.set_identity(evolve(log.identity, starts=before))
        log.close()
        machine.start()
        cluster.until(machine.is_down)
        log = WriteAheadLog.open(machine.disk, "/data", cluster.clock)
        assert log.identity is not None
        self.assertTrue(log.identity.diverged)  # beyond all starts
        log.close()
