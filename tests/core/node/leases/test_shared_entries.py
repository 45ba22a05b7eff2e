"""The ends of small leases share log entries."""

import random

import pytest
from twisted.internet.defer import Deferred, fail, gatherResults

from kvdb.core.database import NoSpace
from kvdb.core.node.leases import lease_expiry
from kvdb.core.node.leases.lease_expiry import MAX_ENTRY_KEYS, SMALL_LEASE_KEYS
from kvdb.core.store import store as store_module
from kvdb.core.store import transactor
from kvdb.core.store.applying import preparation
from kvdb.core.store.codecs.command_codec import decode_command, split_commands
from kvdb.core.store.commands import EndLease, GrantLease, Put, RenewLease
from kvdb.core.store.engine.memory import MemoryEngines
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import PutKey, Transaction
from tests.core.node.cluster import Cluster
from tests.core.node.full_disk import fill_disk
from tests.support.deletion_limits import limit_deletions
from tests.support.entries import bootstrap, do, together

TTL = 2


@pytest.fixture
def cluster():
    cluster = Cluster(1, tick=0.1)
    cluster.leader()
    return cluster


@pytest.fixture
def entries(monkeypatch):
    """The commands of each applied entry that ends a lease."""
    found, prepare = [], store_module.prepare

    def record(entry, *arguments):
        commands = [decode_command(data)[1] for data in split_commands(entry.data)]
        if any(isinstance(one, EndLease) for one in commands):
            found.append(commands)
        return prepare(entry, *arguments)

    monkeypatch.setattr(store_module, "prepare", record)
    return found


def with_keys(lease, count, value=b""):
    puts = [PutKey(b"/%d/%d" % (lease, n), value, lease) for n in range(count)]
    return [GrantLease(lease, TTL), Transaction(success=puts)]


def write_all(cluster, commands):
    cluster.result(gatherResults([cluster.leader().write(one) for one in commands]))


def expire(cluster):
    cluster.until(lambda: not cluster.leader().store.leases.by_id)


def order_of(entries):
    return [end.lease_id for ends in entries for end in ends]


@pytest.mark.parametrize(
    ("keys", "value_bytes", "most"),
    [(0, 0, 125), (1, 0, 125), (10, 0, 13), (1, 50 << 10, 5)],
)
def test_keys_and_values_bound_an_entry(
    cluster, entries, monkeypatch, keys, value_bytes, most
):
    monkeypatch.setattr(lease_expiry, "MAX_ENDED_PER_TICK", 1000)
    leases, value = range(1, 3 * most), bytes(value_bytes)
    write_all(cluster, [x for one in leases for x in with_keys(one, keys, value)])
    expire(cluster)
    assert sorted(order_of(entries)) == list(leases)
    assert max(map(len, entries)) == most
    assert len(entries) <= 4


def test_an_entry_holds_what_one_turn_has_counted(cluster, entries, monkeypatch):
    write_all(cluster, [GrantLease(one, TTL) for one in range(1, MAX_ENTRY_KEYS)])
    count = Store.keys_of_lease

    def count_slowly(*arguments):
        cluster.clock.rightNow += 0.004
        return count(*arguments)

    monkeypatch.setattr(Store, "keys_of_lease", count_slowly)
    expire(cluster)
    assert 1 < max(map(len, entries)) <= 6


@pytest.mark.parametrize("value_bytes", [1, 200, 100 << 10])
def test_a_lease_with_few_keys_never_waits_for_large_ones(
    cluster, entries, monkeypatch, value_bytes
):
    monkeypatch.setattr(lease_expiry, "MAX_ENDING_KEYS", 20)
    large = [x for one in range(1, 11) for x in with_keys(one, 20)]
    write_all(cluster, [*large, *with_keys(99, SMALL_LEASE_KEYS, bytes(value_bytes))])
    expire(cluster)
    assert order_of(entries).index(99) == 0


