"""Leases end in time, and never early."""

from __future__ import annotations

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvdb.core.database import Unavailable
from kvdb.core.node.leases.lease_expiry import (
    CLOCK_SECONDS,
    GRACE_SECONDS,
    LEASE_POLL_SECONDS,
    SMALL_LEASE_KEYS,
)
from kvdb.core.raft.messages import Entry
from kvdb.core.store.codecs.command_codec import encode_command, join_commands
from kvdb.core.store.commands import (
    AdvanceLeaseClock,
    Command,
    EndLease,
    GrantLease,
    Outcome,
    OutcomeStatus,
    Put,
    RenewLease,
)
from kvdb.core.store.leases import MAX_CLOCK_STEP_MS
from tests.core.node.cluster import Cluster
from tests.core.node.leases.writing import write
from tests.support.local_database import LocalDatabase

TTL = 10
LATE = GRACE_SECONDS + 0.5
"""How much longer than its time a lease may last while there is a leader."""


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster(3, tick=0.1)
    cluster.leader()
    return cluster


def grant(cluster: Cluster, ttl: int = TTL) -> None:
    """Grant lease 7, and attach a key."""
    write(cluster, GrantLease(7, ttl))
    write(cluster, Put(b"/k", b"v", lease=7))


def key_ends(cluster: Cluster, after: float, late: float = LATE) -> None:
    """The key is deleted between `after` seconds from now and `late` later."""
    began = cluster.clock.seconds()
    node = cluster.leader()
    cluster.until(lambda: node.store.get(b"/k") is None, after + 3 * late + 10)
    lasted = cluster.clock.seconds() - began
    assert after <= lasted <= after + late, lasted
    assert not node.store.leases.by_id


def test_a_lease_ends_in_time(cluster: Cluster) -> None:
    """
    If leases with thousands of keys in all expire together, those with more than 10
    keys end one after the other, as fast as their keys can be deleted.
    """
    grant(cluster)
    left = cluster.leader().seconds_left(7) or 0
    assert TTL - 1 < left <= TTL
    key_ends(cluster, TTL)


@pytest.mark.slow
def test_a_renewal_counts_from_when_it_is_applied(cluster: Cluster) -> None:
    grant(cluster)
    follower = next(node for node in cluster.nodes() if not node.raft.leading)
    for _ in range(4):
        cluster.run(TTL - 1)
        write(cluster, RenewLease(7), follower)
    key_ends(cluster, TTL)


def test_a_renewal_on_its_way_saves_the_lease(cluster: Cluster) -> None:
    """The leader decides to end a lease while its renewal is in the log."""
    grant(cluster)
    leader = cluster.leader()
    renewed_index = leader.store.leases.by_id[7].renewed_index
    renewed = leader.write(RenewLease(7))
    ended = leader.write(EndLease(7, renewed_index))
    assert cluster.result(renewed).status is OutcomeStatus.DONE
    assert cluster.result(ended).status is OutcomeStatus.CONDITION_FAILED
    key_ends(cluster, TTL)


@pytest.mark.parametrize("keys", [1, SMALL_LEASE_KEYS + 1])
def test_a_renewal_that_overtakes_the_proposed_end_saves_the_lease(
    cluster: Cluster, keys: int
) -> None:
    """Small and large leases are ended by different code."""
    write(cluster, GrantLease(7, 2))
    for number in range(keys):
        write(cluster, Put(b"/%d" % number, b"v", lease=7))
    leader, ends = cluster.leader(), []

    def renew_first(command: Command) -> Deferred[Outcome]:
        if not isinstance(command, EndLease):
            return leader.write(command)
        leader.write(RenewLease(7))
        return leader.write(command).addCallback(lambda end: ends.append(end) or end)

    leader.lease_expiry.write = renew_first
    cluster.until(lambda: bool(ends))
    assert ends[0].status is OutcomeStatus.CONDITION_FAILED
    assert leader.store.get(b"/0") is not None


def test_a_new_leader_knows_the_renewals(cluster: Cluster) -> None:
    """Fault in etcd (#13508): every leader change resets the time of all leases."""
    grant(cluster)
    cluster.run(TTL / 2)
    leader = cluster.leader()
    cluster.machines[leader.raft.node_id].crash()
    cluster.leader()
    began = cluster.clock.seconds()
    cluster.until(lambda: cluster.leader().store.get(b"/k") is None, 2 * TTL)
    assert cluster.clock.seconds() - began <= TTL / 2 + LATE


def test_without_a_leader_no_lease_ends(cluster: Cluster) -> None:
    grant(cluster)
    cluster.run(1)
    for a in cluster.machines:
        for b in cluster.machines:
            cluster.cut.add((a, b))
    cluster.run(3 * TTL)
    assert all(node.store.get(b"/k") is not None for node in cluster.nodes())
    cluster.cut.clear()
    cluster.until(lambda: all(not node.store.leases.by_id for node in cluster.nodes()))


@pytest.mark.slow
@pytest.mark.parametrize("ttl", [TTL, 120])
def test_a_restart_of_all_members_delays_a_lease_little(
    cluster: Cluster, ttl: int
) -> None:
    grant(cluster, ttl)
    cluster.run(ttl / 2)
    for machine in cluster.machines.values():
        machine.crash()
    for machine in cluster.machines.values():
        machine.start()
    cluster.leader()
    key_ends(cluster, ttl / 2 - 5, late=MAX_CLOCK_STEP_MS / 1000 + CLOCK_SECONDS + 6)


