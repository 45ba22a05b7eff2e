"""What waits outside the log, and what is shed, when writes exceed the capacity."""

from collections import deque
from functools import partial

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvdb.common.key_range import one_key, with_prefix
from kvdb.core.database import OutcomeUnknown, Unavailable
from kvdb.core.node.writes import proposals as module
from kvdb.core.node.writes import write_queues
from kvdb.core.node.writes.proposal import CLIENT, LEASE_RENEWAL, OWN
from kvdb.core.node.writes.proposals import Proposals
from kvdb.core.node.writes.write_kinds import is_unlock
from kvdb.core.node.writes.write_window import (
    COMMAND_WORK,
    LONGEST_STALL_SECONDS,
    SMALLEST_WINDOW,
    TOLERATED_SECONDS,
    WriteWindow,
)
from kvdb.core.store.codecs.command_codec import split_commands
from kvdb.core.store.commands import (
    Delete,
    EndLease,
    GrantLease,
    Outcome,
    OutcomeStatus,
    Put,
)
from kvdb.core.store.transaction import DeleteKeys, Transaction
from kvdb.core.telemetry.limits import Limit
from tests.core.node.cluster import Cluster
from tests.support.local_database import LocalDatabase

STEP = 0.01
TIMEOUT = 7.0
DONE = Outcome(OutcomeStatus.DONE)


class Member:
    """A member whose cluster commits after `base` seconds, and applies at `rate`."""

    def __init__(self, rate=1000, base=0.01):
        self.rate, self.base, self.term = rate, base, 1
        self.clock = Clock()
        self.proposals = Proposals(
            1, TIMEOUT, self.clock, is_unlock=lambda command: command == "release"
        )
        self.log = deque()
        self.applied = []
        self.results = {}
        self.refused = 0
        self.others = 0  # the commands of other members that are applied in each step

    def write(self, seconds=TIMEOUT, priority=CLIENT, command=None):
        proposals, now = self.proposals, self.clock.seconds()
        if priority is CLIENT and proposals.is_refused(now, seconds):
            proposals.refusal(seconds)
            self.refused += 1
            return None
        sequence, done = proposals.next_sequence(priority), Deferred()
        proposals.submit(
            now,
            sequence,
            b"n%d" % sequence,
            done,
            priority=priority,
            seconds=seconds,
            command=command,
        )
        done.addErrback(lambda failure: failure.value)
        done.addCallback(partial(self._record, sequence, now))
        return sequence

    def _record(self, sequence, began, result):
        self.results[sequence] = result, self.clock.seconds() - began

    def _propose(self, entries):
        due = self.clock.seconds() + self.base
        for entry in entries:
            self.log.extend((due, int(one[1:])) for one in split_commands(entry.data))

    def run(self, seconds, per_second=0, patience=TIMEOUT):
        for _ in range(round(seconds / STEP)):
            for _ in range(round(per_second * STEP)):
                self.write(patience)
            self.proposals.offer(self._propose, self.term)
            self.clock.advance(STEP)
            now, count = self.clock.seconds(), 0
            while self.log and self.log[0][0] <= now and count < self.rate * STEP:
                self.applied.append(self.log.popleft()[1])
                self.proposals.settle(1, self.applied[-1], DONE)
                count += 1
            self.proposals.applied(0, count + self.others, 0.0)
            self.proposals.expire(now, Unavailable("late"))

    def errors(self):
        return [one for one, _ in self.results.values() if one is not DONE]


