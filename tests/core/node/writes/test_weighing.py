"""A deletion takes as much of the window as the keys that it deletes."""

from itertools import count

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvdb.api.queries.deletion import finish_lease
from kvdb.common.key_range import one_key, with_prefix
from kvdb.common.tasks import start, wait_for
from kvdb.core.database import OutcomeUnknown
from kvdb.core.node.writes.weighing import ALWAYS_WEIGHED_WORK, Weighing
from kvdb.core.node.writes.write_kinds import OPERATION_WORK, needs_weighing
from kvdb.core.store.applying.dry_run import MAX_SKIPPED_RECORDS
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.commands import (
    Delete,
    EndLease,
    GrantLease,
    OutcomeStatus,
    Put,
    RenewLease,
)
from kvdb.core.store.engine.base import never_over
from kvdb.core.store.engine.memory import MemoryEngine, MemoryEngines
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import (
    Compare,
    DeleteKeys,
    PutKey,
    Relation,
    Target,
    Transaction,
)
from kvdb.tools.offline.directory import real_disk
from simulation.engine import RECORDS_PER_BLOCK
from tests.core.node.cluster import Cluster
from tests.simulation.stable import cluster_of
from tests.support.local_database import LocalDatabase

KEY_WORK = OPERATION_WORK + RECORD.size


def filling(lease, keys, value=b""):
    """The commands that give `lease` so many keys, under a prefix of its own."""
    puts = [PutKey(b"/%d/%d" % (lease, n), value, lease) for n in range(keys)]
    return GrantLease(lease, 600), Transaction(success=puts)


def deletion(lease):
    return Transaction(success=[DeleteKeys(with_prefix(b"/%d/" % lease))])


def guarded(version, success=(), failure=()):
    compare = Compare(one_key(b"/1/0"), Target.VERSION, Relation.EQUAL, version)
    return Transaction([compare], success, failure)


def store_with(*commands):
    database = LocalDatabase()
    for command in commands:
        database.write(command)
    return database.store


def uncached_store_with(*commands):
    engines = MemoryEngines()
    database = LocalDatabase(store=Store.open(engines))
    for command in commands:
        database.write(command)
    return Store.open(engines)


def weight_of(store, command, window=0.0):
    return Weighing(store, Clock(), command).advance(window, never_over)


@pytest.mark.parametrize(
    ("command", "keys"),
    [
        (EndLease(1), 100),
        (EndLease(3), 0),
        (Delete(b"/1/0"), 1),
        (Delete(b"/missing"), 0),
        (deletion(2), 700),
        (Transaction(ended_lease=1), 100),
        (Transaction(success=[*deletion(1).success, *deletion(2).success]), 800),
        (Transaction(success=[DeleteKeys(one_key(b"/1/%d" % n)) for n in (1, 2)]), 2),
        (guarded(1, [PutKey(b"/log", b""), deletion(1)], [deletion(2)]), 100),
        (guarded(0, [deletion(1)], [deletion(2)]), 700),
        (
            Transaction([Compare(with_prefix(b"/2/"), Target.MOD, Relation.LESS, 9)]),
            700,
        ),
    ],
)
def test_a_command_weighs_the_keys_and_values_that_it_touches(command, keys):
    store = store_with(*filling(1, 100, bytes(50)), *filling(2, 700, bytes(50)))
    before = dict(store.engine.scan(b"", b"\xff"))
    assert needs_weighing(command)
    assert weight_of(store, command) == keys * (KEY_WORK + 50)
    assert dict(store.engine.scan(b"", b"\xff")) == before


@pytest.mark.parametrize(
    "named",
    [
        Delete(b"/1/0"),
        guarded(1, [DeleteKeys(one_key(b"/1/0"))]),
        Transaction(success=[DeleteKeys(one_key(key)) for key in (b"/none", b"/1/0")]),
    ],
)
def test_the_deletion_of_a_named_key_need_not_read_its_record_again_when_applied(named):
    store = uncached_store_with(*filling(1, 1))
    assert not store.is_quick_to_read(b"/1/0")
    assert weight_of(store, named) == KEY_WORK
    assert store.is_quick_to_read(b"/1/0")


