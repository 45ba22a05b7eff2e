"""When linearizable reads may proceed."""

from __future__ import annotations

from itertools import permutations

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvdb.core.database import Unavailable
from kvdb.core.node import reads
from kvdb.core.node.reads import ASK_AGAIN_AFTER, MAX_ROUNDS, ReaderKind, Reads
from kvdb.core.raft.log import CommittedConflict
from kvdb.core.raft.messages import ReadState


class ReadsTests(SynchronousTestCase):
    """Rounds: requested, confirmed, applied."""

    def setUp(self) -> None:
        self.reads = Reads(session=5, timeout=10.0)
        self.asked: list[bytes] = []

    def ask(self, now: float = 0.0) -> bytes:
        self.reads.ask(now, self.asked.append)
        return self.asked[-1]

    def submit(self, now: float) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        self.reads.submit(now, done)
        return done

    def test_reads_of_one_turn_share_a_round(self) -> None:
        waiting = [self.submit(0.0) for _ in range(3)]
        context = self.ask()
        self.assertEqual(len(self.asked), 1)
        self.reads.confirm(ReadState(4, context))
        self.reads.applied_to(4)
        for reader in waiting:
            self.successResultOf(reader)

    def test_reads_wait_until_the_commit_index_is_applied(self) -> None:
        reader = self.submit(0.0)
        self.reads.confirm(ReadState(4, self.ask()))
        self.reads.applied_to(3)
        self.assertNoResult(reader)
        self.reads.applied_to(5)
        self.successResultOf(reader)

    def test_a_late_read_starts_a_new_round(self) -> None:
        self.submit(0.0)
        context = self.ask()
        late = self.submit(0.0)
        self.reads.confirm(ReadState(1, context))
        self.reads.applied_to(1)
        self.assertNoResult(late)
        self.assertNotEqual(self.ask(), context)

    def test_no_round_without_reads(self) -> None:
        self.reads.ask(0.0, self.asked.append)
        self.assertEqual(self.asked, [])

    def test_rounds_are_bounded_and_the_next_begins_when_one_ends(self) -> None:
        for _ in range(MAX_ROUNDS + 3):
            self.submit(0.0)
            self.ask()
        self.assertEqual(len(self.asked), MAX_ROUNDS)
        self.reads.confirm(ReadState(1, self.asked[0]))
        self.ask()
        self.assertEqual(len(self.asked), MAX_ROUNDS + 1)

    def test_an_unanswered_round_is_retried(self) -> None:
        self.submit(0.0)
        context = self.ask(0.0)
        self.reads.ask_again(ASK_AGAIN_AFTER / 2, self.asked.append, all_rounds=False)
        self.assertEqual(self.asked, [context])
        self.reads.ask_again(ASK_AGAIN_AFTER, self.asked.append, all_rounds=False)
        self.assertEqual(len(self.asked), 2)
        self.reads.ask_again(ASK_AGAIN_AFTER, self.asked.append, all_rounds=True)
        self.assertEqual(len(self.asked), 3)

    def test_no_context_is_used_twice(self) -> None:
        for _ in range(MAX_ROUNDS):
            self.submit(0.0)
            self.ask()
            self.reads.ask_again(0.0, self.asked.append, all_rounds=True)
        self.assertGreater(len(self.asked), 2 * MAX_ROUNDS)
        self.assertEqual(len(set(self.asked)), len(self.asked))

    def test_the_response_to_any_request_of_a_round_counts(self) -> None:
        """Otherwise no read would complete while responses are slower than retries."""
        for attempt in range(3):
            self.asked.clear()
            reader = self.submit(0.0)
            self.ask()
            for _ in range(2):
                self.reads.ask_again(0.0, self.asked.append, all_rounds=True)
            self.reads.confirm(ReadState(4, self.asked[attempt]))
            self.reads.applied_to(4)
            self.successResultOf(reader)

    def test_a_response_for_another_round_or_run_does_not_count(self) -> None:
        """
        Fault in etcd (#21387): a leader change races with the read index, and a read is
        stale.
        """
        before_restart = Reads(session=4, timeout=10.0)
        before_restart.submit(0.0, Deferred())
        before_restart.ask(0.0, self.asked.append)
        self.submit(0.0)
        context = self.ask()
        self.reads.confirm(ReadState(4, self.asked[0]))
        self.assertEqual(self.reads.confirmed, [])
        self.reads.ask_again(0.0, self.asked.append, all_rounds=True)
        repeated = self.asked[-1]
        self.reads.confirm(ReadState(4, context))
        later = self.submit(0.0)
        self.ask()
        self.reads.confirm(ReadState(4, repeated))
        self.reads.applied_to(4)
        self.assertNoResult(later)

    def test_unexpected_responses_are_ignored(self) -> None:
        asked = self.submit(0.0)
        context = self.ask()
        gathered = self.submit(0.0)
        for unexpected in (b"", b"of another life", bytes(len(context))):
            self.reads.confirm(ReadState(4, unexpected))
            self.reads.applied_to(4)
            self.assertNoResult(asked)
            self.assertNoResult(gathered)
        self.reads.confirm(ReadState(4, context))
        self.reads.applied_to(4)
        self.successResultOf(asked)
        self.assertNoResult(gathered)

    def test_timeouts_at_every_stage(self) -> None:
        confirmed = self.submit(0.0)
        self.reads.confirm(ReadState(4, self.ask()))
        asked = self.submit(0.0)
        self.ask()
        gathered = self.submit(0.0)
        self.reads.expire(9.9, Unavailable("no leader"))
        for reader in (confirmed, asked, gathered):
            self.assertNoResult(reader)
        self.reads.expire(10.0, Unavailable("no leader"))
        for reader in (confirmed, asked, gathered):
            self.failureResultOf(reader, Unavailable)
        self.assertEqual(len(self.reads), 0)

    def test_no_round_is_kept_without_readers(self) -> None:
        """While entries cannot be applied, as the disk is full or hangs."""
        for second in range(100):
            late = self.submit(float(second))
            self.reads.confirm(ReadState(4, self.ask(float(second))))
            self.reads.applied_to(3)
            self.reads.expire(float(second), Unavailable("slow"))
            late.addErrback(lambda _: None)
            self.assertLessEqual(self.reads.rounds, 11)
        self.reads.applied_to(4)
        self.assertEqual((self.reads.rounds, len(self.reads)), (0, 0))

    def test_stop_fails_all_reads(self) -> None:
        asked = self.submit(0.0)
        self.ask()
        gathered = self.submit(0.0)
        self.reads.refuse_all(Unavailable("stopping"))
        for reader in (asked, gathered):
            self.failureResultOf(reader, Unavailable)

    def test_cancelling_one_read_does_not_affect_others(self) -> None:
        one, other = self.submit(0.0), self.submit(0.0)
        one.cancel()
        self.failureResultOf(one, CancelledError)
        self.reads.confirm(ReadState(1, self.ask()))
        self.reads.applied_to(1)
        self.successResultOf(other)

    def test_the_number_of_reads_is_bounded(self) -> None:
        self.patch(reads, "MAX_WAITING", 1)
        waiting = self.submit(0.0)
        self.assertRaises(Unavailable, self.submit, 0.0)
        self.reads.confirm(ReadState(1, self.ask()))
        self.reads.applied_to(1)
        self.successResultOf(waiting)
        self.submit(0.0)