def test_the_clock_of_leases_counts_no_second_twice() -> None:
    """What a deposed leader has counted is not added by its successor."""
    cluster = Cluster(3, tick=0.1)
    leader = cluster.leader()
    grant(cluster)
    term = leader.raft.core.term
    before = leader.store.leases.clock_ms
    stale = cluster.result(leader.write(AdvanceLeaseClock(term - 1, 1000)))
    assert stale.status is OutcomeStatus.CONDITION_FAILED
    done = cluster.result(leader.write(AdvanceLeaseClock(term, 10**9)))
    assert done.status is OutcomeStatus.DONE
    assert leader.store.leases.clock_ms - before <= MAX_CLOCK_STEP_MS + 2000


def test_many_leases_end_together(cluster: Cluster) -> None:
    leader = cluster.leader()
    granted = [leader.write(GrantLease(number, 2)) for number in range(1, 501)]
    for one in granted:
        cluster.result(one)
    cluster.run(2 + LATE + 1)
    assert all(not node.store.leases.by_id for node in cluster.nodes())
    for node in cluster.nodes():
        expiry = node.lease_expiry
        assert not expiry._due and not expiry._heap and not expiry._next_check


@pytest.mark.slow
def test_renewed_leases_do_not_delay_the_end_of_others(cluster: Cluster) -> None:
    leader = cluster.leader()
    many = range(100, 3100)
    for one in [leader.write(GrantLease(number, TTL)) for number in many]:
        cluster.result(one)
    cluster.run(TTL - 2)
    for one in [leader.write(RenewLease(number)) for number in many]:
        cluster.result(one)
    grant(cluster, 3)
    began = cluster.clock.seconds()
    cluster.until(lambda: leader.store.get(b"/k") is None, 20)
    assert 3 <= cluster.clock.seconds() - began <= 3 + LATE
    assert len(leader.store.leases.by_id) == len(many)


class Leader:
    """A single store, in which leases end."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.database = LocalDatabase(self.clock)
        self.database.write(GrantLease(7, TTL))

    def apply(self, *commands: Command) -> None:
        """Apply an entry for each command, all in one turn."""
        store = self.database.store
        store.apply(
            [
                Entry(1, index, data=join_commands([encode_command(1, 1, 0, command)]))
                for index, command in enumerate(commands, store.applied_index + 1)
            ]
        )
        self.database.lease_expiry.applied()

    def has_lease_after(self, seconds: float) -> bool:
        self.clock.advance(seconds)
        self.database.lease_expiry.ticked(1)
        return 7 in self.database.store.leases.by_id


def test_a_client_may_count_from_a_late_response() -> None:
    leader = Leader()
    has_lease = leader.has_lease_after(TTL + GRACE_SECONDS - 0.1)
    assert has_lease
    has_lease = leader.has_lease_after(0.1)
    assert not has_lease


def test_an_end_that_failed_is_proposed_again() -> None:
    leader = Leader()
    leader.database.failure = Unavailable("there is no space")
    has_lease = leader.has_lease_after(TTL + GRACE_SECONDS)
    assert has_lease
    leader.database.failure = None
    has_lease = leader.has_lease_after(0.1)
    assert not has_lease


def test_a_lease_granted_again_lasts_for_its_whole_time() -> None:
    """A member that applies several entries at once sees only the second lease."""
    leader = Leader()
    leader.clock.advance(TTL - 1)
    leader.apply(EndLease(7), GrantLease(7, TTL))
    has_lease = leader.has_lease_after(TTL)
    assert has_lease
    has_lease = leader.has_lease_after(GRACE_SECONDS)
    assert not has_lease


def test_a_slow_commit_takes_no_time_from_a_lease() -> None:
    """
    While a renewal waits to be committed, the leader records that time passes.  All of
    it is applied at once, when the client gets its response.
    """
    leader = Leader()
    expiry, write = leader.database.lease_expiry, leader.database.write
    proposed: list[Command] = [RenewLease(7)]

    def propose(command: Command) -> Deferred[Outcome]:
        proposed.append(command)
        return Deferred()

    expiry.write = propose
    for _ in range(49):
        leader.clock.advance(0.1)
        expiry.ticked(1)
    assert len(proposed) > 1
    leader.apply(*proposed)
    expiry.write = write
    has_lease = leader.has_lease_after(TTL)
    assert has_lease


def test_a_lease_does_not_last_longer_as_its_renewal_is_replayed() -> None:
    """A member that starts applies in a moment what took minutes, in several turns."""
    leader = Leader()
    leader.apply(GrantLease(8, 600))
    for _ in range(200):
        leader.apply(AdvanceLeaseClock(1, 3000))
    leader.has_lease_after(LEASE_POLL_SECONDS)
    leader.has_lease_after(MAX_CLOCK_STEP_MS / 1000 + GRACE_SECONDS)
    assert not leader.database.store.leases.by_id


def test_leases_that_have_ended_take_up_no_memory() -> None:
    """Fault in etcd (#11731): followers keep memory for leases that have ended."""
    leader = Leader()
    for number in range(100):
        leader.apply(GrantLease(8 + number, 10**6))
        leader.apply(EndLease(8 + number))
    leader.has_lease_after(LEASE_POLL_SECONDS)
    leader.has_lease_after(0)
    assert not leader.database.lease_expiry._heap