@pytest.mark.parametrize("command", [EndLease(1), deletion(1)])
@pytest.mark.parametrize("window", [1.0, 2 * ALWAYS_WEIGHED_WORK])
def test_weighing_ends_once_the_window_is_full(command, window):
    weight = weight_of(store_with(*filling(1, 10_000)), command, window)
    assert 1 <= weight / max(window, ALWAYS_WEIGHED_WORK) < 1.1


NAMES = [b"/1/%d" % n for n in range(60)]
EXIST = [Compare(one_key(key), Target.VERSION, Relation.GREATER, 0) for key in NAMES]
MISSING = [Compare(one_key(key), Target.VERSION, Relation.EQUAL, 0) for key in NAMES]
DELETE_OTHER = DeleteKeys(one_key(b"/2/0"))
READING_MANY_RECORDS = {
    "compares": Transaction(EXIST, [DELETE_OTHER]),
    "compares and a range": Transaction(EXIST, [deletion(2)]),
    "nested compares that fail": Transaction(
        success=[DELETE_OTHER, *(Transaction([one]) for one in MISSING)]
    ),
    "puts that keep a lease": Transaction(
        success=[DELETE_OTHER, *(PutKey(key, b"", None) for key in NAMES)]
    ),
    "deletions": Transaction(success=[DeleteKeys(one_key(key)) for key in NAMES]),
    "the end of a lease": EndLease(1),
    "a transaction that ends a lease": Transaction(ended_lease=1),
}


@pytest.mark.parametrize("name", READING_MANY_RECORDS)
def test_weighing_can_pause_between_reads_from_a_slow_disk(monkeypatch, name):
    command = READING_MANY_RECORDS[name]
    store = uncached_store_with(*filling(1, len(NAMES)), *filling(2, 1))
    slices, get = [[]], MemoryEngine.get
    monkeypatch.setattr(
        MemoryEngine, "get", lambda own, key: slices[-1].append(key) or get(own, key)
    )
    weighing = Weighing(store, Clock(), command)
    while (weight := weighing.advance(0.0, lambda: bool(slices[-1]))) is None:
        slices.append([])
    assert 1 <= max(map(len, slices)) <= 2
    assert weight == weight_of(store, command) > 0


def test_weighing_continues_after_the_store_has_changed():
    database = LocalDatabase()
    for command in filling(1, 100, bytes(500)):
        database.write(command)
    weighing = Weighing(database.store, Clock(), EndLease(1))
    assert weighing.advance(0.0, lambda: True) is None
    database.write(EndLease(1))
    assert 0 < weighing.advance(0.0, never_over) < 100 * KEY_WORK


def test_weighing_does_not_pass_over_all_keys_of_a_prefix_that_was_emptied(tmp_path):
    store = Store.open(real_disk().engines(str(tmp_path)))
    try:
        for lease, keys in (1, MAX_SKIPPED_RECORDS + 2), (2, 100):
            store.engine.write({b"k/%d/%d" % (lease, n): None for n in range(keys)})
        assert weight_of(store, deletion(1)) == ALWAYS_WEIGHED_WORK
        assert weight_of(store, deletion(2)) == 0
        assert not store.engine.damage.reason
    finally:
        store.close()


def write(node, command):
    done = Deferred()
    node.write_for(command, done)
    return done


@pytest.mark.parametrize("is_leader", [True, False])
def test_weighing_in_slices_keeps_the_order_of_writes(monkeypatch, is_leader):
    cluster = Cluster(3)
    leader = cluster.leader()
    node = leader if is_leader else cluster.node(leader.raft.node_id % 3 + 1)
    for command in *filling(1, 500, bytes(99)), *filling(2, 500, bytes(99)):
        cluster.result(node.write(command))
    checks = count()
    monkeypatch.setattr(
        "kvdb.core.node.writes.proposals.time_limit",
        lambda _: lambda: next(checks) % 3 == 2,
    )
    commands = EndLease(1), Put(b"/a", b""), deletion(2), Put(b"/2/0", b"")
    outcomes = [cluster.result(one) for one in [write(node, one) for one in commands]]
    first = outcomes[0].revision
    assert [one.revision for one in outcomes] == [first + n for n in range(4)]
    assert next(checks) > 30