@pytest.mark.parametrize("rate", [500, 5000])
@pytest.mark.parametrize("base", [0.01, 0.2])
def test_a_flood_keeps_the_log_short_and_the_cluster_busy(rate, base):
    member = Member(rate, base)
    member.run(1, 100)
    member.run(5, 3 * rate, patience=2.0)
    member.results.clear()
    renewal = member.write(priority=LEASE_RENEWAL)
    member.run(4, 3 * rate, patience=2.0)
    assert member.results[renewal][1] < max(4 * base + 0.3, 0.55)
    in_time = [one for one, took in member.results.values() if one is DONE and took < 2]
    assert len(in_time) > 0.8 * 4 * rate
    assert member.refused > 5 * len(member.errors()), "most are refused at once"
    pool = member.proposals.pool_use()
    assert pool.used == pool.limit
    member.run(4)
    assert member.proposals.pool_use().limit == module.MAX_WAITING


@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize("base", [0.05, 0.5, 2.0])
def test_a_burst_takes_few_commits_however_slow_they_are(base, is_known):
    member = Member(rate=20_000, base=base if is_known else 0.01)
    for _ in range(2):
        member.write()
        member.run(3)
    member.base = base
    member.run(0.5, 20_000)
    member.run(2 * base + 1 if is_known else TIMEOUT - 1)
    assert (len(member.applied), member.refused, member.errors()) == (10_002, 0, [])
    assert member.applied == sorted(member.applied)


def test_a_burst_that_needs_most_of_its_time_gets_no_refusal():
    member = Member(rate=1600)
    member.run(1, 10_000)
    member.run(6)
    assert (len(member.applied), member.refused, member.errors()) == (10_000, 0, [])


def test_a_patient_write_outlasts_a_flood_of_impatient_ones():
    member = Member()
    member.run(3, 3000, patience=1.0)
    patient = member.write()
    member.run(2, 3000, patience=1.0)
    assert member.refused
    assert member.results[patient][0] is DONE


def test_the_load_of_other_members_does_not_starve_a_member():
    member = Member(rate=5000)
    member.run(1, 100)
    member.base, member.others = 0.15, 6  # no commit is light enough to show the rise
    member.run(8, 300, patience=1.0)
    assert (member.refused, member.errors()) == (0, [])


def test_an_outage_is_no_backlog():
    member = Member()
    member.run(1, 500)
    member.rate = 0
    member.run(4, 500, patience=5.0)
    member.rate = 5000
    member.run(2, 500, patience=1.0)
    assert (member.refused, member.errors()) == (0, [])


def test_a_waiting_write_is_dropped_when_its_caller_leaves():
    member = Member()
    writes = [member.write() for _ in range(2000)]
    member.proposals.withdraw(writes[0])  # before it is known that it need not wait
    member.proposals.withdraw(writes[-2])  # before it is known that it has to
    member.run(0.1)
    member.proposals.withdraw(writes[200])  # in flight
    member.proposals.withdraw(writes[-1])
    member.run(3)
    assert member.applied == writes[:-2]
    assert [type(error) for error in member.errors()] == [Unavailable, Unavailable]
    assert member.errors()[-1].limit is Limit.WAITING_WRITES


def test_a_release_goes_ahead_instead_of_being_shed():
    member = Member()
    last = [member.write() for _ in range(3000)][-1]
    left = member.write(command="release")
    member.run(0.1)
    member.proposals.withdraw(left)
    member.run(4)
    assert member.applied.index(left) < member.applied.index(last)


def test_a_flood_of_releases_delays_no_renewal_and_starves_no_put():
    member = Member()
    member.run(3, 3000, patience=1.0)
    member.run(3)
    releases = [member.write(command="release") for _ in range(4000)]
    for release in releases:
        member.proposals.withdraw(release)
    member.run(0.5)
    others = member.write(priority=LEASE_RENEWAL), member.write()
    member.run(5)
    assert max(member.results[one][1] for one in others) < TOLERATED_SECONDS + 0.1
    assert all(member.results[one][0] is DONE for one in (*releases, *others))