def test_small_leases_pass_any_number_of_large_ones(cluster, monkeypatch):
    """The end of a large lease is in flight all the time, and keeps the store busy."""
    monkeypatch.setattr(lease_expiry, "MAX_ENDED_PER_TICK", 2)
    node = cluster.leader()
    large = [x for one in range(1, 61) for x in with_keys(one, SMALL_LEASE_KEYS + 1)]
    write_all(cluster, [*large, *(GrantLease(one, TTL) for one in range(61, 68))])
    expiry, write = node.lease_expiry, node.lease_expiry.write

    def hold_large(command):
        is_large = isinstance(command, EndLease) and command.lease_id <= 60
        return Deferred() if is_large else write(command)

    expiry.write, expiry.is_store_busy = hold_large, lambda: True
    cluster.until(lambda: len(node.store.leases.by_id) == 60, TTL + 1)


def test_a_lock_does_not_wait_for_keys_with_the_same_ttl(cluster, entries):
    """
    A lock does not wait for keys that were put with a `ttl`, and a lease with at most
    10 keys does not wait for larger ones, whatever its values.
    """
    puts = [Put(b"/%d" % one, b"", lease=one, ttl=TTL) for one in range(1, 1001)]
    write_all(cluster, [*puts, *with_keys(2000, 1)])
    expire(cluster)
    assert order_of(entries).index(2000) <= 1


def test_each_end_of_an_entry_fits_a_full_disk(cluster, entries, monkeypatch):
    """Each lease has too many keys for one revision, and so ends in several parts."""
    monkeypatch.setattr(transactor, "MAX_CHANGED_KEYS", 4)
    node = cluster.leader()
    for lease in 1, 2, 3:
        puts = [Put(b"/%d/%d" % (lease, n), b"", lease=lease) for n in range(10)]
        write_all(cluster, [GrantLease(lease, 60), *puts])
    before = node.store.revision
    fill_disk(cluster, node)
    cluster.run(60)
    expire(cluster)
    assert len(entries[0]) == 3
    assert all(end.is_short_of_space for ends in entries for end in ends)
    assert node.store.revision == before + 3 * 3
    # A refusal of a later part must hold up no other lease.
    assert {len(ends) for ends in entries[1:]} == {1}


def test_all_ends_of_a_refused_entry_are_proposed_again(cluster, entries):
    write_all(cluster, [GrantLease(one, TTL) for one in (1, 2, 3)])
    expiry = cluster.leader().lease_expiry
    write_together = expiry.write_together

    def refuse_once(_):
        expiry.write_together = write_together
        return fail(NoSpace("the disk is full"))

    expiry.write_together = refuse_once
    expire(cluster)
    assert expiry.write_together is write_together
    assert sorted(order_of(entries)) == [1, 2, 3]


@pytest.mark.parametrize("seed", range(30))
def test_plans_do_not_change_what_an_entry_does(seed, monkeypatch):
    """Earlier releases apply such an entry without plans."""
    limit_deletions(monkeypatch.setattr, 3)

    def apply():
        source, store = random.Random(seed), Store.open(MemoryEngines())
        bootstrap(store)
        for lease in range(1, 9):
            do(store, Put(b"/%d" % lease, b"v", lease=lease, ttl=TTL))
            for _ in range(source.choice([0, 0, 1, 5])):
                do(store, Put(b"/%d" % source.randrange(20), b"w", lease=lease))
        renewed = {n: one.renewed_index for n, one in store.leases.by_id.items()}
        do(store, RenewLease(1))
        store.time_limit = lambda: lambda: seed % 2 == 0  # a pause wherever it may be
        settled = []
        for _ in range(4):
            choose = source.choice([source.sample, source.choices])
            ends = [EndLease(n, renewed.get(n, 0)) for n in choose(range(1, 10), k=4)]
            entry = together(store.applied_index + 1, *ends)
            while store.applied_index < entry.index:
                settled += store.apply([entry])
        while not store.rolling_hash.hashes:
            do(store, None)
        pairs = list(store.engine.scan(b"", b"\xff"))
        return settled, pairs, store.rolling_hash.hashes, list(store.leases.abandoned)

    planned = apply()
    monkeypatch.setattr(preparation, "_ends_of_different_leases", lambda _: [])
    assert planned == apply()