def test_each_round_waits_for_its_own_index():
    reads, readers, contexts = Reads(1, 5.0), {5: Deferred(), 6: Deferred()}, []
    for index, reader in readers.items():
        reads.submit(0, reader)
        reads.ask(0, contexts.append)
        reads.confirm(ReadState(index, contexts[-1]))
    reads.applied_to(5)
    assert [one.called for one in readers.values()] == [True, False]


def confirm_all(reads):
    reads.ask(0, lambda context: reads.confirm(ReadState(1, context)))


@pytest.mark.parametrize(("flood", "kind"), list(permutations(ReaderKind, 2))[2:])
def test_no_kind_of_read_waits_behind_another(monkeypatch, flood, kind):
    monkeypatch.setattr("kvdb.core.node.reads.MAX_WAITING", 100)
    reads, other = Reads(1, 5.0), Deferred()
    for _ in range(100):
        reads.submit(0, Deferred(), flood)
    confirm_all(reads)
    reads.submit(0, other, kind)
    confirm_all(reads)
    assert not reads.applied_to(1, lambda: True)
    assert other.called


def test_reads_are_released_as_fast_as_they_arrive():
    reads = Reads(1, 5.0)
    for _ in range(50):
        for _ in range(200):
            reads.submit(0, Deferred())
        confirm_all(reads)
        reads.applied_to(1, lambda: True)
        assert len(reads) < 200


def test_a_flood_of_renewals_does_not_starve_a_burst_of_reads():
    reads, burst = Reads(1, 5.0), [Deferred() for _ in range(1000)]
    for read in burst:
        reads.submit(0, read)
    for _ in range(12):
        for _ in range(100):
            reads.submit(0, Deferred(), ReaderKind.URGENT)
        confirm_all(reads)
        reads.applied_to(1, lambda: True)
    assert burst[-1].called


def test_a_leader_that_lacks_committed_entries_releases_no_reader():
    reads, reader, contexts = Reads(1, 5.0), Deferred(), []
    reads.submit(0, reader)
    reads.ask(0, contexts.append, committed=5)
    with pytest.raises(CommittedConflict):
        reads.confirm(ReadState(4, contexts[0]))
    reads.applied_to(5)
    assert not reader.called
    reads.confirm(ReadState(5, contexts[0]))
    reads.applied_to(5)
    assert reader.called
