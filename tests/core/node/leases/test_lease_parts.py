"""The end of a lease with more keys than one revision may delete."""

import pytest

from kvdb.common.key_range import with_prefix
from kvdb.common.tasks import start
from kvdb.core.store.commands import (
    EndLease,
    GrantLease,
    OutcomeStatus,
    Put,
    Reason,
    RenewLease,
)
from kvdb.core.store.transaction import PutKey, Transaction
from tests.core.node.cluster import Cluster
from tests.core.node.leases.writing import write
from tests.support.deletion_limits import limit_deletions
from tests.support.lease_ends import end_lease

LEASE = 7
PART = 3
KEYS = [b"/k/%02d" % number for number in range(4 * PART + 1)]
LONG = 3600
"""A TTL that no test reaches."""


@pytest.fixture
def cluster(monkeypatch):
    limit_deletions(monkeypatch.setattr, PART)
    cluster = Cluster(3, tick=0.1)
    cluster.leader()
    return cluster


def grant(cluster, ttl):
    """Grant the lease, attach `KEYS`, and return the revision after that."""
    write(cluster, GrantLease(LEASE, ttl))
    for key in reversed(KEYS):
        write(cluster, Put(key, b"v", lease=LEASE))
    return cluster.leader().store.revision


def left(node):
    return [key for key, _ in node.store.range(with_prefix(b"/k/"), len(KEYS))]


def has_ended(node):
    return not left(node) and LEASE not in node.store.leases.by_id


def test_an_expired_lease_ends_in_parts_in_the_order_of_its_keys(cluster):
    """
    A lease whose keys are within the size limit of a deletion ends at one revision, and
    a larger one in parts.  The revocation of a lease returns success only when all keys
    of the lease are gone.
    """
    before = grant(cluster, 10)
    cluster.until(lambda: all(map(has_ended, cluster.nodes())))
    parts = [
        [event.key for event in events]
        for _, events in cluster.leader().store.events(before)
    ]
    assert parts == [KEYS[n : n + PART] for n in range(0, len(KEYS), PART)]


@pytest.mark.parametrize("leads", [True, False])
@pytest.mark.parametrize("revocations", [1, 2])
def test_a_revocation_returns_when_all_keys_are_gone(cluster, leads, revocations):
    before = grant(cluster, LONG)
    node = next(node for node in cluster.nodes() if node.raft.leading == leads)
    ends = [
        start(end_lease(node, LEASE)).addCallback(
            lambda end: (end.status, has_ended(node))
        )
        for _ in range(revocations)
    ]
    for end in ends:
        assert cluster.result(end) == (OutcomeStatus.DONE, True)
    assert node.store.revision == before + 5


def test_an_ending_lease_is_not_renewed_granted_or_attached_to(cluster):
    """
    A lease that has begun to end cannot be renewed and accepts no keys.  An ending
    lease always ends completely, even if the leader changes or all members restart.
    """
    grant(cluster, LONG)
    leader = cluster.leader()
    # Proposed together, so that the leader cannot end the rest in between, and in a
    # way in which the renewal does not go first.
    writes = [
        leader.write_together([command])
        for command in (
            EndLease(LEASE),
            RenewLease(LEASE),
            Put(b"/new", b"v", lease=LEASE),
            Transaction(success=[PutKey(b"/new", b"v", LEASE)]),
            GrantLease(LEASE, LONG),
            Put(KEYS[-1], b"detached"),
        )
    ]
    ended, renewed, put, transacted, granted, _ = map(cluster.result, writes)
    assert ended.status is OutcomeStatus.UNFINISHED
    assert renewed.status is OutcomeStatus.NOT_FOUND
    assert put.reason is transacted.reason is Reason.NO_LEASE
    assert granted.reason is Reason.LEASE_EXISTS
    cluster.until(lambda: LEASE not in leader.store.leases.by_id)
    assert left(leader) == KEYS[-1:]
    assert leader.store.get(b"/new") is None


@pytest.mark.parametrize("all_restart", [False, True])
def test_the_next_leader_finishes_the_end(cluster, all_restart):
    """Nobody repeats the revocation, and the TTL is far from over."""
    before = grant(cluster, LONG)
    leader = cluster.leader()
    outcome = cluster.result(leader.write(EndLease(LEASE)))
    assert outcome.status is OutcomeStatus.UNFINISHED
    assert left(leader)
    for machine in cluster.machines.values():
        if all_restart or machine.node is leader:
            machine.crash()
            if all_restart:
                machine.start()
    assert all(node.store.revision < before + 5 for node in cluster.nodes())
    cluster.until(
        lambda: all(node.store.revision == before + 5 for node in cluster.nodes())
    )
    assert all(map(has_ended, cluster.nodes()))
    assert len(cluster.nodes()) == (3 if all_restart else 2)