@pytest.mark.parametrize("release", [Delete(b"/lock"), EndLease(7)])
def test_a_member_that_has_not_yet_applied_a_lock_does_not_refuse_its_release(release):
    cluster = Cluster(3)
    leader = cluster.leader()
    follower = cluster.node(leader.raft.node_id % 3 + 1)
    cluster.put(follower, b"/plain", b"")

    def write(command):
        done = Deferred()
        follower.write_for(command, done, cluster.clock.seconds() + 1.0)
        return done

    follower.proposals.refusal(1.0)
    follower.proposals.may_refuse = True
    follower.note_pile_up(is_piling_up=True)
    leader.write(GrantLease(7, 60))
    cluster.result(leader.write(Put(b"/lock", b"", lease=7)))
    assert follower.store.get(b"/lock") is None
    with pytest.raises(Unavailable, match="already waiting"):
        cluster.result(write(Delete(b"/plain")))
    assert cluster.result(write(release)).status is OutcomeStatus.DONE


def test_a_write_that_was_in_flight_is_applied_although_its_caller_has_left():
    member = Member(rate=0)
    lost = member.write()
    member.run(0.1)
    member.log.clear()
    member.proposals.applied_term(2)
    member.proposals.hold_back()
    member.proposals.withdraw(lost)
    member.rate, member.term = 1000, 2
    member.run(0.1)
    assert member.applied == [lost]


def test_renewals_go_first_and_clients_get_a_share_of_each_batch(monkeypatch):
    monkeypatch.setattr(write_queues, "MAX_BATCH_BYTES", 8)
    member = Member()
    put = member.write()
    expiry = member.write(priority=OWN)
    renewals = [member.write(priority=LEASE_RENEWAL) for _ in range(4)]
    member.run(0.1)
    assert member.applied == [*renewals[:2], put, *renewals[2:], expiry]


def submit(proposals, data, priority):
    sequence = proposals.next_sequence(priority)
    proposals.submit(0.0, sequence, data, Deferred(), priority=priority)
    return sequence


def test_a_short_expiry_does_not_overtake_a_long_renewal(monkeypatch):
    monkeypatch.setattr(write_queues, "MAX_BATCH_BYTES", 8)
    member = Member()
    submit(member.proposals, b"n0001", LEASE_RENEWAL)
    submit(member.proposals, b"n0002", LEASE_RENEWAL)
    submit(member.proposals, b"n3", OWN)
    member.run(0.1)
    assert member.applied == [1, 2, 3]


@pytest.mark.parametrize("priority", [LEASE_RENEWAL, OWN])
def test_short_puts_leave_a_follower_room_for_what_goes_first(monkeypatch, priority):
    monkeypatch.setattr(module, "MAX_PASSED_BYTES", 12)
    proposals, forwarded = Member().proposals, []
    puts = [submit(proposals, b"put", CLIENT) for _ in range(20)]
    proposals.offer(forwarded.extend, 1, elsewhere=True)
    submit(proposals, b"urgent", priority)
    for put in puts[:2]:
        proposals.settle(1, put, DONE)
        proposals.offer(forwarded.extend, 1, elsewhere=True)
    assert list(split_commands(forwarded[-1].data)) == [b"urgent"]


def test_a_full_queue_still_takes_renewals(monkeypatch):
    monkeypatch.setattr(module, "MAX_WAITING", 3)
    member = Member()
    assert [bool(member.write()) for _ in range(4)] == [True, True, True, False]
    assert member.write(priority=LEASE_RENEWAL)


def test_writes_that_have_timed_out_stay_in_the_window_until_they_are_applied():
    member = Member(rate=0)
    window = member.proposals.write_window
    member.write()
    member.run(TIMEOUT + 0.1)
    assert [type(error) for error in member.errors()] == [OutcomeUnknown]
    assert window.sent > window.done
    member.rate = 1000
    member.run(0.1)
    assert window.sent == window.done


def test_lost_writes_close_the_window_only_for_a_while():
    member = Member()
    member.run(3, 3000, patience=1.0)
    member.log.clear()
    member.applied.clear()
    member.run(LONGEST_STALL_SECONDS, 500)
    assert len(member.applied) > 2000


