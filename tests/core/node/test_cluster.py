"""Complete nodes in virtual time: writes, reads, faults, membership."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any
from unittest import mock

import pytest
from attrs import evolve
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvdb.common.key_range import ALL_KEYS, with_prefix
from kvdb.core.backup.file_format import BackupReader
from kvdb.core.database import (
    MembershipRefused,
    OutcomeUnknown,
    Selection,
    TooLong,
    Unavailable,
    UnknownMember,
)
from kvdb.core.node import pump
from kvdb.core.node.members import admission, member_upkeep, membership
from kvdb.core.node.node import Node
from kvdb.core.node.pump import Pump
from kvdb.core.node.storage import applier
from kvdb.core.node.timestamps import MAX_TIME_MS
from kvdb.core.node.writes import batching, proposal, proposals
from kvdb.core.peer.handshake import Refusal, RefusalCode
from kvdb.core.raft.confchange import encode_conf_change
from kvdb.core.raft.messages import (
    ConfChangeV2,
    Entry,
    EntryType,
    Message,
    MessageType,
    Role,
    Snapshot,
)
from kvdb.core.raft.progress import ProgressState
from kvdb.core.store.codecs.command_codec import encode_command, join_commands
from kvdb.core.store.commands import (
    Command,
    Compact,
    EndLease,
    GrantLease,
    Outcome,
    OutcomeStatus,
    Put,
)
from kvdb.core.store.engine.base import Engine
from kvdb.core.store.engine.batch import WriteBatch
from kvdb.core.store.engine.memory import MemoryEngine, MemoryEngines
from kvdb.core.store.store import MAX_CHANGES_AT_ONCE, Settled, Store
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from kvdb.core.wal.filesystem import DiskFull
from kvdb.core.wal.records import MAX_ENTRY_BYTES
from tests.core.node.cluster import Cluster, url
from tests.core.node.served import run_with_reports


class WritesAndReads(SynchronousTestCase):
    """A healthy cluster, as clients see it."""

    def test_every_member_serves_writes_and_reads(self) -> None:
        cluster = Cluster(3)
        cluster.leader()
        for node in cluster.nodes():
            key = b"k%d" % node.raft.node_id
            self.assertIs(cluster.put(node, key, b"v").status, OutcomeStatus.DONE)
            for reader in cluster.nodes():
                self.assertEqual(cluster.read(reader, key), b"v")

    def test_single_member(self) -> None:
        cluster = Cluster(1)
        cluster.put(cluster.leader(), b"k", b"v")
        self.assertEqual(cluster.read(cluster.node(1), b"k"), b"v")

    def test_a_write_waits_for_a_leader(self) -> None:
        cluster = Cluster(3)
        cluster.put(cluster.node(1), b"k", b"v")

    def test_revisions_are_the_same_everywhere(self) -> None:
        cluster = Cluster(3)
        for number in range(30):
            cluster.put(
                cluster.node(1 + number % 3), b"k%d" % (number % 7), b"%d" % number
            )
        cluster.settle()
        digests = {node.store.digest() for node in cluster.nodes()}
        self.assertEqual(len(digests), 1)
        self.assertEqual(cluster.node(1).store.revision, 31)

    @pytest.mark.slow
    def test_a_write_longer_than_an_entry_is_refused(self) -> None:
        """Each part of it is allowed, and no member ends."""
        cluster = Cluster(3)
        cluster.leader()
        half = bytes(MAX_ENTRY_BYTES // 2)
        command = Transaction(success=[PutKey(b"a", half), PutKey(b"b", half)])
        for node in cluster.nodes():
            with self.assertRaisesRegex(TooLong, "takes 16777.* the limit is 16777216"):
                cluster.result(node.write(command))
        for node in cluster.nodes():
            cluster.put(node, b"k", half)
        self.assertEqual(len(cluster.nodes()), 3)

    def test_a_batch_of_writes_shares_syncs(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.run(1)
        disk = cluster.machines[leader.raft.node_id].disk
        before = disk.syncs
        writes = [leader.write(Put(b"k%d" % n, b"v")) for n in range(500)]
        for write in writes:
            cluster.result(write)
        self.assertLess(disk.syncs - before, 5)

    def test_entries_are_applied_in_slices(self) -> None:
        sizes: list[int] = []
        apply = Store.apply

        def noted(store: Store, entries: Sequence[Entry], most: int) -> list[Settled]:
            sizes.append(sum(entry.size for entry in entries))
            return apply(store, entries, most)

        self.patch(Store, "apply", noted)
        cluster = Cluster(3)
        leader = cluster.leader()
        writes = [leader.write(Put(b"k", bytes(4000))) for _ in range(500)]
        for write in writes:
            cluster.result(write)
        entry = proposal.VALUE_DISCOUNT * proposal.GATHERED_ENTRY_BYTES
        most = applier.APPLY_SLICE_BYTES + entry
        self.assertGreater(sum(sizes), 10 * most)
        self.assertLess(max(sizes), most)

    def test_many_short_commands_do_not_share_a_turn(self) -> None:
        counts: list[int] = []
        apply = Store.apply

        def noted(store: Store, entries: Sequence[Entry], most: int) -> list[Settled]:
            settled = apply(store, entries, most)
            counts.append(len(settled))
            return settled

        self.patch(Store, "apply", noted)
        cluster = Cluster(3)
        leader = cluster.leader()
        for write in [leader.write(Put(b"k%d" % n, b"")) for n in range(2000)]:
            cluster.result(write)
        self.assertGreaterEqual(sum(counts), 2000)
        self.assertLess(max(counts), applier.APPLY_SLICE_CHANGES)

    def test_only_a_store_that_lags_gets_several_slices_in_a_row(self) -> None:
        in_a_row: list[int] = []
        apply_slices, apply = applier.Applier.apply_slices, Store.apply
        is_held = False

        def counted(one: applier.Applier, can_apply: Any) -> None:
            in_a_row.append(0)
            apply_slices(one, can_apply)

        def noted(store: Store, entries: Sequence[Entry], most: int) -> list[Settled]:
            in_a_row[-1] += 1
            return apply(store, entries, most)

        cluster = Cluster(1)
        leader = cluster.leader()
        self.patch(applier.Applier, "apply_slices", counted)
        self.patch(Store, "apply", noted)
        self.patch(applier, "MAX_CATCH_UP_SLICES", 3)
        self.patch(Pump, "_can_apply", lambda _: not is_held)
        for lag in (0, 2 * applier.TOLERATED_SECONDS):
            is_held = bool(lag)
            writes = [leader.write(Put(b"k%d" % n, bytes(20_000))) for n in range(400)]
            cluster.run(lag)
            is_held = False
            for write in writes:
                cluster.result(write)
            self.assertEqual(max(in_a_row), 3 if lag else 1)

    def test_commands_with_long_values_share_entries(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.run(0.5)
        before, value = leader.store.applied_index, bytes(6000)
        commands = [Put(b"k", value), Transaction(success=[PutKey(b"k", value, 0)])] * 4
        for write in [leader.write(command) for command in commands]:
            cluster.result(write)
        self.assertEqual(leader.store.applied_index - before, 1)

    @pytest.mark.slow
    def test_deletions_of_many_keys_do_not_share_a_turn(self) -> None:
        sizes: list[int] = []
        write = WriteBatch.write

        def noted(batch: WriteBatch) -> None:
            sizes.append(len(batch.changes))
            write(batch)

        cluster = Cluster(3)
        leader = cluster.leader()
        groups = [b"/%d/" % n for n in range(9)]
        for group in groups:
            cluster.result(leader.write(GrantLease(int(group[1:2]) + 1, 600)))
            for part in range(2):
                names = [b"%s%d/%d" % (group, part, n) for n in range(500)]
                puts = [PutKey(name, b"", int(group[1:2]) + 1) for name in names]
                cluster.result(leader.write(Transaction(success=puts)))
        self.patch(WriteBatch, "write", noted)
        ends: list[Command] = [
            Transaction(success=[DeleteKeys(with_prefix(group))])
            if number % 2
            else EndLease(number + 1)
            for number, group in enumerate(groups)
        ]
        for end in [leader.write(command) for command in ends]:
            cluster.result(end)
        self.assertEqual(list(leader.store.range(ALL_KEYS, 1)), [])
        self.assertLess(max(sizes), 3 * MAX_CHANGES_AT_ONCE)

    def test_watches_are_told_before_history_is_discarded(self) -> None:
        cluster = Cluster(3)
        cluster.put(cluster.leader(), b"k", b"v")
        cluster.settle()
        listeners = [mock.Mock() for _ in cluster.nodes()]
        for node, listener in zip(cluster.nodes(), listeners, strict=True):
            node.watch(Selection(), None, listener)
        leader = cluster.leader()
        newest = leader.store.revision + 50
        writes = [leader.write(Put(b"k", b"%d" % n)) for n in range(50)]
        for write in [*writes, leader.write(Compact(newest))]:
            cluster.result(write)
        cluster.settle()
        for listener in listeners:
            listener.ended.assert_not_called()
            self.assertEqual(listener.changed.call_count, 50)

    def test_a_follower_does_not_count_forwarded_writes(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        follower = next(n for n in cluster.nodes() if n is not leader)
        for number in range(20):
            cluster.put(follower, b"k", b"%d" % number)
            self.assertEqual(len(follower.pump.batching), 0)
            self.assertLessEqual(len(leader.pump.batching), 2)

    def test_writes_are_batched_while_two_batches_are_in_flight(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.run(1)
        cluster.isolate(leader.raft.node_id)
        log = leader.raft.core.log
        last = log.last_index()

        def grown_after(value: bytes, seconds: float) -> int:
            leader.write(Put(b"k", value)).addErrback(lambda _: None)
            cluster.run(seconds)
            return log.last_index() - last

        brief, long = batching.GATHER_SECONDS / 4, batching.GATHER_SECONDS
        self.assertEqual(grown_after(b"1", brief), 1)
        self.assertEqual(grown_after(b"2", brief), 2)
        self.assertEqual(grown_after(b"3", brief), 2)
        self.assertEqual(grown_after(b"4", brief), 2)
        cluster.run(long)
        self.assertEqual(log.last_index() - last, 3, "those two, in one entry")
        self.assertEqual(grown_after(b"5", brief), 4)
        self.assertEqual(grown_after(b"6", brief), 4)
        self.assertEqual(grown_after(bytes(batching.GATHER_BYTES), brief), 6)


def note(_: Outcome, acknowledged: dict[bytes, int], key: bytes, round_: int) -> None:
    """Record an acknowledged write."""
    acknowledged[key] = round_


class Forwarding(SynchronousTestCase):
    """Writes that a follower forwards to its leader, within a window of bytes."""

    def setUp(self) -> None:
        self.patch(proposals, "MAX_PASSED_BYTES", 4 << 10)

    def follower(self, cluster: Cluster) -> Node:
        """A follower of a settled cluster."""
        leader = cluster.leader()
        cluster.settle()
        cluster.run(0.5)
        return next(n for n in cluster.nodes() if n is not leader)

    def many(self, node: Node, count: int = 50) -> list[Deferred[Outcome]]:
        """Submit many writes of 1 KiB at the same time."""
        return [node.write(Put(b"k%d" % n, bytes(1 << 10))) for n in range(count)]

    def test_the_window_bounds_forwarded_writes(
        self,
    ) -> None:
        cluster = Cluster(3)
        node = self.follower(cluster)
        leader = cluster.leader()
        seen: list[int] = []
        receive = leader.messages_received

        def look(sender: int, messages: Sequence[Message]) -> None:
            if any(m.type is MessageType.PROP for m in messages):
                seen.append(node.pump.proposals.passed_bytes)
                self.assertLessEqual(leader.pump.forwarded.size_bytes, 5 << 10)
            receive(sender, messages)

        self.patch(Node, "messages_received", receive_of(leader, look))
        for write in self.many(node):
            cluster.result(write)
        self.assertGreater(len(seen), 10)
        self.assertLessEqual(max(seen), 4 << 10)
        self.assertEqual(node.pump.proposals.passed_bytes, 0)

    def test_writes_that_were_not_sent_have_a_known_outcome(self) -> None:
        cluster = Cluster(3)
        node = self.follower(cluster)
        asked: list[Message] = []

        def full(message: Message) -> bool:
            asked.append(message)
            return False

        send_now = node.network.send_now
        node.network.send_now = full  # type: ignore[method-assign]
        writes = self.many(node)
        cluster.run(1.0)
        later = node.write(Put(b"later", b"v"))
        cluster.run(node.settings.request_timeout - 0.5)
        self.assertTrue(asked)
        for write in writes:
            self.failureResultOf(write, Unavailable)
        self.assertNoResult(later)
        node.network.send_now = send_now  # type: ignore[method-assign]
        node.has_room(cluster.leader().raft.node_id)
        cluster.result(later, 0.05)
        for written in range(50):
            self.assertIsNone(node.store.get(b"k%d" % written))

    def test_queued_writes_are_sent_when_the_connection_has_room(self) -> None:
        cluster = Cluster(3)
        node = self.follower(cluster)
        send_now = node.network.send_now
        node.network.send_now = lambda message: False  # type: ignore[method-assign]
        write = node.write(Put(b"k", b"v"))
        cluster.clock.advance(0)
        node.network.send_now = send_now  # type: ignore[method-assign]
        node.has_room(cluster.leader().raft.node_id)
        cluster.clock.advance(0)
        self.assertGreater(node.pump.proposals.passed_bytes, 0)
        cluster.result(write)

    def test_a_lost_connection_does_not_block_later_writes(self) -> None:
        cluster = Cluster(3)
        node = self.follower(cluster)
        leader = cluster.leader().raft.node_id
        way = (node.raft.node_id, leader)
        writes = self.many(node)
        cluster.clock.advance(0)
        cluster.cut.add(way)
        cluster.run(0.01)
        cluster.cut.clear()
        cluster.run(1.0)
        for write in writes:
            self.assertNoResult(write)
        node.connected(leader)
        window = (4 << 10) // (1 << 10) - 1  # the overhead of entries counts as well
        for write in writes[window:]:
            cluster.result(write, 1.0)
        cluster.run(node.settings.request_timeout)
        for write in writes[:window]:
            self.failureResultOf(write, OutcomeUnknown)

    def test_queued_writes_go_to_the_next_leader_once(self) -> None:
        for seed in range(5):
            with self.subTest(seed=seed):
                cluster = Cluster(3, seed)
                node = self.follower(cluster)
                old = cluster.leader().raft.node_id
                writes = self.many(node)
                cluster.run(0.002 * seed)
                cluster.machines[old].crash()
                for write in writes:
                    self.assertIs(cluster.result(write).status, OutcomeStatus.DONE)
                cluster.machines[old].start()
                cluster.settle()
                for number in range(50):
                    record = cluster.leader().store.get(b"k%d" % number)
                    self.assertEqual(record and record.version, 1)


def receive_of(
    one: Node, receive: Callable[[int, Sequence[Message]], None]
) -> Callable[[Node, int, Sequence[Message]], None]:
    """Redirect the messages of `one` to `receive`; deliver the others."""
    before = Node.messages_received

    def received(node: Node, sender: int, messages: Sequence[Message]) -> None:
        if node is one:
            receive(sender, messages)
        else:
            before(node, sender, messages)

    return received


class Faults(SynchronousTestCase):
    """Acknowledged writes survive every fault."""

    def test_a_restarted_follower_catches_up(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        follower = next(n for n in cluster.nodes() if n is not leader).raft.node_id
        cluster.machines[follower].stop()
        cluster.put(leader, b"k", b"new")
        cluster.machines[follower].start()
        cluster.settle()
        self.assertEqual(cluster.read(cluster.node(follower), b"k"), b"new")

    def test_a_leader_that_stops_is_replaced(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.put(leader, b"k", b"1")
        cluster.machines[leader.raft.node_id].crash()
        cluster.put(cluster.leader(), b"k", b"2")
        self.assertEqual(cluster.read(cluster.leader(), b"k"), b"2")

    @pytest.mark.slow
    def test_acknowledged_writes_survive_a_power_loss_of_all(self) -> None:
        for seed in range(15):
            with self.subTest(seed=seed):
                cluster = Cluster(3, seed, snapshot_count=20, catch_up_entries=5)
                acknowledged: dict[bytes, int] = {}
                for round_ in range(4):
                    leader = cluster.leader()
                    for number in range(25):
                        key = b"k%d" % number
                        write = leader.write(Put(key, b"%d" % round_))
                        write.addCallback(note, acknowledged, key, round_)
                        write.addErrback(
                            lambda failure: failure.trap(OutcomeUnknown, Unavailable)
                        )
                        if number % 5 == 0:
                            cluster.run(cluster.random.random() * 0.01)
                    for machine in cluster.machines.values():
                        machine.crash()
                    for machine in cluster.machines.values():
                        machine.start()
                    leader = cluster.leader()
                    for key, least in acknowledged.items():
                        value = cluster.read(leader, key)
                        self.assertGreaterEqual(int(value or b"-1"), least)
                        self.assertLessEqual(int(value or b"-1"), round_)
                self.assertGreater(len(acknowledged), 10)
                cluster.settle()
                digests = {n.store.digest() for n in cluster.nodes()}
                self.assertEqual(len(digests), 1)

    @pytest.mark.slow
    def test_writes_of_a_killed_leader_are_applied_once(self) -> None:
        """
        When the leader fails, the next leader applies each write that was in flight
        exactly once.  A write in flight ends with an unknown outcome only if no new
        leader is elected in time.
        """
        for seed in range(10):
            with self.subTest(seed=seed):
                cluster = Cluster(3, seed)
                old = cluster.leader()
                cluster.run(0.5)
                others = [n for n in cluster.nodes() if n is not old]
                writes = []
                for number in range(60):
                    node = others[number % 2]
                    writes.append(node.write(Put(b"k%d" % number, b"v")))
                    if number == 30:
                        cluster.machines[old.raft.node_id].crash()
                    if number % 3 == 0:
                        cluster.run(0.001)
                for write in writes:
                    cluster.result(write)
                cluster.machines[old.raft.node_id].start()
                cluster.settle()
                for number in range(60):
                    record = cluster.leader().store.get(b"k%d" % number)
                    self.assertEqual(record and record.version, 1)
                self.assertEqual(cluster.leader().store.revision, 61)

    def test_term_and_vote_survive_a_restart(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.settle()
        cluster.run(0.5)
        one, other = (n.raft.node_id for n in cluster.nodes() if n is not leader)
        machine = cluster.machines[one]
        log = cluster.node(one).log
        before = log.hard_state
        self.assertGreater(before.term, 1)
        machine.stop()
        cluster.machines[other].stop()
        # The leader and the term are the same, and the entries are not committed: only
        # entries are to be written.
        cluster.cut.add((one, leader.raft.node_id))
        write = leader.write(Put(b"k", b"v"))
        last = leader.raft.core.log.last_index
        cluster.run(0.01)
        machine.start()
        log = cluster.node(one).log
        cluster.cut.clear()
        cluster.until(lambda: log.last_index() == last())
        after = log.hard_state
        self.assertEqual((after.term, after.vote), (before.term, before.vote))
        cluster.result(write)

    def test_a_single_member_reads_only_after_its_first_commit(
        self,
    ) -> None:
        # Found by simulation, seed 1202: the commit index is written only occasionally,
        # so the one on disk may be lower than that of a served read.
        cluster = Cluster(1)
        cluster.put(cluster.leader(), b"k", b"v")
        machine = cluster.machines[1]
        machine.crash()
        machine.disk.sync_delay = 0.5
        node = machine.start()
        self.assertEqual(cluster.read(node, b"k"), b"v")

    def test_proposals_are_valid_for_one_term(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.settle()
        core = leader.raft.core
        other = leader.raft.node_id % 3 + 1
        data = join_commands([encode_command(1, 1, 0, Put(b"k", b"v"))])
        for term, taken in ((core.term - 1, False), (core.term, True)):
            sent = Message(
                MessageType.PROP,
                leader.raft.node_id,
                other,
                term=term,
                entries=[Entry(0, 0, data=data)],
            )
            leader.messages_received(other, [sent])
            cluster.run(0.5)
            self.assertEqual(cluster.read(leader, b"k"), b"v" if taken else None)

    def test_writes_contained_in_a_snapshot_are_not_proposed_again(self) -> None:
        cluster = Cluster(
            3, snapshot_count=10, catch_up_entries=0, request_timeout=20.0
        )
        leader = cluster.leader()
        cluster.settle()
        one = next(n for n in cluster.nodes() if n is not leader)
        name = one.raft.node_id
        cluster.cut.update((other, name) for other in cluster.machines)
        write = one.write(Put(b"once", b"1"))
        outcomes: list[object] = []
        write.addBoth(outcomes.append)
        cluster.run(0.2)
        self.assertEqual(cluster.read(leader, b"once"), b"1")
        for number in range(60):
            cluster.put(leader, b"k", b"%d" % number)
        cluster.run(1.0)
        self.assertGreater(leader.log.first_index(), 40)
        cluster.cut.clear()
        cluster.until(lambda: cluster.snapshots > 0)
        cluster.result(leader.transfer_leadership(None))
        cluster.put(cluster.leader(), b"k", b"of a later term")
        cluster.settle()
        cluster.until(lambda: bool(outcomes), 60.0)
        cluster.settle()
        for node in cluster.nodes():
            record = node.store.get(b"once")
            self.assertEqual(record and record.version, 1)

    def test_without_a_quorum_writes_and_reads_fail(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.isolate(leader.raft.node_id)
        with self.assertRaises(OutcomeUnknown):
            cluster.put(leader, b"k", b"v")
        with self.assertRaises(Unavailable):
            cluster.read(leader, b"k")

    def test_a_partitioned_leader_serves_no_stale_reads(self) -> None:
        cluster = Cluster(3)
        old = cluster.leader()
        cluster.put(old, b"k", b"1")
        cluster.isolate(old.raft.node_id)
        cluster.run(0.05)
        read = old.read_barrier()
        cluster.until(
            lambda: any(n.raft.leading for n in cluster.nodes() if n is not old)
        )
        new = next(n for n in cluster.nodes() if n is not old and n.raft.leading)
        cluster.put(new, b"k", b"2")
        self.assertNoResult(read)
        cluster.cut.clear()
        cluster.result(read)
        record = old.store.get(b"k")
        self.assertEqual(record and record.value, b"2")

    def test_the_log_is_compacted_only_after_a_flush(self) -> None:
        cluster = Cluster(1, snapshot_count=10, catch_up_entries=0)
        machine = cluster.machines[1]
        machine.engines.current.flush_polls = 2  # and so two ticks to flush
        node = cluster.leader()
        first, number = node.log.first_index(), 0
        while node.log.first_index() == first:
            number += 1
            cluster.put(node, b"k", b"%8192d" % number)  # eight of them fill a segment
        self.assertGreater(number, 30, "it flushed while it was written to")
        machine.crash()
        node = machine.start()
        cluster.leader()
        self.assertEqual(cluster.read(node, b"k"), b"%8192d" % number)

    def test_writes_do_not_depend_on_the_wall_clock(self) -> None:
        cluster = Cluster(3)
        node = cluster.leader()
        for number, (seconds, expected) in enumerate(
            [
                (-2e9, 0),
                (-0.0001, 0),
                (1.5, 1500),
                (3e11, MAX_TIME_MS),
                (math.inf, MAX_TIME_MS),
                (math.nan, 0),
            ]
        ):
            clock = partial(float, seconds)
            node.clocks._own = clock
            cluster.put(node, b"k", b"%d" % number)
            cluster.result(node.add_member(10 + number, f"http://h:{10 + number}"))
            [(_, [event])] = node.store.events(node.store.revision - 1)
            self.assertEqual(event.time_ms, expected)
            backup = node.open_backup()
            reader = BackupReader()
            list(reader.feed(next(backup.pieces)))
            backup.close()
            assert reader.header is not None
            self.assertEqual(reader.header.time_ms, expected)
        cluster.settle()
        self.assertEqual(cluster.read(node, b"k"), b"5")

    def test_the_tail_of_the_log_is_bounded_in_bytes(self) -> None:
        cluster = Cluster(1, snapshot_bytes=200 << 10, catch_up_bytes=100 << 10)
        node = cluster.leader()
        longest = 0
        for number in range(150):
            cluster.put(node, b"k", b"%8192d" % number)
            cluster.run(0.2)  # two ticks
            longest = max(longest, node.log.size_bytes)
        self.assertGreater(node.log.first_index(), 50)
        # Compacted entries are kept to the end of their segment, which has 64 KiB.
        self.assertLess(longest, (200 + 100 + 2 * 64) << 10)
        self.assertGreater(node.log.size_bytes, 100 << 10)

    def test_a_slow_snapshot_suffices_under_load(self) -> None:
        cluster = Cluster(1, snapshot_bytes=100 << 10, catch_up_bytes=100 << 10)
        leader = cluster.leader()
        for number in range(100):
            cluster.put(leader, b"%d" % number, b"%16384d" % number)
        cluster.snapshot_seconds = 1.0
        cluster.add(2).start()
        cluster.result(leader.add_member(2, url(2)))
        for _ in range(50):
            cluster.put(leader, b"k", b"%16384d" % 0)
            cluster.run(0.04)
        self.assertEqual(cluster.snapshots, 1)
        self.assertFalse(leader.store.members[2].learner)
        # Once it is received, or if it lacks more than the store has, the log is
        # compacted.
        for _ in range(20):
            cluster.put(leader, b"k", b"%16384d" % 0)
            cluster.run(0.2)
        self.assertLess(leader.log.size_bytes, (200 + 100 + 2 * 64) << 10)

    def test_the_log_kept_for_a_slow_member_is_bounded(self) -> None:
        cluster = Cluster(1, snapshot_bytes=100 << 10, catch_up_bytes=100 << 10)
        leader = cluster.leader()
        cluster.put(leader, b"k", b"v")
        cluster.run(0.2)
        cluster.snapshot_seconds = 100.0
        cluster.add(2).start()
        cluster.result(leader.add_member(2, url(2)))
        for _ in range(100):
            cluster.result(leader.write(Compact(leader.store.revision)))
            cluster.put(leader, b"k", b"%16384d" % 0)
            cluster.run(0.2)
        self.assertLess(leader.store.size_bytes, 100 << 10)
        self.assertLess(leader.log.size_bytes, (200 + 100 + 2 * 64) << 10)

    def test_history_is_bounded_in_bytes(self) -> None:
        cluster = Cluster(3, history_bytes=4 << 20)
        node = cluster.leader()
        for number in range(12):
            cluster.put(node, b"k", b"%1048576d" % number)
            cluster.run(0.5)
        cluster.settle()
        for one in cluster.nodes():
            store = one.store
            self.assertTrue(3 << 20 < store.history_bytes() <= 5 << 20)
            self.assertEqual(store.revision, 13)
            self.assertTrue(7 <= store.compacted_revision <= 10)
            kept = len(list(store.engine.scan(b"v", b"w")))
            # What the changes after the compacted revision have replaced.
            self.assertEqual(kept, 13 - store.compacted_revision)

    def test_history_can_be_kept_until_a_client_discards_it(self) -> None:
        cluster = Cluster(1, history_revisions=0, history_bytes=1 << 20)
        node = cluster.leader()
        store = node.store
        for number in range(5):
            cluster.put(node, b"k", b"%1048576d" % number)
            cluster.run(0.5)
        self.assertGreater(store.history_bytes(), 2 << 20)
        self.assertEqual([r for r, _ in store.events(0)], [2, 3, 4, 5, 6])
        cluster.result(node.write(Compact(5)))
        cluster.run(0.5)
        self.assertEqual([r for r, _ in store.events(4)], [5, 6])
        self.assertEqual(store.compacted_revision, 5)

    def test_history_that_is_compacted_only_on_request(self) -> None:
        cluster = Cluster(3, history_revisions=0, history_bytes=1)
        leader = cluster.leader()
        for number in range(20):
            cluster.put(leader, b"k", b"%d" % number)
        cluster.run(1)
        store = leader.store
        self.assertLess(store.compacted_revision, 2)
        cluster.result(leader.write(Compact(10)))
        cluster.run(1)
        self.assertEqual(store.compacted_revision, 10)

    def test_a_follower_far_behind_gets_a_snapshot_under_load(self) -> None:
        cluster = Cluster(3, snapshot_count=50, catch_up_entries=10)
        leader = cluster.leader()
        behind = next(n for n in cluster.nodes() if n is not leader).raft.node_id
        cluster.machines[behind].stop()
        for number in range(300):
            cluster.put(leader, b"k%d" % (number % 40), b"%d" % number)
        self.assertGreater(leader.log.first_index(), 100)
        cluster.machines[behind].start()
        for number in range(50):
            cluster.put(leader, b"more%d" % number, b"x")
        cluster.settle()
        self.assertEqual(cluster.snapshots, 1)
        counts = [
            (
                n.snapshots.count_sent,
                n.snapshots.count_failed,
                n.snapshots.count_installed,
            )
            for n in cluster.nodes()
        ]
        self.assertEqual(sorted(counts), [(0, 0, 0), (0, 0, 1), (1, 0, 0)])
        self.assertEqual(cluster.node(behind).store.digest(), leader.store.digest())

    @pytest.mark.slow
    def test_the_log_waits_for_a_snapshot_of_a_small_store(self) -> None:
        # While it is sent, more is written than the store holds.
        cluster = Cluster(3, snapshot_count=10, history_revisions=10)
        cluster.snapshot_seconds = 2.0
        leader = cluster.leader()
        behind = next(n for n in cluster.nodes() if n is not leader).raft.node_id
        cluster.machines[behind].stop()
        for _ in range(100):
            cluster.put(leader, b"k", bytes(1000))
        cluster.machines[behind].start()
        for _ in range(300):
            cluster.put(leader, b"k", bytes(1000))
            cluster.run(0.02)
        cluster.settle()
        self.assertEqual(cluster.snapshots, 1)
        self.assertEqual(cluster.read(cluster.node(behind), b"k"), bytes(1000))

    def test_a_snapshots_membership_is_not_replaced_by_an_older_one(self) -> None:
        # A full disk prevents the installation of the snapshot, and an earlier
        # committed entry, the addition of a learner, is still to be applied.
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.settle()
        behind = next(n for n in cluster.nodes() if n is not leader)
        own = behind.raft.node_id
        cluster.isolate(own)
        first = behind.raft.core.log.last_index() + 1
        for _ in range(4):
            cluster.put(leader, b"k", b"v" * 10_000)
        cluster.add(4)
        cluster.result(leader.add_member(4, url(4)))
        learner_at = leader.store.applied_index
        cluster.machines[4].start()
        cluster.until(lambda: 4 in leader.store.conf_state.voters)
        for _ in range(20):
            cluster.put(leader, b"k", b"v" * 10_000)
        snapshot = leader.data.snapshot()

        log = leader.log

        def message(kind: MessageType, **fields: Any) -> Message:
            term = leader.raft.core.term
            plain = Message(kind, to=own, from_=leader.raft.node_id, term=term)
            return evolve(plain, commit=learner_at, **fields)

        def append(low: int, high: int) -> None:
            appended = message(
                MessageType.APP,
                index=low - 1,
                log_term=log.term(low - 1),
                entries=log.entries(low, high + 1, 1 << 30),
            )
            behind.messages_received(leader.raft.node_id, [appended])

        disk = cluster.machines[own].disk
        applied: list[int] = []

        def apply(store: Store, entries: Sequence[Entry], most: int) -> list[Settled]:
            if store is behind.store:
                if not applied:
                    cluster.clock.callLater(0, fill_the_disk)
                applied.append(entries[-1].index)
            return original(store, entries, most)

        def fill_the_disk() -> None:
            disk.tells_space = False  # or the snapshot would be refused
            disk.space = 0
            append(learner_at + 1, snapshot.index - 1)
            disk.space = 0  # the reserve is lost as well
            sink = behind.begin_snapshot(message(MessageType.SNAP, snapshot=snapshot))
            for chunk in leader.store.open_snapshot().chunks():
                sink.chunk(chunk)
            sink.finish()

        original = Store.apply
        self.patch(Store, "apply", apply)
        append(first, learner_at)
        cluster.run(0.2)
        self.assertIsNotNone(behind.pump.writer.full)
        self.assertLess(applied[0], learner_at)
        disk.space = 1 << 30
        cluster.run(0.2)
        self.assertEqual(behind.store.applied_index, snapshot.index)
        configuration = behind.raft.core.tracker.configuration
        self.assertEqual(configuration.conf_state(), snapshot.conf_state)

    def test_a_snapshot_on_a_full_disk_does_not_truncate_the_log(self) -> None:
        # The state is installed, and the log still ends far before it, when a flush of
        # the previous state appears to end.
        cluster = Cluster(3, snapshot_count=20, catch_up_entries=2)
        leader = cluster.leader()
        cluster.settle()
        behind = next(n for n in cluster.nodes() if n is not leader)
        machine = cluster.machines[behind.raft.node_id]
        machine.engines.current.flush_polls = 1000
        for number in range(30):
            cluster.put(leader, b"k%d" % number, b"v")
        cluster.settle()
        self.assertTrue(behind.store.flushing)
        cluster.isolate(behind.raft.node_id)
        for number in range(60):
            cluster.put(leader, b"k%d" % number, b"v")
        machine.disk.space, machine.disk.tells_space = 0, False  # as with a quota
        cluster.cut.clear()
        cluster.until(lambda: cluster.snapshots > 0)
        for _ in range(5):
            machine.disk.space = 0  # the reserve is lost as well
            cluster.run(0.1)
        self.assertIsNotNone(behind.pump.writer.full)
        self.assertFalse(behind.store.flushing)
        self.assertEqual(machine.stopped, [])
        machine.disk.space = 1 << 30
        cluster.settle()

    def test_a_snapshot_is_installed_once_there_is_space(self) -> None:
        cluster = Cluster(3, snapshot_count=20, catch_up_entries=2)
        leader = cluster.leader()
        cluster.settle()
        behind = next(n for n in cluster.nodes() if n is not leader)
        machine = cluster.machines[behind.raft.node_id]
        cluster.isolate(behind.raft.node_id)
        for number in range(60):
            cluster.put(leader, b"k%d" % number, b"v")
        switch = MemoryEngines.switch
        is_full = True

        def switch_if_it_fits(engines: MemoryEngines, staged: Engine) -> None:
            if is_full:
                raise DiskFull("no space on the disk for the engine's name")
            switch(engines, staged)

        self.patch(MemoryEngines, "switch", switch_if_it_fits)
        cluster.cut.clear()
        cluster.until(lambda: behind.pump.writer.full is not None)
        cluster.run(0.5)
        self.assertEqual(machine.stopped, [])
        self.assertEqual(behind.store.get(b"k1"), None)
        is_full = False
        cluster.settle()
        self.assertEqual(cluster.read(behind, b"k1"), b"v")

    def test_a_snapshot_that_is_not_durable_is_discarded(self) -> None:
        cluster = Cluster(1)
        node = cluster.leader()
        discarded: list[Engine] = []

        def full(engine: MemoryEngine) -> None:
            raise DiskFull("no space for the engine")

        self.patch(MemoryEngine, "flush", full)
        self.patch(MemoryEngines, "discard", lambda _, staged: discarded.append(staged))
        message = Message(MessageType.SNAP, snapshot=node.data.snapshot())
        for _ in range(2):
            sink = node.begin_snapshot(message)
            for chunk in node.store.open_snapshot().chunks():
                sink.chunk(chunk)
            self.failureResultOf(sink.finish(), DiskFull)
        self.assertEqual(len(discarded), 2)

    def test_a_repeated_snapshot_does_not_block_the_next(self) -> None:
        # The connection broke before the sender knew that the first snapshot had
        # arrived, and the receiver has yet to sync the result.
        cluster = Cluster(3, snapshot_count=20, catch_up_entries=2)
        leader = cluster.leader()
        behind = next(n for n in cluster.nodes() if n is not leader)
        cluster.isolate(behind.raft.node_id)
        disk = cluster.machines[behind.raft.node_id].disk

        def fall_behind() -> Snapshot:
            for number in range(60):
                cluster.put(leader, b"k%d" % number, b"v")
            return leader.data.snapshot()

        def receive(snapshot: Snapshot) -> None:
            message = Message(
                MessageType.SNAP,
                to=behind.raft.node_id,
                from_=leader.raft.node_id,
                term=leader.raft.core.term,
                snapshot=evolve(snapshot),
            )
            sink = behind.begin_snapshot(message)
            for chunk in leader.store.open_snapshot().chunks():
                sink.chunk(chunk)
            sink.finish()

        first = fall_behind()
        disk.hung = True
        receive(first)
        receive(first)
        disk.hung = False
        cluster.run(0.1)
        second = fall_behind()
        receive(second)
        cluster.run(0.1)
        self.assertEqual(behind.store.applied_index, second.index)
        self.assertEqual(behind.snapshots.count_installed, 2)

    def test_restart_after_compaction(self) -> None:
        cluster = Cluster(3, snapshot_count=20, catch_up_entries=2)
        for number in range(200):
            cluster.put(cluster.leader(), b"k%d" % (number % 9), b"%d" % number)
        cluster.settle()
        before = cluster.node(1).store.digest()
        for machine in cluster.machines.values():
            machine.stop()
        for machine in cluster.machines.values():
            machine.start()
        cluster.settle()
        self.assertEqual(cluster.node(1).store.digest(), before)
        self.assertEqual(cluster.read(cluster.leader(), b"k1"), b"199")


class Disks(SynchronousTestCase):
    """Hung, full and failing disks."""

    def test_a_leader_with_a_hung_disk_hands_over(self) -> None:
        cluster = Cluster(3)
        old = cluster.leader()
        disk = cluster.machines[old.raft.node_id].disk
        disk.hung = True
        write = old.write(Put(b"k", b"v"))
        run_with_reports(cluster, 2.5)
        self.assertFalse(old.raft.leading)
        run_with_reports(cluster, 3)
        [alarm] = old.status().alarms
        self.assertIn("/data", alarm)
        new = cluster.leader()
        self.assertIsNot(new, old)
        cluster.put(new, b"l", b"w")
        cluster.machines[new.raft.node_id].stop()
        cluster.run(10)
        self.assertFalse(old.raft.leading)
        disk.hung = False
        cluster.put(cluster.leader(), b"m", b"x")
        self.assertEqual(old.status().alarms, [])
        write.addErrback(lambda failure: failure.trap(OutcomeUnknown))

    def test_a_full_disk_refuses_writes_serves_reads_and_recovers(self) -> None:
        cluster = Cluster(1, low_space_bytes=0)
        node = cluster.leader()
        cluster.put(node, b"k", b"v")
        disk = cluster.machines[1].disk
        disk.space = 0
        acknowledged = []
        for number in range(2_000):
            write = node.write(Put(b"k%d" % number, b"x" * 100))
            write.addCallbacks(
                lambda _, n=number: acknowledged.append(n), lambda _: None
            )
            cluster.run(0.001)
            if node.status().alarms:
                break
        self.assertIn("no space", node.status().alarms[0])
        self.failureResultOf(node.write(Put(b"z", b"z")))
        self.assertEqual(cluster.read(node, b"k"), b"v")
        disk.space = 1 << 30
        cluster.run(1)
        self.assertEqual(node.status().alarms, [])
        cluster.put(node, b"after", b"v")
        for number in acknowledged:
            self.assertEqual(cluster.read(node, b"k%d" % number), b"x" * 100)

    @pytest.mark.slow
    def test_a_follower_whose_disk_is_stuck_gathers_nothing(self) -> None:
        """Whatever is read from the cluster, and from this member."""
        for is_hung in (True, False):
            cluster = Cluster(3)
            leader = cluster.leader()
            cluster.run(1.0)  # a new cluster's members propose entries of their own
            stuck = next(n for n in cluster.nodes() if n is not leader)
            disk = cluster.machines[stuck.raft.node_id].disk
            disk.hung, disk.space = is_hung, None if is_hung else 0
            cluster.put(leader, b"k", bytes(100_000))
            waiting = []
            for _ in range(3):
                for _ in range(100):
                    leader.read_barrier().addErrback(lambda _: None)
                    stuck.read_barrier().addErrback(lambda _: None)
                    cluster.run(0.1)
                writer, reads = stuck.pump.writer, stuck.pump.reads
                waiting.append((writer.responses, reads.rounds))
            self.assertLess(waiting[0][0], 10)
            self.assertLessEqual(max(waiting), (waiting[0][0] + 2, 60))

    def test_restart_with_a_full_disk(self) -> None:
        cluster = Cluster(1)
        cluster.put(cluster.leader(), b"k", b"v")
        disk = cluster.machines[1].disk
        disk.space = 0
        cluster.machines[1].stop()
        cluster.machines[1].start()
        self.assertEqual(cluster.read(cluster.leader(), b"k"), b"v")

    def test_a_failed_sync_stops_the_node(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        machine = cluster.machines[leader.raft.node_id]
        machine.disk.sync_fails = True
        write = leader.write(Put(b"k", b"v"))
        cluster.until(lambda: machine.node is None, 5)
        [(why, status)] = machine.stopped
        self.assertEqual(status, 1)
        self.assertIn("sync", why)
        self.failureResultOf(write)
        self.flushLoggedErrors()


class Membership(SynchronousTestCase):
    """Adding and removing members."""

    def test_a_new_member_is_promoted_and_serves(self) -> None:
        cluster = Cluster(3)
        cluster.put(cluster.leader(), b"k", b"v")
        cluster.add(4)
        cluster.result(cluster.node(1).add_member(4, url(4)))
        self.assertEqual(cluster.leader().store.conf_state.learners, (4,))
        cluster.machines[4].start()
        cluster.until(lambda: 4 in cluster.leader().store.conf_state.voters)
        cluster.settle()
        self.assertEqual(cluster.read(cluster.node(4), b"k"), b"v")
        cluster.put(cluster.node(4), b"l", b"w")

    def test_a_learner_is_promoted_only_after_its_instance_is_recorded(self) -> None:
        cluster = Cluster(3)
        store = cluster.leader().store
        cluster.result(cluster.leader().add_member(4, url(4)))
        cluster.add(4).start()
        cluster.until(lambda: bool(store.members[4].instance_id))
        self.assertEqual(store.conf_state.learners, (4,))
        cluster.until(lambda: 4 in store.conf_state.voters)

    def test_adding_a_second_member_does_not_interrupt_the_first(self) -> None:
        cluster = Cluster(1)
        cluster.add(2)
        cluster.result(cluster.leader().add_member(2, url(2)))
        cluster.put(cluster.node(1), b"k", b"v")
        cluster.machines[2].start()
        cluster.settle()
        cluster.until(lambda: cluster.node(1).store.conf_state.voters == (1, 2))
        self.assertEqual(cluster.read(cluster.node(2), b"k"), b"v")

    def test_a_removed_member_stops_with_status_0(self) -> None:
        for removed in ("leader", "follower"):
            with self.subTest(removed):
                cluster = Cluster(3)
                leader = cluster.leader()
                other = next(n for n in cluster.nodes() if n is not leader)
                gone = leader if removed == "leader" else other
                via = other if removed == "leader" else leader
                node_id = gone.raft.node_id
                cluster.result(via.remove_member(node_id))
                machine = cluster.machines[node_id]
                cluster.until(machine.is_down)
                self.assertEqual(machine.stopped[0][1], 0)
                cluster.put(cluster.leader(), b"k", b"v")
                self.assertNotIn(node_id, cluster.leader().store.members)

    def test_a_removal_survives_a_power_loss(self) -> None:
        # Found by simulation: the remaining members used the previous membership, and
        # waited for the votes of removed members.
        for size in (2, 4):
            cluster = Cluster(size)
            leader = cluster.leader()
            cluster.settle()
            gone = next(n.raft.node_id for n in cluster.nodes() if n is not leader)
            cluster.run(1.0)  # until nothing else is written
            cluster.result(leader.remove_member(gone))
            index = leader.store.applied_index
            cluster.until(cluster.machines[gone].is_down)
            cluster.settle()
            cluster.run(0.5)
            stay = [m for m in cluster.machines.values() if m.node_id != gone]
            for machine in stay:
                machine.crash()
            # One of three does not return.
            for machine in stay[: size // 2]:
                node = machine.start()
                self.assertGreaterEqual(node.log.hard_state.commit, index)
            cluster.put(cluster.leader(), b"k", b"v")

    def test_a_leader_can_remove_itself(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.result(leader.remove_member(leader.raft.node_id))
        machine = cluster.machines[leader.raft.node_id]
        cluster.until(lambda: machine.node is None)
        self.assertEqual([status for _, status in machine.stopped], [0])

    def test_a_member_responds_to_its_own_removal(self) -> None:
        # The others refuse it before it knows that its removal is committed, and a stop
        # gives pending calls only two seconds.
        cluster = Cluster(3)
        leader = cluster.leader()
        gone = next(n for n in cluster.nodes() if n is not leader)
        stopped: list[int] = []
        gone.stops.stop = lambda _, status: stopped.append(status)
        number = gone.raft.node_id
        removal = gone.remove_member(number)
        cluster.until(lambda: number in leader.store.removed)
        cluster.isolate(number)
        self.assertNoResult(removal)
        write = gone.write(Put(b"k", b"v"))
        cluster.run(0.05)
        refusal = Refusal(RefusalCode.REMOVED_MEMBER, "it was removed")
        gone.refused(leader.raft.node_id, refusal)
        self.successResultOf(removal)
        self.failureResultOf(write, Unavailable, OutcomeUnknown)
        self.assertEqual(stopped, [])  # the other may not know yet, and need its vote
        third = next(n for n in cluster.nodes() if n not in (leader, gone))
        gone.refused(third.raft.node_id, refusal)
        self.assertEqual(stopped, [0])

    def test_a_removed_member_votes_until_the_removal_is_known(self) -> None:
        # Found by simulation: only the leader knew that the removal was committed, and
        # lost its disk; two of the three remaining members could not continue.
        cluster = Cluster(4)
        leader = cluster.leader()
        cluster.settle()
        others = [n for n in cluster.nodes() if n is not leader]
        gone = others[0].raft.node_id
        leader.remove_member(gone).addBoth(lambda _: None)
        cluster.until(lambda: gone in leader.store.removed)
        cluster.machines[leader.raft.node_id].crash()
        for node in others:
            self.assertNotIn(gone, node.store.removed)
        others[0].refused(
            leader.raft.node_id, Refusal(RefusalCode.REMOVED_MEMBER, "it was removed")
        )
        cluster.until(cluster.machines[gone].is_down)
        cluster.put(cluster.leader(), b"k", b"v")
        self.assertEqual(cluster.machines[gone].stopped[0][1], 0)

    def test_a_removed_member_stops_without_its_peers(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        gone = next(n for n in cluster.nodes() if n is not leader)
        stopped: list[int] = []
        gone.stops.stop = lambda _, status: stopped.append(status)
        cluster.isolate(gone.raft.node_id)
        gone.refused(
            leader.raft.node_id, Refusal(RefusalCode.REMOVED_MEMBER, "it was removed")
        )
        cluster.run(membership.REMOVED_SECONDS - 1)
        self.assertEqual(stopped, [])
        cluster.run(2)
        self.assertEqual(stopped, [0])

    def test_a_learner_requests_a_reachable_leader(self) -> None:
        cluster = Cluster(3)
        old = cluster.leader().raft.node_id
        cluster.settle()
        down, other = (n for n in (1, 2, 3) if n != old)
        cluster.machines[down].crash()
        cluster.add(4).start()
        with mock.patch.object(member_upkeep.MemberUpkeep, "promote_learners"):
            cluster.result(cluster.leader().add_member(4, url(4)))
            learner = cluster.node(4)
            cluster.until(lambda: len(learner.membership.voters()) == 3)
            self.assertEqual(cluster.result(learner.transfer_leadership(None)), other)

    def test_a_removed_member_is_not_ready_and_trusts_only_voters(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.settle()
        gone = next(n for n in cluster.nodes() if n is not leader)
        cluster.until(gone.is_ready)
        stopped: list[int] = []
        gone.stops.stop = lambda _, status: stopped.append(status)
        refusal = Refusal(RefusalCode.REMOVED_MEMBER, "it was removed")
        gone.refused(leader.raft.node_id, refusal)
        self.assertFalse(gone.is_ready())
        gone.refused(9, refusal)  # a learner: the other voter may not know yet
        self.assertEqual(stopped, [])

    @pytest.mark.slow
    def test_a_removed_member_that_restarts_alone_stops(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.settle()
        gone = next(n for n in cluster.nodes() if n is not leader)
        machine = cluster.machines[gone.raft.node_id]
        with mock.patch.object(admission.Admission, "judge", return_value=None):
            leader.remove_member(machine.node_id).addBoth(lambda _: None)
            cluster.until(lambda: machine.node_id in gone.store.removed)
        cluster.isolate(machine.node_id)
        machine.stop()
        machine.start()
        cluster.run(membership.REMOVED_SECONDS + 1)
        self.assertEqual([status for _, status in machine.stopped], [0])

    def test_a_member_removed_while_down_stops_at_its_start(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        down = next(n for n in cluster.nodes() if n is not leader).raft.node_id
        cluster.machines[down].stop()
        cluster.result(leader.remove_member(down))
        machine = cluster.machines[down]
        machine.start()
        cluster.until(lambda: machine.node is None)
        self.assertEqual(machine.stopped[0][1], 0)
        term = cluster.leader().raft.core.term
        cluster.run(5)
        self.assertEqual(cluster.leader().raft.core.term, term)

    def test_a_learner_is_promoted_once_it_has_caught_up(self) -> None:
        self.patch(member_upkeep, "CAUGHT_UP_ENTRIES", 5)
        self.patch(pump, "MAX_APPEND_BYTES", 2000)
        self.patch(proposal, "GATHERED_ENTRY_BYTES", 1)
        self.patch(pump, "MAX_INFLIGHT_MESSAGES", 1)
        cluster = Cluster(1)
        leader = cluster.leader()
        cluster.put(leader, b"k", b"v")
        machine = cluster.add(2)
        machine.disk.sync_delay = 0.15
        node = machine.start()
        cluster.result(leader.add_member(2, url(2)))
        cluster.until(lambda: cluster.snapshots == 1)
        for number in range(100):
            leader.write(Put(b"%d" % number, bytes(400)))
        cluster.run(0.01)
        behind = False
        conf_state = leader.store.conf_state
        while conf_state.learners:
            progress = leader.raft.core.tracker.progress[2]
            missing = leader.log.last_index() - progress.match
            replicates = progress.state is ProgressState.REPLICATE
            behind = behind or (replicates and missing > 20)
            before = missing
            cluster.run(0.05)
            self.assertLess(cluster.clock.seconds(), 60.0)
            conf_state = leader.store.conf_state
        self.assertTrue(behind, "it was never behind for longer than a tick")
        self.assertLessEqual(before, 5 + 3)
        self.assertIn(2, conf_state.voters)
        self.assertGreater(node.log.last_index(), 95)

    def test_invalid_peer_urls_are_refused(self) -> None:
        cluster = Cluster(1)
        leader = cluster.leader()
        unusable = ("http://0.0.0.0:1", "http://[::]:1", "http://a..b:1", "http://h:0")
        for bad in (f"http://{'a' * 1100}:1", "http://\ud800:1", "http://h", *unusable):
            with self.assertRaises(MembershipRefused):
                cluster.result(leader.add_member(4, bad))
        cluster.result(leader.add_member(4, url(4)))

    def test_undecodable_proposals_are_dropped(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        other = leader.raft.node_id % 3 + 1
        change = EntryType.CONF_CHANGE_V2
        for entry in (
            Entry(0, 0, data=b"junk"),
            Entry(0, 0, change, b"\x09\0\0"),
            Entry(0, 0, change, encode_conf_change(ConfChangeV2((), context=b"no"))),
        ):
            sent = Message(
                MessageType.PROP,
                leader.raft.node_id,
                other,
                term=leader.raft.core.term,
                entries=[entry],
            )
            leader.messages_received(other, [sent])
        cluster.put(leader, b"k", b"v")
        cluster.settle()
        self.assertEqual(len(cluster.nodes()), 3)

    def test_a_member_without_its_data_may_not_vote(self) -> None:
        """
        A member that has lost its data directory, or was started from a copy that
        precedes its last start, is refused by the members that have seen that start.  A
        later copy, such as most snapshots of a running machine, is usually not noticed.
        """
        cluster = Cluster(3)
        leader = cluster.leader()
        cluster.run(2)
        lost = next(n for n in cluster.nodes() if n is not leader).raft.node_id
        cluster.machines[lost].stop()
        machine = cluster.add(lost)
        machine.start(members=cluster.first)
        cluster.until(lambda: machine.node is None)
        why, status = machine.stopped[0]
        self.assertEqual(status, 1)
        self.assertIn(f"member replace {lost}", why)
        self.assertIn(
            RefusalCode.WRONG_INSTANCE,
            [refusal.code for _, refusal in cluster.refusals],
        )

    def test_invalid_changes_are_refused_with_the_reason(self) -> None:
        cluster = Cluster(3)
        node = cluster.leader()
        cluster.result(node.remove_member(3 if node.raft.node_id != 3 else 2))
        gone = 3 if node.raft.node_id != 3 else 2
        node = cluster.leader()
        for node_id, address, words in (
            (1, url(9), "already"),
            (gone, url(9), "removed"),
            (7, url(1), "URL of member 1"),
            (7, "not a url", "http://host:port"),
            (0, url(9), "number"),
        ):
            with self.assertRaises(MembershipRefused) as caught:
                cluster.result(node.add_member(node_id, address))
            self.assertIn(words, str(caught.exception))
        with self.assertRaises(UnknownMember):
            cluster.result(node.remove_member(9))
        cluster.put(node, b"k", b"v")

    def test_the_last_member_cannot_be_removed(self) -> None:
        cluster = Cluster(1)
        with self.assertRaises(MembershipRefused):
            cluster.result(cluster.leader().remove_member(1))

    def test_a_removal_that_would_lose_the_quorum_is_refused(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        others = [n.raft.node_id for n in cluster.nodes() if n is not leader]
        cluster.machines[others[0]].stop()
        for token in (b"", b"a key"):
            with self.assertRaises(MembershipRefused):
                cluster.result(leader.remove_member(others[1], token))

    def test_a_retried_removal_gets_the_first_outcome(self) -> None:
        cluster = Cluster(3)
        leader = cluster.leader()
        gone = next(n for n in cluster.nodes() if n is not leader).raft.node_id
        for _ in range(2):
            cluster.result(leader.remove_member(gone, b"a key"))
        with self.assertRaises(UnknownMember):
            cluster.result(leader.remove_member(gone))

    def test_concurrent_membership_changes(self) -> None:
        cluster = Cluster(3)
        cluster.leader()
        asked = [
            cluster.node(1 + n % 3).add_member(10 + n, url(10 + n)) for n in range(6)
        ]
        for one in asked:
            cluster.result(one)
        self.assertEqual(
            cluster.leader().store.conf_state.learners, tuple(range(10, 16))
        )

    def test_leadership_transfer(self) -> None:
        cluster = Cluster(3)
        old = cluster.leader()
        to = next(n for n in cluster.nodes() if n is not old).raft.node_id
        self.assertEqual(cluster.result(old.transfer_leadership(to)), to)
        self.assertEqual(cluster.leader().raft.node_id, to)

    def test_no_write_fails_during_a_leadership_transfer(self) -> None:
        cluster = Cluster(3)
        old = cluster.leader()
        writes = []
        for number in range(40):
            node = cluster.nodes()[number % 3]
            writes.append(node.write(Put(b"k%d" % number, b"v")))
            if number == 20:
                handed_over = old.hand_over()
            cluster.run(0.001)
        cluster.result(handed_over)
        for write in writes:
            cluster.result(write)
        self.assertIs(old.raft.core.role, Role.FOLLOWER)
