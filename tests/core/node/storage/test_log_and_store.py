"""Log and store are reconciled at a start."""

from __future__ import annotations

from random import Random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.node.storage.log_and_store import open_log_and_store
from kvdb.core.raft.messages import Entry, HardState, Snapshot
from kvdb.core.raft.storage import SnapshotTemporarilyUnavailable
from kvdb.core.store.commands import Member, RegisterInstance
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.store import Store
from kvdb.core.wal.instance import PartsDiffer
from kvdb.core.wal.log import WalIdentity, WriteAheadLog
from simulation.filesystem import SimulatedFileSystem
from tests.support.entries import entry


class ReplicaTests(SynchronousTestCase):
    """A store ahead of its log, behind it, or with another history."""

    def setUp(self) -> None:
        clock = Clock()
        disk = SimulatedFileSystem(clock, Random(1))
        self.log = WriteAheadLog.open(disk, "/log", clock, segment_bytes=64 << 10)
        self.log.set_identity(WalIdentity(1, 1, 1))
        self.store = Store.open(MemoryEngines())

    def fill(self, log_terms: list[int], store_terms: list[int], commit: int) -> None:
        """Add entries from index 2 on, after a bootstrap."""
        self.store.bootstrap(1, [Member(1, "http://h:1")])
        open_log_and_store(self.log, self.store)
        entries = [Entry(term, 2 + n) for n, term in enumerate(log_terms)]
        self.log.append(entries, HardState(max(log_terms), 1, commit))
        for number, term in enumerate(store_terms):
            self.store.apply([Entry(term, 2 + number)])

    def test_a_bootstrapped_store_initializes_the_log(self) -> None:
        self.store.bootstrap(1, [Member(1, "http://h:1")])
        replica = open_log_and_store(self.log, self.store)
        self.assertEqual((replica.first_index(), replica.last_index()), (2, 1))
        self.assertEqual(replica.snapshot(), Snapshot(1, 1, self.store.conf_state))

    def test_an_empty_store_has_no_snapshot(self) -> None:
        replica = open_log_and_store(self.log, self.store)
        self.assertRaises(SnapshotTemporarilyUnavailable, replica.snapshot)

    def test_the_commit_index_covers_applied_entries(self) -> None:
        """
        Fault in etcd (#20426): after a crash the store's applied index is ahead of the
        log's commit index.
        """
        self.fill([2, 2, 2], [2, 2], commit=1)
        hard_state, _ = open_log_and_store(self.log, self.store).initial_state()
        self.assertEqual(hard_state.commit, 3)

    def test_an_interrupted_install_is_completed(self) -> None:
        """
        Fault in etcd (#11888, #13933): after a crash during the installation of a
        snapshot, log and store disagree.
        """
        self.fill([2], [2, 3, 4], commit=2)
        self.log.begin_install()
        replica = open_log_and_store(self.log, self.store)
        self.assertEqual((replica.last_index(), replica.term(4)), (4, 4))
        self.assertEqual(self.log.hard_state, HardState(4, 0, 4))

    def test_after_a_completed_install_a_short_log_is_refused(
        self,
    ) -> None:
        self.fill([2], [2, 3, 4], commit=2)
        self.log.begin_install()
        open_log_and_store(self.log, self.store)
        self.store.apply([Entry(4, 5)])
        self.assertRaises(PartsDiffer, open_log_and_store, self.log, self.store)

    def test_an_install_that_did_not_begin_is_dropped(self) -> None:
        self.fill([2], [2], commit=2)
        self.log.begin_install()
        open_log_and_store(self.log, self.store)
        self.store.apply([Entry(2, 3)])
        self.assertRaises(PartsDiffer, open_log_and_store, self.log, self.store)

    def test_a_store_ahead_of_its_log_is_refused(self) -> None:
        for terms in ([2, 3, 4], [3]):
            self.setUp()
            self.fill([2], terms, commit=2)
            error = self.assertRaises(
                PartsDiffer, open_log_and_store, self.log, self.store
            )
            self.assertIn("/log", str(error))
            self.assertIn("Mount or restore", str(error))

    def test_a_store_of_another_cluster_or_instance_is_refused(self) -> None:
        self.fill([2], [2], commit=2)
        for other in (WalIdentity(2, 1, 1), WalIdentity(0, 1, 1)):
            self.log.set_identity(other)
            self.assertRaises(PartsDiffer, open_log_and_store, self.log, self.store)
        self.store.apply([entry(3, RegisterInstance(1, 7))])
        self.log.append([entry(3, RegisterInstance(1, 7))], None)
        self.log.set_identity(WalIdentity(1, 1, 1))
        self.assertRaises(PartsDiffer, open_log_and_store, self.log, self.store)
        self.log.set_identity(WalIdentity(1, 1, 7))
        open_log_and_store(self.log, self.store)

    def test_a_diverged_log_is_reset_to_the_store(self) -> None:
        self.fill([2, 2, 2, 2, 2], [2, 3], commit=5)
        self.log.begin_install()
        replica = open_log_and_store(self.log, self.store)
        self.assertEqual((replica.last_index(), replica.term(3)), (3, 3))
        hard_state, _ = replica.initial_state()
        self.assertEqual(hard_state.commit, 3)

    def test_missing_entries_are_an_error(self) -> None:
        self.log.reset(10, 2, HardState(2, 0, 10))
        self.assertRaises(PartsDiffer, open_log_and_store, self.log, self.store)
