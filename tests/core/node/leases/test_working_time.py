"""The clocks of leases count slow commits, but neither outages nor pauses."""

from itertools import chain, cycle

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvdb.core.node.leases.lease_expiry import GRACE_SECONDS
from kvdb.core.node.leases.working_time import LEAST_STEP_SECONDS, WorkingTime
from kvdb.core.store.commands import GrantLease, RenewLease
from kvdb.core.store.leases import MAX_CLOCK_STEP_MS
from tests.support.local_database import LocalDatabase

TICK = 0.1


class SlowLeader:
    """A leader whose commits take the given seconds in turn, one batch at a time."""

    def __init__(self, *commit_seconds):
        self.clock = Clock()
        self.database = LocalDatabase(self.clock)
        self.leases = self.database.store.leases
        self.time = WorkingTime(self.clock, election_timeout=1.0)
        self.time.start(after_outage=False)
        self.expiry = self.database.lease_expiry
        self.expiry.time, self.expiry.write = self.time, self.propose
        self.commit_seconds = cycle(commit_seconds)
        self.queued, self.syncing = [], []

    def propose(self, command):
        self.queued.append((command, Deferred()))
        done = self.queued[-1][1]
        self._begin_commit()
        return done

    def _begin_commit(self):
        if self.queued and not self.syncing:
            self.syncing, self.queued = self.queued, []
            self.clock.callLater(next(self.commit_seconds), self._apply)

    def _apply(self):
        for command, done in self.syncing:
            self.database.write(command).chainDeferred(done)
        self.syncing = []
        self._begin_commit()

    def run(self, seconds, is_applying=False):
        for _ in range(round(seconds / TICK)):
            self.clock.advance(TICK)
            self.time.ticked(
                is_leading=True,
                hears_leader=False,
                has_unapplied=bool(self.syncing),
                is_applying=is_applying,
            )
            self.expiry.ticked(1)


@pytest.mark.parametrize("commits", [(1.0,), (3.0,), (1.0, 3.0, 2.0), (1.2, 1.0, 2.9)])
def test_with_slow_commits_only_the_abandoned_lease_ends_and_in_time(commits):
    """
    Commits that are slow again and again are no outage: a lease that is not renewed
    still ends, a few commits late.  If commits take over 1.4 s, a member that restarts
    underestimates the age of leases, which then end later under its leadership.
    """
    leader = SlowLeader(*commits)
    leader.database.write(GrantLease(1, 10))
    leader.database.write(GrantLease(2, 60))
    while 2 in leader.leases.by_id:
        assert leader.clock.seconds() < 60 + 15
        leader.propose(RenewLease(1))
        leader.run(3.3)
    assert leader.clock.seconds() >= 60
    assert 1 in leader.leases.by_id


def test_an_idle_cluster_with_slow_commits_has_no_outages():
    leader = SlowLeader(3.2)
    leader.database.write(GrantLease(1, 600))
    leader.run(10)
    before = leader.time.seconds()
    leader.run(100)
    assert leader.time.seconds() - before == pytest.approx(100)


def test_one_long_wait_does_not_excuse_the_next():
    leader = SlowLeader(0.01, 0.01, 0.01, 8.0, 8.0, 0.01, 0.01, 0.01, 0.01, 0.01)
    leader.database.write(GrantLease(1, 600))
    leader.run(22)
    assert leader.time.seconds() < 22 - 16 + 1


def test_a_pause_is_not_counted_although_no_tick_has_noticed_it():
    """After a pause, a peer's message may be handled before the overdue timer."""
    clock = Clock()
    time = WorkingTime(clock, election_timeout=1.0)
    time.start(after_outage=False)
    clock.advance(2.5)
    time.progressed(was_expected=True)
    assert time.proven() == LEAST_STEP_SECONDS


@pytest.mark.parametrize("commit", [0.01, 0.3, 0.6, 1.2])
def test_the_log_records_the_time_that_commits_take(commit):
    """A member that restarts knows the age of a lease only from the log."""
    leader = SlowLeader(commit)
    leader.database.write(GrantLease(1, 600))
    leader.run(100)
    assert 100 - 3.5 <= leader.leases.clock_ms / 1000 <= 100


@pytest.mark.parametrize(
    "commits", [(0.3,), (2.0,), (0.01,) * 5 + (0.9,), (2.5,) * 4 + (0.01,) * 4]
)
def test_the_log_never_makes_a_renewal_older_than_it_is(commits):
    leader = SlowLeader(*commits)
    leader.database.write(GrantLease(1, 600))
    lags = []  # of the recorded time behind the real one
    for _ in range(600):
        leader.run(TICK)
        lag = leader.clock.seconds() - leader.leases.clock_ms / 1000
        # What the log makes up for later is charged to a lease that was renewed then.
        assert max(lags, default=0) - lag < MAX_CLOCK_STEP_MS / 1000 + GRACE_SECONDS
        lags.append(lag)


@pytest.mark.parametrize("entry_seconds", [1.0, 2.5, 8.0])
def test_a_renewal_that_has_waited_for_a_long_entry_keeps_its_lease(entry_seconds):
    """
    A renewal that waits for a write which takes long to apply, such as a large
    deletion, does not cost its lease.  After a write that took 0.2 s or more, every
    lease lasts at least as long as that write took, within the same bounds as after an
    outage.
    """
    leader = SlowLeader(TICK / 2)
    leader.propose(GrantLease(1, 1))
    for _ in range(4):  # repeated long entries must not pass for slow commits
        leader.run(0.7)
        leader.commit_seconds = chain([entry_seconds - TICK / 2], cycle([TICK / 2]))
        leader.propose(RenewLease(99))
        leader.run(entry_seconds - TICK, is_applying=True)
        # The renewal has waited at its read barrier, so it is proposed only now.
        leader.run(3 * TICK)
        leader.propose(RenewLease(1))
        leader.run(2 * TICK)
        assert 1 in leader.leases.by_id
    leader.run(5)
    assert not leader.leases.by_id
