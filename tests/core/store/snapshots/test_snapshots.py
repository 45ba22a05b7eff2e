"""Snapshots of a store, and flushes."""

from __future__ import annotations

from collections.abc import Iterator

from kvdb.core.peer.snapshots import MAX_CHUNK_BYTES
from kvdb.core.raft.messages import ConfState
from kvdb.core.store.commands import (
    Compact,
    Delete,
    Put,
    Record,
)
from kvdb.core.store.snapshots import snapshot
from kvdb.core.store.snapshots.snapshot import BadSnapshot
from kvdb.core.store.store import Store
from kvdb.core.wal.records import MAX_ENTRY_BYTES
from tests.core.store.suite import OnRocks, StoreTestCase
from tests.support.entries import bootstrap, do
from tests.support.processes import until


class FlushesTests(StoreTestCase):
    """What is durable without the log."""

    def test_a_flush_covers_entries_applied_before_it(self) -> None:
        self.assertEqual(self.store.poll_flush(), 1)
        self.do(Put(b"k", bytes(10_000)))
        self.assertEqual(self.store.poll_flush(), 1)
        self.store.begin_flush()
        self.do(Put(b"k", b""))
        until(lambda: self.store.poll_flush() != 1, "the flush ends")
        self.assertEqual(self.store.poll_flush(), 2)
        self.assertFalse(self.store.flushing)


class FlushesOnRocksTests(OnRocks, FlushesTests):
    """On the engine of real members."""


class LongValuesTests(StoreTestCase):
    """Chunks have complete pairs, and a value may be longer than most chunks."""

    def test_the_longest_value_fits_a_frame(self) -> None:
        key, value = b"/" + bytes(4095), bytes(MAX_ENTRY_BYTES - 8192)
        almost = bytes(snapshot.CHUNK_BYTES - 200)
        self.do(Put(b"/", almost), Put(key, value), Put(key, b""))
        chunks = self.store.open_snapshot().chunks()
        longest = max(map(len, chunks))
        self.assertGreater(longest, len(value))
        self.assertLessEqual(longest, MAX_CHUNK_BYTES)