def test_few_writes_are_proposed_while_requests_pile_up_unread():
    member = Member(rate=100_000)
    window = member.proposals.write_window
    for _ in range(9):
        window.note_pile_up(member.clock.seconds(), is_piling_up=True)
        member.run(STEP, 10_000)
    assert 0 < len(member.applied) <= SMALLEST_WINDOW // COMMAND_WORK
    member.run(0.2)  # the report lapses
    assert len(member.applied) == 900


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (EndLease(7), True),
        (Transaction(ended_lease=7), True),
        (Delete(b"/held"), True),
        (Transaction(success=(DeleteKeys(one_key(b"/held")),)), True),
        (EndLease(8), None),
        (Delete(b"/plain"), False),
        (Delete(b"/missing"), None),
        (Transaction(success=(DeleteKeys(with_prefix(b"/held")),)), False),
        (GrantLease(7, 60), False),
    ],
)
def test_only_what_a_client_holds_can_be_released(command, expected):
    database = LocalDatabase()
    for one in (GrantLease(7, 60), Put(b"/held", b"", lease=7), Put(b"/plain", b"")):
        database.write(one)
    assert is_unlock(database.store, command) is expected


def test_only_callers_that_give_up_slow_down_new_connections():
    member = Member()
    member.run(3, 3000, patience=1.0)
    assert member.refused and not member.proposals.are_callers_leaving()
    member.proposals.withdraw(member.write())
    assert member.proposals.are_callers_leaving()
    member.run(3, 3000, patience=1.0)
    assert not member.proposals.are_callers_leaving()


def test_a_member_that_starts_under_load_learns_of_slow_commits():
    member = Member(rate=5000, base=1.0)
    member.others = 3
    member.run(20, 1000)
    assert (member.refused, member.errors()) == (0, [])


def test_a_busy_member_learns_that_commits_have_become_slow():
    member = Member(rate=5000, base=0.1)
    member.run(3, 1000)
    member.base = 1.5
    member.run(20, 1000)
    assert (member.refused, member.errors()) == (0, [])


def test_the_operations_of_transactions_count_towards_the_rate_of_the_store():
    window, work = WriteWindow(), 100 * COMMAND_WORK
    window.proposed(0.0, work)
    window.note_done(work)
    window.applied(0.1, COMMAND_WORK, 0.1)
    assert window.free(0.1, TIMEOUT) == pytest.approx(work)


def test_one_slow_sync_does_not_let_a_flood_into_the_log():
    member = Member(rate=500)
    member.run(5, 2000)
    member.proposals.write_window.sync_seconds = lambda: 1.0
    for _ in range(100):
        member.run(STEP, 2000)
        assert len(member.log) < 2.5 * member.rate


def test_a_few_long_commands_are_a_queue_and_fill_the_window():
    window = WriteWindow()
    window.proposed(0.0, COMMAND_WORK)
    window.applied(1.0, 5 * COMMAND_WORK, 0.5)
    window.note_done(COMMAND_WORK)
    window.applied(1.2, COMMAND_WORK, 0.1)
    assert 0 < window.free(1.2, TIMEOUT) <= 2 * COMMAND_WORK


def test_a_long_entry_is_no_reason_to_think_that_the_writes_in_flight_are_lost():
    window = WriteWindow()
    window.proposed(0.0, int(window.size))
    window.applied(0.1, 0, 0.01)
    assert window.free(LONGEST_STALL_SECONDS - 0.1, TIMEOUT) == 0
    assert window.free(LONGEST_STALL_SECONDS, TIMEOUT) > 0


def test_a_release_goes_ahead_in_time_although_the_window_rarely_opens():
    member = Member(rate=0)
    for _ in range(10_000):
        member.write()
    release = member.write(command="release")
    member.run(TIMEOUT - 1)
    assert release in [sequence for _, sequence in member.log]
    assert release - 1 not in [sequence for _, sequence in member.log]
