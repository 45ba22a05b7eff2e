"""Commands, history, and retries."""

from __future__ import annotations

from kvdb.common.key_range import KeyRange
from kvdb.core.raft.messages import ConfChangeType
from kvdb.core.store import idempotency
from kvdb.core.store.codecs.command_codec import CommandType, UnknownCommand
from kvdb.core.store.codecs.record_codec import Event
from kvdb.core.store.commands import (
    Compact,
    Condition,
    ConditionKind,
    Delete,
    GrantLease,
    Outcome,
    OutcomeStatus,
    Put,
    Reason,
    Record,
    RegisterInstance,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.errors import CompactedRevision
from kvdb.core.store.history import MARK_BYTES
from kvdb.core.store.store import Store
from kvdb.core.store.store_state import StoreFormatError
from tests.core.store.suite import OnRocks, StoreTestCase
from tests.support.entries import TIME_MS, Changer, bootstrap, do, entry, together

DONE, NOT_FOUND = OutcomeStatus.DONE, OutcomeStatus.NOT_FOUND
FAILED, REFUSED = OutcomeStatus.CONDITION_FAILED, OutcomeStatus.REFUSED

LEARN = ConfChangeType.ADD_LEARNER_NODE

AT_7 = b"h" + bytes(7) + b"\7"
"""The engine's key of the events of revision 7."""


class WritesTests(StoreTestCase):
    """The effect of commands on keys."""

    def test_the_last_value_is_read(self) -> None:
        self.assertIsNone(self.store.get(b"k"))
        self.do(GrantLease(4, 60), Put(b"k", b"one"))
        self.do(Put(b"k", b"two", lease=4), Put(b"l", b""))
        self.assertEqual(self.store.get(b"k"), Record(b"two", 2, 3, 2, 4))
        self.assertEqual(self.store.get(b"l"), Record(b"", 4, 4, 1))
        self.assertIsNone(self.store.get(b""))

    def test_each_change_increments_the_revision(self) -> None:
        self.assertEqual(self.store.revision, 1)
        outcomes = self.do(Put(b"a", b""), Put(b"b", b""), Delete(b"a"))
        self.assertEqual([outcome.revision for outcome in outcomes], [2, 3, 4])
        self.assertEqual(self.store.revision, 4)

    def test_a_lease_that_was_not_granted_is_refused(self) -> None:
        [outcome] = self.do(Put(b"k", b"", lease=4))
        self.assertEqual(outcome, Outcome(REFUSED, reason=Reason.NO_LEASE))
        self.assertIsNone(self.store.get(b"k"))

    def test_a_deleted_key_can_be_created_again(self) -> None:
        self.do(Put(b"k", b"1"), Put(b"k", b"2"), Delete(b"k"))
        self.assertIsNone(self.store.get(b"k"))
        self.assertEqual(self.one(Put(b"k", b"3")), (DONE, 5))
        self.assertEqual(self.store.get(b"k"), Record(b"3", 5, 5, 1))

    def test_deleting_a_missing_key_uses_no_revision(self) -> None:
        self.assertEqual(self.one(Delete(b"k")), (NOT_FOUND, 0))
        self.assertEqual(self.store.revision, 1)

    def test_conditions(self) -> None:
        for write in (
            lambda condition: Put(b"k", b"new", condition),
            lambda condition: Delete(b"k", condition),
        ):
            exists = Condition(ConditionKind.EXISTS)
            absent = Condition(ConditionKind.ABSENT)
            self.do(Delete(b"k"))
            before = self.store.revision
            for condition in (
                exists,
                Condition(ConditionKind.REVISION, 1),
                Condition(ConditionKind.REVISION, 0),
            ):
                self.assertEqual(self.one(write(condition)), (FAILED, 0))
            self.do(Put(b"k", b"old"))
            now = before + 1
            for condition in (absent, Condition(ConditionKind.REVISION, now + 1)):
                self.assertEqual(self.one(write(condition)), (FAILED, now))
            self.assertEqual(self.store.revision, now)
            self.assertEqual(self.store.get(b"k"), Record(b"old", now, now, 1))
            right = Condition(ConditionKind.REVISION, now)
            self.assertEqual(self.one(write(right)), (DONE, now + 1))
            self.do(Put(b"k", b"old"))
            self.assertEqual(self.one(write(exists)), (DONE, now + 3))
        self.assertEqual(self.one(Put(b"k", b"", absent)), (DONE, now + 4))
        self.assertEqual(self.one(Delete(b"x", absent)), (NOT_FOUND, 0))

    def test_a_batch_sees_its_own_writes(self) -> None:
        at_3 = Condition(ConditionKind.REVISION, 3)
        outcomes = self.do(
            Put(b"k", b"1"), Put(b"k", b"2"), Put(b"k", b"3", at_3), Delete(b"k", at_3)
        )
        self.assertEqual([o.status for o in outcomes], [DONE, DONE, DONE, FAILED])

    def test_empty_entries_advance_the_applied_index(self) -> None:
        self.assertEqual(self.store.apply([entry(2, None)]), [])
        self.assertEqual((self.store.applied_index, self.store.applied_term), (2, 1))

    def test_the_commands_of_an_entry_are_applied_in_order(self) -> None:
        at_3 = Condition(ConditionKind.REVISION, 3)
        settled = self.store.apply(
            [
                together(
                    2,
                    Put(b"k", b"1"),
                    Put(b"k", b"2"),
                    Put(b"k", b"3", at_3),
                    Delete(b"other"),
                    Put(b"last", b"4"),
                )
            ]
        )
        self.assertEqual(
            [sequence for _, sequence, _ in settled], list(range(200, 205))
        )
        self.assertEqual(
            [(o.status, o.revision) for _, _, o in settled],
            [(DONE, 2), (DONE, 3), (DONE, 4), (OutcomeStatus.NOT_FOUND, 0), (DONE, 5)],
        )
        self.assertEqual(self.store.applied_index, 2)
        self.assertEqual(
            [(r, e.key) for r, [e] in self.store.events(0)],
            [(2, b"k"), (3, b"k"), (4, b"k"), (5, b"last")],
        )
        self.assertEqual([r for r, _ in self.store.events(3)], [4, 5])

    def test_the_history_of_an_entry_is_removed_as_a_whole(self) -> None:
        self.store.apply([together(2, *(Put(b"k", b"%d" % n) for n in range(5)))])
        self.store.apply([together(3, Put(b"k", b"5"), Delete(b"k"))])
        self.one(Compact(4))
        self.assertFalse(self.store.compact_slice(100))
        self.assertEqual([r for r, _ in self.store.events(3)], [4, 5, 6, 7, 8])
        for revision in (4, 5, 6, 7):
            record = self.store.get(b"k", revision)
            self.assertEqual(record and record.value, b"%d" % (revision - 2))
        # The first entry has the revisions 2 to 6, the second one 7 and 8.
        for compacted, entries in ((6, 2), (7, 1), (8, 1)):
            self.one(Compact(compacted))
            self.assertFalse(self.store.compact_slice(100))
            self.assertEqual(len(self.keys(b"h")), entries)
            found = [r for r, _ in self.store.events(compacted - 1)]
            self.assertEqual(found, list(range(compacted, 9)))
        self.do(Put(b"k", b""), Compact(9))
        self.assertFalse(self.store.compact_slice(100))
        self.assertEqual((len(self.keys(b"h")), self.keys(b"v")), (1, []))

    def test_entries_must_be_in_order(self) -> None:
        with self.assertRaisesRegex(AssertionError, "entry 4 applied as 2"):
            self.store.apply([entry(4, None)])

    def test_unknown_commands_are_errors(self) -> None:
        strange = entry(2, Compact(1))
        strange.data = strange.data[:28] + b"\x63" + strange.data[29:]
        self.assertRaises(UnknownCommand, self.store.apply, [strange])

    def test_a_range_is_in_order_and_limited(self) -> None:
        self.do(*[Put(key, key) for key in (b"b", b"a\0", b"c", b"a", b"\xff", b"")])
        found = list(self.store.range(KeyRange(b"a", b"c"), 10))
        self.assertEqual([key for key, _ in found], [b"a", b"a\0", b"b"])
        self.assertEqual(found[1][1], Record(b"a\0", 3, 3, 1))
        self.assertEqual(
            [key for key, _ in self.store.range(KeyRange(b"", b"\xff\xff"), 2)],
            [b"", b"a"],
        )
        self.assertEqual(list(self.store.range(KeyRange(b"a", b"c"), 0)), [])

    def test_state_survives_reopening(self) -> None:
        self.do(Put(b"k", b"1"), Put(b"k", b"2"), Put(b"t", b"", idempotency_key=b"t"))
        self.do(RegisterInstance(1, 9), Compact(1))
        Changer(self.store).change(LEARN, 2, "http://b:1")
        before, digest = self.state(), self.store.digest()
        self.reopen()
        self.assertEqual(self.state(), before)
        self.assertEqual(self.store.digest(), digest)
        [again] = self.do(Put(b"t", b"", idempotency_key=b"t"))
        self.assertEqual(again, Outcome(DONE, 4))

    def state(self) -> tuple[object, ...]:
        store = self.store
        return (
            store.applied_index,
            store.applied_term,
            store.cluster_id,
            store.revision,
            store.compacted_revision,
            store.members,
            store.removed,
            store.conf_state,
            store.get(b"k"),
        )

    def test_a_store_of_a_later_release_is_refused(self) -> None:
        self.store.format_version = 9
        self.store._write_batch(1, 1)
        with self.assertRaisesRegex(StoreFormatError, "format 9.*reads 8"):
            self.store._load(self.store.engine)

    def test_size(self) -> None:
        self.do(Put(b"k", bytes(1000)))
        self.assertGreater(self.store.size_bytes, 1000)


class WritesOnRocksTests(OnRocks, WritesTests):
    """On the engine of real members."""


class HistoryTests(StoreTestCase):
    """Reads of earlier revisions."""

    def setUp(self) -> None:
        super().setUp()
        self.do(
            Put(b"k", b"1"),
            Put(b"k\0", b"2"),
            Put(b"k", b"3"),
            Delete(b"k"),
            Put(b"other", b"5"),
            Put(b"k", b"6"),
        )

    def values(self, key: bytes, low: int = 0) -> list[bytes | None]:
        found = []
        for revision in range(low, self.store.revision + 1):
            record = self.store.get(key, revision)
            found.append(None if record is None else record.value)
        return found

    def test_a_key_is_read_as_of_each_revision(self) -> None:
        expected = [None, None, b"1", b"1", b"3", None, None, b"6"]
        self.assertEqual(self.values(b"k"), expected)
        self.assertEqual(self.values(b"k\0"), 3 * [None] + 5 * [b"2"])
        self.assertEqual(self.store.get(b"k", 4), Record(b"3", 2, 4, 2))

    def test_future_revisions_are_refused(self) -> None:
        with self.assertRaisesRegex(ValueError, "8 is in the future"):
            self.store.get(b"k", 8)

    def test_events_come_in_order(self) -> None:
        # Index 2 is that of the first command; 1 is the bootstrap.
        expected = [
            (2, [Event(CommandType.PUT, 0, TIME_MS + 2, b"k")]),
            (3, [Event(CommandType.PUT, 0, TIME_MS + 3, b"k\0")]),
            (4, [Event(CommandType.PUT, 2, TIME_MS + 4, b"k")]),
            (5, [Event(CommandType.DELETE, 4, TIME_MS + 5, b"k")]),
            (6, [Event(CommandType.PUT, 0, TIME_MS + 6, b"other")]),
            (7, [Event(CommandType.PUT, 0, TIME_MS + 7, b"k")]),
        ]
        self.assertEqual(list(self.store.events(0)), expected)
        self.assertEqual(list(self.store.events(5)), expected[4:])
        self.assertEqual(list(self.store.events(7)), [])

    def test_revisions_before_the_compacted_one_are_refused(self) -> None:
        self.assertEqual(self.one(Compact(5)), (DONE, 5))
        for _ in range(2):
            self.assertRaisesRegex(
                CompactedRevision, "begins at 5", self.store.get, b"k", 4
            )
            with self.assertRaisesRegex(CompactedRevision, "begins at 5"):
                list(self.store.events(3))
            self.assertEqual(self.values(b"k", 5), [None, None, b"6"])
            self.assertEqual(self.values(b"k\0", 5), 3 * [b"2"])
            self.assertEqual([r for r, _ in self.store.events(4)], [5, 6, 7])
            while self.store.compact_slice(1):
                pass

    def test_a_compaction_must_be_newer_than_the_last_and_not_in_the_future(
        self,
    ) -> None:
        self.assertEqual(self.one(Compact(6)), (DONE, 6))
        for revision, reason in (
            (3, Reason.COMPACTED_REVISION),
            (6, Reason.COMPACTED_REVISION),
            (8, Reason.FUTURE_REVISION),
        ):
            [outcome] = self.do(Compact(revision))
            self.assertEqual(outcome, Outcome(REFUSED, reason=reason))
            self.assertEqual(self.store.compacted_revision, 6)
        self.assertEqual(self.one(Compact(7)), (DONE, 7))
        self.assertEqual(self.store.revision, 7)

    def test_a_sweep_removes_unreadable_versions(self) -> None:
        self.do(Compact(7))
        slices = 1
        before = len(self.keys(b"v")) + len(self.keys(b"h"))
        while self.store.compact_slice(1):
            slices += 1
            now = len(self.keys(b"v")) + len(self.keys(b"h"))
            self.assertLess(now, before)
            before = now
        self.assertEqual(slices, 5)
        self.assertEqual((self.keys(b"v"), self.keys(b"h")), ([], [AT_7]))
        self.assertFalse(self.store.compact_slice(1))
        self.assertEqual(self.store.get(b"k"), Record(b"6", 7, 7, 1))
        self.assertEqual(len(self.keys(b"k")), 3)

    def test_a_sweep_keeps_newer_versions(self) -> None:
        self.do(Compact(4))
        self.assertFalse(self.store.compact_slice(100))
        self.assertEqual(len(self.keys(b"h")), 4)
        self.assertEqual(self.values(b"k", 4), [b"3", None, None, b"6"])

    def test_a_sweep_resumes_after_reopening(self) -> None:
        self.do(Compact(7))
        self.assertTrue(self.store.compact_slice(2))
        self.reopen()
        self.assertTrue(self.store.compact_slice(2))
        self.assertFalse(self.store.compact_slice(2))
        self.assertEqual(self.keys(b"h"), [AT_7])


class HistoryBytesTests(StoreTestCase):
    """The size of the history, and its limit."""

    def test_replaced_and_deleted_values_count(self) -> None:
        mebibyte = bytes(MARK_BYTES)
        self.do(*[Put(b"k", mebibyte)] * 5)
        self.assertEqual(self.store.history_bytes() // MARK_BYTES, 4)
        self.do(Delete(b"k"))
        self.assertEqual(self.store.history_bytes() // MARK_BYTES, 5)
        self.do(*[Put(b"other %d" % number, mebibyte) for number in range(3)])
        self.assertEqual(self.store.history_bytes() // MARK_BYTES, 5)

    def test_history_is_compacted_to_the_limit(self) -> None:
        self.do(*[Put(b"k", bytes(MARK_BYTES // 8))] * 101)
        for mebibytes in (10, 5, 1, 0):
            target = self.store.history_within(mebibytes * MARK_BYTES)
            kept = (self.store.revision - target) / 8
            self.assertTrue(mebibytes - 1 <= kept <= max(mebibytes, 1), kept)
            self.do(Compact(target))
            self.assertLessEqual(
                self.store.history_bytes(), max(mebibytes, 1) * MARK_BYTES
            )

    def test_a_sweep_removes_deletion_marks(self) -> None:
        self.do(*[Put(b"k", bytes(MARK_BYTES))] * 10)
        self.assertEqual(len(self.keys(b"b")), 10)
        self.do(Compact(8))
        while self.store.compact_slice(2):
            pass
        # Those of the revisions 7 to 11.
        self.assertEqual(len(self.keys(b"b")), 5)

    def test_the_size_survives_reopening(self) -> None:
        commands = [Put(b"k", bytes(MARK_BYTES // 3))] * 20
        self.do(*commands)
        counted = self.store.history_bytes()
        digest = self.store.digest()
        self.reopen()
        self.assertEqual(self.store.history_bytes(), counted)
        other = Store.open(MemoryEngines())
        bootstrap(other)
        for command in commands:
            do(other, command)
        self.assertEqual(other.history_bytes(), counted)
        self.assertEqual(other.digest(), digest)

    def test_uncounted_history_is_ignored(self) -> None:
        """As written by the previous release."""
        self.do(*[Put(b"k", bytes(MARK_BYTES))] * 5)
        state = self.store.engine.get(b"ms")
        assert state is not None
        changes: dict[bytes, bytes | None] = dict.fromkeys(self.keys(b"b"))
        self.store.engine.write({**changes, b"ms": state[:-8] + bytes(8)})
        self.reopen()
        self.assertEqual(self.store.history_bytes(), 0)
        self.assertEqual(self.store.history_within(0), 0)
        self.do(*[Put(b"k", bytes(MARK_BYTES))] * 3)
        self.assertEqual(self.store.history_bytes() // MARK_BYTES, 3)


class HistoryBytesOnRocksTests(OnRocks, HistoryBytesTests):
    """The same."""


class HistoryOnRocksTests(OnRocks, HistoryTests):
    """On the engine of real members."""


class RetriesTests(StoreTestCase):
    """Retries of the same request."""

    def test_a_retry_gets_the_first_outcome_and_changes_nothing(self) -> None:
        put = Put(b"k", b"1", idempotency_key=b"t")
        self.assertEqual(self.do(put, Put(b"k", b"2"), put)[2], Outcome(DONE, 2))
        self.assertEqual(self.do(put), [Outcome(DONE, 2)])
        self.assertEqual(self.store.get(b"k"), Record(b"2", 2, 3, 2))
        self.assertEqual(self.store.revision, 3)

    def test_failures_are_recorded_as_outcomes(self) -> None:
        failing = Put(b"k", b"", Condition(ConditionKind.EXISTS), b"a")
        absent = Delete(b"k", idempotency_key=b"b")
        first = self.do(failing, absent)
        self.do(Put(b"k", b"now there"))
        self.assertEqual(self.do(failing, absent), first)
        self.assertEqual([o.status for o in first], [FAILED, NOT_FOUND])

    def test_another_request_with_the_same_key_is_refused(self) -> None:
        self.do(Put(b"k", b"1", idempotency_key=b"t"))
        for other in (
            Put(b"k", b"2", idempotency_key=b"t"),
            Put(b"l", b"1", idempotency_key=b"t"),
            Delete(b"k", idempotency_key=b"t"),
        ):
            [outcome] = self.do(other)
            self.assertEqual((outcome.status, outcome.revision), (REFUSED, 0))
            self.assertEqual(outcome.reason, Reason.OTHER_REQUEST)
        self.assertEqual(self.store.revision, 2)

    def test_the_oldest_outcome_is_dropped_first(self) -> None:
        self.patch(idempotency, "MAX_IDEMPOTENCY_KEYS", 3)
        puts = [Put(b"k", b"", idempotency_key=b"%d" % n) for n in range(5)]
        self.do(*puts[:4])
        self.do(puts[4])
        self.assertEqual(self.keys(b"i"), [b"i2", b"i3", b"i4"])
        self.assertEqual(len(self.keys(b"j")), 3)
        self.assertEqual([o.revision for o in self.do(*puts[2:])], [4, 5, 6])
        self.assertEqual(self.one(puts[0]), (DONE, 7))
        self.assertEqual(self.keys(b"i"), [b"i0", b"i3", b"i4"])

    def test_the_bound_holds_after_reopening(self) -> None:
        self.patch(idempotency, "MAX_IDEMPOTENCY_KEYS", 2)
        for number in range(6):
            self.do(Put(b"k", b"", idempotency_key=b"%d" % number))
            self.reopen()
        self.assertEqual(self.keys(b"i"), [b"i4", b"i5"])


class RetriesOnRocksTests(OnRocks, RetriesTests):
    """On the engine of real members."""