class SnapshotsTests(StoreTestCase):
    """Sending and receiving a store."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(snapshot, "CHUNK_BYTES", 2000)
        for number in range(50):
            self.do(Put(b"key %d" % (number % 30), bytes([number]) * 300))
        self.do(Delete(b"key 3"), Put(b"t", b"", idempotency_key=b"t"), Compact(20))
        self.store.compact_slice(1000)

    def chunks(self) -> Iterator[bytes]:
        taken = self.store.open_snapshot()
        yield from taken.chunks()
        taken.close()

    def other(self) -> Store:
        """A member with other data."""
        other = Store.open(self.make_engines())
        self.addCleanup(other.close)
        bootstrap(other)
        do(other, Put(b"mine", b"old"))
        return other

    def test_round_trip(self) -> None:
        other = self.other()
        receiver = other.receive_snapshot()
        sent = list(self.chunks())
        self.assertGreater(len(sent), 5)
        self.assertLess(max(map(len, sent)), 2500)
        for chunk in sent:
            receiver.write(chunk)
        self.assertEqual(other.get(b"mine"), Record(b"old", 2, 2, 1))
        receiver.finish()
        other.install(receiver)
        self.assertEqual(other.digest(), self.store.digest())
        self.assertIsNone(other.get(b"mine"))
        for name in (
            "applied_index",
            "revision",
            "members",
            "conf_state",
            "cluster_id",
        ):
            self.assertEqual(getattr(other, name), getattr(self.store, name))
        self.assertEqual(other.poll_flush(), self.store.applied_index)
        more = [Put(b"key 1", b"new"), Put(b"t", b"", idempotency_key=b"t")]
        self.assertEqual(do(other, *more), self.do(*more))
        self.assertEqual(other.digest(), self.store.digest())

    def test_an_installed_snapshot_survives_reopening(self) -> None:
        sent, digest = list(self.chunks()), self.store.digest()
        engines = self.make_engines()
        other = Store.open(engines)
        receiver = other.receive_snapshot()
        for chunk in sent:
            receiver.write(chunk)
        receiver.finish()
        other.install(receiver)
        other.close()
        again = Store.open(engines)
        self.assertEqual(again.digest(), digest)
        again.close()

    def test_writes_during_a_transfer(self) -> None:
        digest = self.store.digest()
        index, revision = self.store.applied_index, self.store.revision
        taken = self.store.open_snapshot()
        self.assertEqual(
            (taken.index, taken.term, taken.conf_state), (index, 1, ConfState((1,)))
        )
        other = self.other()
        receiver = other.receive_snapshot()
        for number, chunk in enumerate(taken.chunks()):
            receiver.write(chunk)
            self.do(Put(b"key %d" % number, b"later"), Delete(b"key 20"))
        taken.close()
        receiver.finish()
        other.install(receiver)
        self.assertEqual(other.digest(), digest)
        self.assertEqual((other.applied_index, other.revision), (index, revision))

    def test_a_transfer_survives_the_replacement_of_the_store(self) -> None:
        """For example when a member sends a backup and receives a snapshot."""
        expected = list(self.chunks())
        taken = self.store.open_snapshot()
        chunks = taken.chunks()
        begun = [next(chunks), next(chunks)]
        other = self.other()
        self.do(Put(b"later", b""))
        receiver = self.store.receive_snapshot()
        for chunk in other.open_snapshot().chunks():
            receiver.write(chunk)
        receiver.finish()
        self.store.install(receiver)
        self.assertEqual([*begun, *chunks], expected)
        taken.close()
        self.assertEqual(self.store.digest(), other.digest())

    def broken(self, chunks: list[bytes]) -> None:
        """Check that such a stream is refused."""
        other = self.other()
        before = other.digest()
        receiver = other.receive_snapshot()
        with self.assertRaises(BadSnapshot):
            for chunk in chunks:
                receiver.write(chunk)
            receiver.finish()
        self.assertRaises(AssertionError, other.install, receiver)
        receiver.abort()
        receiver.abort()
        self.assertEqual(other.digest(), before)
        self.assertEqual(other.get(b"mine"), Record(b"old", 2, 2, 1))

    def test_a_truncated_stream_is_refused(self) -> None:
        sent = list(self.chunks())
        for length in (0, 1, 2, len(sent) - 1):
            self.broken(sent[:length])
        for number in (0, 1, len(sent) - 1):
            self.broken([*sent[:number], sent[number][:-1], *sent[number + 1 :]])
            self.broken([*sent[:number], sent[number][:1], *sent[number + 1 :]])
            self.broken([*sent[:number], b"", *sent[number + 1 :]])

    def test_a_corrupt_stream_is_refused(self) -> None:
        sent = list(self.chunks())
        middle = len(sent) // 2
        self.broken([sent[1], *sent])
        self.broken([*sent[:2], *sent[3:]])
        self.broken([*sent[:middle], sent[middle], *sent[middle:]])
        self.broken([*sent, sent[1]])
        self.broken([*sent[:-1], b"\x09what", sent[-1]])
        for number in range(len(sent)):
            garbled = bytearray(sent[number])
            place = len(garbled) // 2 if number else 3
            garbled[place] ^= 1
            self.broken([*sent[:number], bytes(garbled), *sent[number + 1 :]])

    def test_a_snapshot_of_a_later_release_is_refused(self) -> None:
        self.patch(snapshot, "SNAPSHOT_FORMAT", 4)
        sent = list(self.chunks())
        self.patch(snapshot, "SNAPSHOT_FORMAT", 1)
        self.broken(sent)

    def test_a_snapshot_can_be_installed_once(self) -> None:
        receiver = self.other().receive_snapshot()
        for chunk in self.chunks():
            receiver.write(chunk)
        receiver.hand_over().close()
        with self.assertRaisesRegex(AssertionError, "taken twice"):
            receiver.hand_over()


class PiecesTests(SnapshotsTests):
    """The same where most pairs are longer than a chunk may be."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(snapshot, "CHUNK_BYTES", 100)
        self.patch(snapshot, "MAX_PAIR_BYTES", 200)
        self.assertEqual({chunk[0] for chunk in self.chunks()}, {1, 2, 3, 4})


class SnapshotsOnRocksTests(OnRocks, SnapshotsTests):
    """On the engine of real members."""
