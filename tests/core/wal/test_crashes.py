"""What a crash may and may not remove from a log."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from attrs import define, evolve, field, frozen
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from twisted.internet.defer import Deferred

from kvdb.core.raft.messages import Entry, HardState
from kvdb.core.wal.journal import LogClosed
from kvdb.core.wal.log import WalIdentity, WriteAheadLog
from kvdb.core.wal.records import RecordType, encode_record
from kvdb.core.wal.segment import BATCH, CorruptLog
from simulation.filesystem import Crashed
from tests.core.wal.disk import DIRECTORY, LogTestCase, content, make_entries

SEEDS = range(3)


class TornTailTests(LogTestCase):
    """The unsynced end of the log."""

    def written(self) -> tuple[str, int, int]:
        """The path of the segment, and start and end of its last batch."""
        log = self.open()
        self.write(log, make_entries(1, 4), HardState(1, 1, 0))
        self.write(log, make_entries(4, 6))
        start = log.size_bytes
        self.write(log, make_entries(6, 7, size=40), HardState(2, 1, 3))
        end = log.size_bytes
        log.close()
        return f"{DIRECTORY}/{self.segments()[0]}", start, end

    def damage(self, harm: Callable[[bytes, int], bytes]) -> None:
        """Apply `harm` to each byte of the last batch, and open the log."""
        path, start, end = self.written()
        file = self.disk.open(path)
        whole = file.read(0, file.size())
        for offset in range(end - start):
            file.write(0, whole)
            harmed = harm(whole[start:end], offset)
            file.write(start, harmed)
            log = self.open()
            expected = make_entries(1, 6)
            self.assertEqual(content(log)[:5], expected)
            if harmed != whole[start:end]:
                self.assertEqual(content(log)[5:], [])
                self.assertEqual(log.hard_state, HardState(1, 1, 0))
            self.write(log, make_entries(6, 8, term=3))
            log = self.reopen(log)
            self.assertEqual(content(log), expected + make_entries(6, 8, term=3))
            log.close()

    def test_a_tail_torn_at_any_byte_is_repaired(self) -> None:
        """
        Fault in etcd (#15069, #14127, #11793): a torn last record is not repaired, or a
        record's length is trusted.
        """

        def cut(batch: bytes, at: int) -> bytes:
            # A batch ends in dots, so each truncation removes something.
            return batch[:at] + bytes(len(batch) - at)

        self.damage(cut)

    def test_a_tail_whose_beginning_is_missing_is_repaired(self) -> None:
        self.damage(lambda batch, at: bytes(at + 1) + batch[at + 1 :])

    def test_data_after_a_tear_do_not_reappear(self) -> None:
        log = self.open()
        self.write(log, make_entries(1, 2))
        start = log.size_bytes
        log.append(make_entries(2, 3), None)
        end = log.size_bytes
        log.append(make_entries(3, 4), None)
        log.close()
        file = self.disk.open(f"{DIRECTORY}/{self.segments()[0]}")
        file.write(start, bytes(end - start))
        log = self.open()
        self.assertEqual(content(log), make_entries(1, 2))
        self.write(log, make_entries(2, 3, term=2))
        log = self.reopen(log)
        self.assertEqual(content(log), [*make_entries(1, 2), *make_entries(2, 3, 2)])

    def test_a_value_that_looks_like_a_batch_does_not_mislead(self) -> None:
        log = self.open()
        self.write(log, make_entries(1, 2))
        start = log.size_bytes
        claim = encode_record(RecordType.BATCH, BATCH.pack(1 << 40, 0))
        self.write(log, [Entry(1, 2, data=b"." * 600 + claim)])
        log.close()
        file = self.disk.open(f"{DIRECTORY}/{self.segments()[0]}")
        file.write(start, bytes(100))
        self.assertEqual(content(self.open()), make_entries(1, 2))


class CorruptionTests(LogTestCase):
    """Synced data must be complete."""

    def written(self) -> tuple[str, int]:
        """
        The path of the segment, and the offset up to which it is confirmed as durable.
        """
        log = self.open()
        log.set_identity(WalIdentity(1, 2, 3))
        self.write(log, make_entries(1, 4), HardState(1, 1, 0))
        self.write(log, make_entries(4, 6))
        synced = log.size_bytes
        self.write(log, make_entries(6, 7))
        log.close()
        return f"{DIRECTORY}/{self.segments()[0]}", synced

    def test_a_flipped_bit_in_synced_data_is_corruption(self) -> None:
        """Fault in etcd (#11924): a path that reads the log skips the checksum."""
        path, synced = self.written()
        random = Random(5)
        for offset in range(synced):
            bit = random.randrange(8)
            self.disk.flip_bit(path, offset, bit)
            with self.assertRaises(CorruptLog) as caught:
                self.open()
            self.assertEqual(caught.exception.path, path)
            self.assertLessEqual(caught.exception.offset, offset)
            self.assertLess(offset - caught.exception.offset, 60)
            self.assertIn(f"offset {caught.exception.offset} ", str(caught.exception))
            self.assertIn(path, str(caught.exception))
            self.disk.flip_bit(path, offset, bit)
        self.assertEqual(len(content(self.open())), 6)

    def test_a_refused_log_is_not_modified(self) -> None:
        path, _ = self.written()
        self.disk.flip_bit(path, 100, 1)
        file = self.disk.open(path)
        before = file.read(0, file.size())
        self.assertRaises(CorruptLog, self.open)
        self.assertEqual(file.read(0, file.size()), before)

    def test_only_the_last_segment_may_have_a_torn_end(self) -> None:
        log = self.open()
        while len(self.segments()) < 2:
            start = log.size_bytes
            self.write(log, make_entries(log.last_index() + 1, log.last_index() + 2))
        log.close()
        path = f"{DIRECTORY}/{self.segments()[0]}"
        # In the last batch, which no later one in the segment confirms.
        self.disk.flip_bit(path, start - 5, 0)
        with self.assertRaisesRegex(CorruptLog, path):
            self.open()


@frozen(slots=True)
class Moment:
    """
    A state of a log.

    @ivar cut: up to which index it may have been compacted.
    """

    entries: list[Entry]
    state: HardState
    cut: int = 0

    def is_in(self, log: WriteAheadLog) -> bool:
        """Whether `log` has this state."""
        first = log.first_index()
        last = self.entries[-1].index if self.entries else self.cut
        return (
            first <= self.cut + 1
            and (log.last_index(), log.hard_state) == (last, self.state)
            and content(log) == [e for e in self.entries if e.index >= first]
        )


@define(slots=True)
class Promises:
    """
    What a log must have after a crash.

    @ivar moments: its state after each write.
    @ivar synced: the last state that was synced.
    """

    moments: list[Moment] = field(factory=lambda: [Moment([], HardState())])
    synced: int = 0

    @property
    def state(self) -> HardState:
        return self.moments[-1].state

    def append(self, new: list[Entry], state: HardState) -> None:
        before = self.moments[-1]
        entries = before.entries
        if new:
            entries = [e for e in entries if e.index < new[0].index] + new
        if new or state != before.state:
            self.moments.append(Moment(entries, state, before.cut))

    def reset(self, index: int, state: HardState) -> None:
        self.moments.append(Moment([], state, index))

    def compact(self, index: int) -> None:
        """Compact, once everything is synced."""
        assert self.synced == len(self.moments) - 1
        before = self.moments[-1]
        self.moments[-1] = evolve(before, cut=max(before.cut, index))

    def keep(self, log: WriteAheadLog) -> None:
        """
        After a crash: `log` must have one of the states since the last sync, which is
        then durable.
        """
        kept = [m for m in self.moments[self.synced :] if m.is_in(log)]
        assert kept, (content(log), log.hard_state, self.moments[self.synced :])
        self.moments = [kept[-1]]
        self.synced = 0

    def ask(self, done: Deferred[None]) -> Deferred[Any]:
        """`done` confirms everything written before it was requested."""
        moment = len(self.moments) - 1

        def note(_: None) -> None:
            self.synced = max(self.synced, moment)

        return done.addCallbacks(note, lambda lost: lost.trap(Crashed, LogClosed))


class EveryOperationTests(LogTestCase):
    """A fixed sequence of writes, with a crash at each operation."""

    def run_workload(self, promises: Promises) -> None:
        random = Random(11)
        log = self.open()
        log.set_identity(WalIdentity(1, 2, 3))
        for step in range(70):
            term = 1 + step // 12
            state = promises.state
            low = log.last_index() + 1
            if random.random() < 0.15 and low - log.first_index() > 4:
                low -= random.randrange(1, 4)
            new = make_entries(low, low + random.randrange(3), term, 400)
            if random.random() < 0.3 or term > state.term:
                # The commit index is written with the entries, as by a follower.
                commit = low + len(new) - 1 if step % 5 == 0 else state.commit
                state = HardState(term, 1, max(commit, state.commit))
            if new and new[0].index <= promises.state.commit:
                continue
            promises.append(new, state)
            log.append(new, state)
            if random.random() < 0.6:
                promises.ask(log.sync())
            if random.random() < 0.7:
                self.clock.advance(self.disk.sync_delay)
            if step == 40:
                index = log.last_index() + 10
                state = HardState(term, 1, index)
                promises.reset(index, state)
                log.reset(index, term, state)
            if step % 17 == 16:
                done = promises.ask(log.sync())
                self.clock.pump([self.disk.sync_delay] * 3)
                self.successResultOf(done)
                if promises.synced < len(promises.moments) - 1:
                    break  # the power was lost during the sync
                cut = max(log.first_index() - 1, log.last_index() - 6)
                promises.compact(cut)
                log.compact(cut)
        log.close()

    def check(self, promises: Promises) -> None:
        log = self.open()
        if promises.synced:
            self.assertEqual(log.identity, WalIdentity(1, 2, 3))
        promises.keep(log)
        self.assertLessEqual(log.hard_state.commit, log.last_index())
        # The log can be continued.
        behind = log.last_index() + 1
        found = content(log)
        self.write(log, make_entries(behind, behind + 2, term=99))
        log = self.restart()
        self.assertEqual(content(log), found + make_entries(behind, behind + 2, 99))
        log.close()

    @pytest.mark.slow
    def test_synced_entries_survive_and_none_are_invented(self) -> None:
        self.make_disk(0)
        self.disk.sync_delay = 0.01
        promises = Promises()
        self.run_workload(promises)
        self.assertGreater(len(promises.moments), 40)
        total = self.disk.operations
        self.assertGreater(len(self.segments()), 1)
        self.assertGreater(total, 100)
        for seed in SEEDS:
            for operation in range(1, total + 1):
                self.make_disk(seed * 100_000 + operation)
                self.disk.sync_delay = 0.01
                self.disk.crash_at = operation
                promises = Promises()
                with contextlib.suppress(Crashed, LogClosed):
                    self.run_workload(promises)
                self.disk.crash()
                self.check(promises)


class ModelTests(LogTestCase):
    """Any sequence of calls, compared with a list."""

    segment_bytes = 1 << 10
    recent_bytes = 300

    @settings(deadline=None, max_examples=300, suppress_health_check=list(HealthCheck))
    @given(
        seed=st.integers(0, 2**32),
        steps=st.lists(
            st.tuples(
                st.sampled_from(
                    ["append"] * 4
                    + ["sync", "wait", "vote", "compact", "reset", "crash", "reopen"]
                ),
                st.integers(0, 9),
                st.integers(0, 9),
            ),
            min_size=10,
            max_size=60,
        ),
    )
    @pytest.mark.slow
    def test_the_log_equals_a_simple_model(
        self, seed: int, steps: list[tuple[str, int, int]]
    ) -> None:
        self.make_disk(seed)
        self.disk.sync_delay = 0.01
        log = self.open()
        promises = Promises()
        for term, (action, one, two) in enumerate(steps, 1):
            state = promises.state
            if action == "append":
                kept_from = max(log.first_index() - 1, state.commit)
                low = max(kept_from + 1, log.last_index() + 1 - max(0, one - 6))
                new = make_entries(low, low + two, term, size=20 + 50 * one)
                promises.append(new, state)
                log.append(new, None)
            elif action == "vote":
                commit = max(state.commit, log.last_index() - two)
                state = HardState(term, one, commit)
                promises.append([], state)
                log.append([], state)
            elif action == "sync":
                promises.ask(log.sync())
            elif action == "wait":
                self.clock.advance(0.01)
            elif action == "compact":
                # Like a node: only durable entries.
                done = promises.ask(log.sync())
                self.clock.pump([0.01] * 3)
                self.successResultOf(done)
                index = max(log.first_index() - 1, log.last_index() - 3 * one)
                promises.compact(index)
                log.compact(index)
            elif action == "reset":
                index = max(1, log.last_index() + 1 + one - 4)
                state = HardState(term, 0, index)
                promises.reset(index, state)
                log.reset(index, term, state)
            elif action == "reopen":
                log = self.reopen(log)
                promises.synced = len(promises.moments) - 1
                promises.keep(log)
            else:
                log = self.restart()
                promises.keep(log)
                self.assertLessEqual(log.hard_state.commit, log.last_index())
                self.assertEqual(
                    log.term(log.first_index() - 1) > 0, log.first_index() > 1
                )
            assert promises.moments[-1].is_in(log)
