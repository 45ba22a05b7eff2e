"""A cluster keeps only the newest abandoned leases, and ends no other lease early."""

from __future__ import annotations

import pytest

from kvdb.common.key_range import one_key, with_prefix
from kvdb.core.node.leases import lease_expiry
from kvdb.core.store import leases
from kvdb.core.store.applying.removal import PREPARED_FROM_KEYS
from kvdb.core.store.commands import (
    Delete,
    EndLease,
    ForgetLeases,
    GrantLease,
    OutcomeStatus,
    Put,
    Reason,
    RenewLease,
    RenewLeases,
)
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.leases import LeaseTable
from kvdb.core.store.releases import NEWEST
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from tests.core.node.cluster import Cluster
from tests.core.node.leases.writing import write
from tests.support.entries import bootstrap, do

DAY = 86_400
LEAVINGS = [
    Put(b"/k", b""),
    Put(b"/k", b"", lease=8, ttl=DAY),
    Delete(b"/k"),
    Transaction(success=[PutKey(b"/k", b"", 0)]),
    Transaction(success=[DeleteKeys(one_key(b"/k"))]),
]
CLAIMS = [
    RenewLease(7),
    RenewLeases((7,)),
    Put(b"/k", b"", lease=7),
    Put(b"/other", b"", lease=7),
    Transaction(success=[PutKey(b"/k", b"", 7)]),
]


@pytest.fixture
def store():
    """A store in which a put with a TTL has created lease 7 for the key `/k`."""
    store = Store.open(MemoryEngines())
    bootstrap(store)
    do(store, NEWEST)
    do(store, Put(b"/k", b"v", lease=7, ttl=DAY))
    return store


def is_forgotten(store):
    """Try to forget lease 7, and check that a restart would find the same leases."""
    do(store, ForgetLeases((7,)))
    loaded = LeaseTable.load(store.engine)
    assert loaded.by_id == store.leases.by_id
    assert set(loaded.abandoned) == set(store.leases.abandoned)
    return 7 not in store.leases.by_id


@pytest.mark.parametrize("leaving", LEAVINGS)
def test_a_lease_is_abandoned_when_its_key_leaves(store, leaving):
    do(store, Transaction(success=[PutKey(b"/k", b"keeps its lease", None)]))
    assert not is_forgotten(store)
    do(store, leaving)
    assert is_forgotten(store)


@pytest.mark.parametrize("claim", CLAIMS)
@pytest.mark.parametrize("has_left", [False, True])
def test_a_claim_on_its_way_saves_the_lease(store, claim, has_left):
    if has_left:
        do(store, Delete(b"/k"))
    do(store, claim)
    do(store, Transaction(success=[DeleteKeys(with_prefix(b"/"))]))
    assert not is_forgotten(store)


def test_a_granted_lease_with_the_same_id_is_never_forgotten(store):
    for command in Delete(b"/k"), EndLease(7), GrantLease(7, DAY):
        do(store, command)
    assert not is_forgotten(store)


def test_a_large_deletion_abandons_all_leases_but_the_one_it_claims(store):
    ids = range(100, 100 + PREPARED_FROM_KEYS)
    for one in ids:
        do(store, Put(b"/k%d" % one, b"", lease=one, ttl=DAY))
    steps = [PutKey(b"/a", b"", 7), DeleteKeys(with_prefix(b"/k"))]
    do(store, Transaction(success=steps))
    assert not is_forgotten(store)
    assert set(store.leases.abandoned) == set(ids)


@pytest.mark.parametrize("limit", [1, 2, 10])
def test_pages_of_leases_cross_the_lists_of_ids(store, limit):
    ids = [7, (1 << 56) - 1, 1 << 56, (1 << 56) + 1, 5 << 56, (1 << 63) - 1]
    do(store, *(GrantLease(one, DAY) for one in (9, *ids[:0:-1])), EndLease(9))
    for table in store.leases, LeaseTable.load(store.engine):
        for start in 0, *ids, 2 << 56, 1 << 64:
            wanted = [one for one in ids if one >= start][:limit]
            assert [one.id for one in table.page(start, limit)] == wanted


def test_a_restart_keeps_the_order(store):
    for one in 9, 3, 5:
        do(store, Put(b"/k", b"", lease=one, ttl=DAY))
    assert list(LeaseTable.load(store.engine).abandoned) == [7, 9, 3]


def test_a_put_that_gets_no_lease_changes_nothing_and_may_be_retried(
    store, monkeypatch
):
    monkeypatch.setattr(leases, "MAX_LEASES", 1)
    put = Put(b"/new", b"", idempotency_key=b"x", lease=8, ttl=DAY)
    assert do(store, put)[0].reason is Reason.TOO_MANY_LEASES
    assert store.get(b"/new") is None
    rewrite = Put(b"/k", b"", lease=8, ttl=DAY)  # its old lease stays until it ends
    assert do(store, rewrite)[0].reason is Reason.TOO_MANY_LEASES
    do(store, EndLease(7))
    assert do(store, put)[0].status is OutcomeStatus.DONE


def test_the_oldest_end_first_whoever_leads(monkeypatch):
    """
    Rewriting keys with `ttl` does not use up the leases.  Only the oldest abandoned
    leases end early, and never one that a client renews or attaches a key to at that
    moment.
    """
    monkeypatch.setattr(lease_expiry, "MAX_ABANDONED_LEASES", 5)
    monkeypatch.setattr(lease_expiry, "MAX_FORGOTTEN_AT_ONCE", 2)
    cluster = Cluster(3, tick=0.1)
    write(cluster, NEWEST)
    write(cluster, GrantLease(100, DAY))
    for one in range(30, 0, -1):
        write(cluster, Put(b"/k", b"", lease=one, ttl=DAY))
        if one == 15:
            cluster.result(cluster.leader().transfer_leadership(None))
    stores = [node.store for node in cluster.nodes()]
    kept = {100, 1, 2, 3, 4, 5, 6}
    cluster.until(lambda: all(set(one.leases.by_id) == kept for one in stores), 1)
    assert stores[0].get(b"/k").lease == 1