def test_a_deletion_that_is_never_proposed_is_never_weighed(monkeypatch):
    cluster = Cluster(3)
    leader = cluster.leader()
    for command in filling(1, 1000):
        assert cluster.result(leader.write(command)).status is OutcomeStatus.DONE
    cluster.isolate(leader.raft.node_id)
    scans, scan = [], MemoryEngine.try_scan
    monkeypatch.setattr(
        MemoryEngine, "try_scan", lambda *given: scans.append(1) or scan(*given)
    )
    writes = [write(leader, deletion(1)) for _ in range(100)]
    errors = []
    for one in writes:
        one.addErrback(lambda failure: errors.append(failure.type))
    cluster.until(lambda: len(errors) == len(writes))
    assert 0 < len(scans) == errors.count(OutcomeUnknown) < 30


def end_in_transaction(node, lease):
    async def end():
        await wait_for(write(node, Transaction(ended_lease=lease)))
        await finish_lease(node, lease)

    return start(end())


def revoke(node, lease):
    return write(node, EndLease(lease))


def delete_prefix(node, lease):
    return write(node, guarded(1, failure=[deletion(lease)]))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("delete", "where"),
    [
        (revoke, "leader"),
        (revoke, "all"),
        (delete_prefix, "follower"),
        (end_in_transaction, "all"),
    ],
)
def test_a_renewal_overtakes_a_burst_of_deletions(delete, where):
    """A renewal overtakes a burst of revocations, or of deletions of ranges."""
    cluster, leader = cluster_of(1, 3)
    timeline, machines = cluster.timeline, list(cluster.machines.values())
    follower = cluster.machines[leader.node_id % 3 + 1]
    targets = {"leader": [leader], "follower": [follower], "all": machines}[where]
    leases, done, waits = range(2, 26), [], []
    leader.node.write(GrantLease(99, 60))
    for lease in leases:
        for command in filling(lease, 1000):
            leader.node.write(command)
    cluster.run(timeline.now + 2.0)
    # A deletion now takes 0.1 s.  Only that of a lease reads each key by itself.
    seconds = 0.0001 * (RECORDS_PER_BLOCK if delete is delete_prefix else 1)
    for machine in machines:
        machine.reactor.blocks, machine.read_seconds = True, seconds

    def ask(node, lease):
        delete(node, lease).addBoth(done.append)

    def renew(node, sent):
        node.write(RenewLease(99)).addCallback(
            lambda _: waits.append(timeline.now - sent)
        )

    for lease in leases:
        machine = targets[lease % len(targets)]
        machine.reactor.arrange(ask, machine.node, lease)
    for _ in range(30):
        cluster.run(timeline.now + 0.2)
        leader.reactor.arrange(renew, leader.node, timeline.now)
    cluster.run(timeline.now + 1.0)
    assert len(waits) == 30 and max(waits) < 0.8, "the burst takes 2.4 s"
    assert len(done) == len(leases)
    assert not [one for one in done if isinstance(one, Failure)]
    assert leader.node.store.count_changes()[1] == 1000 * len(leases)


@pytest.mark.slow
@pytest.mark.parametrize("unlock", [Delete(b"/1/0"), EndLease(1)])
def test_an_unlock_overtakes_more_revocations_than_fit_into_its_time(unlock):
    cluster, leader = cluster_of(1, 1)
    leases, done = range(2, 42), []
    for lease in 1, *leases:
        for command in filling(lease, 1 if lease == 1 else 1000):
            leader.node.write(command)
    cluster.run(cluster.timeline.now + 2.0)
    leader.reactor.blocks, leader.read_seconds = True, 0.0003

    def ask():
        for lease in leases:
            revoke(leader.node, lease).addErrback(lambda _: None)
        write(leader.node, unlock).addBoth(done.append)

    leader.reactor.arrange(ask)
    cluster.run_until(lambda: bool(done), 8.0)
    assert done[0].status is OutcomeStatus.DONE
    assert len(leader.node.store.leases.by_id) > len(leases) / 2
