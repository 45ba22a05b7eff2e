"""An entry may pause anywhere while it is prepared, and takes effect at once."""

from __future__ import annotations

import random
from itertools import count

import pytest
from attrs import astuple

from kvdb.common.key_range import ALL_KEYS, KeyRange, one_key, with_prefix
from kvdb.core.store import history, idempotency, rolling_hash, transactor
from kvdb.core.store.applying import pace, removal
from kvdb.core.store.applying.pace import finish
from kvdb.core.store.codecs.command_codec import UnknownCommand
from kvdb.core.store.commands import (
    Compact,
    Delete,
    EndLease,
    ForgetLeases,
    GrantLease,
    OutcomeStatus,
    Put,
    Reason,
    RecordVersion,
)
from kvdb.core.store.engine.memory import MemoryEngine, MemoryEngines
from kvdb.core.store.engine.rocks import RocksEngines
from kvdb.core.store.ranges import key_blocks, key_index, past_blocks
from kvdb.core.store.releases import NEWEST, NEWEST_STORED_VERSION
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import (
    Compare,
    DeleteKeys,
    PutKey,
    Relation,
    Target,
    Transaction,
)
from kvdb.core.wal.filesystem import RealFileSystem
from tests.core.wal.disk import AtOnce
from tests.support.entries import bootstrap, do, entry, together

KEYS = [b"%c%02d" % (letter, number) for letter in b"abc" for number in range(12)]


@pytest.fixture
def small_bounds(monkeypatch):
    monkeypatch.setattr(history, "MAX_WHOLE_EVENTS", 4)
    monkeypatch.setattr(history, "PART_EVENTS", 2)
    monkeypatch.setattr(history, "MARK_BYTES", 2000)
    monkeypatch.setattr(idempotency, "MAX_IDEMPOTENCY_KEYS", 3)
    monkeypatch.setattr(rolling_hash, "WINDOW_ENTRIES", 2)
    monkeypatch.setattr(key_blocks, "BLOCK_KEYS", 4)
    monkeypatch.setattr(key_index, "RECENT_CHANGES", 6)
    monkeypatch.setattr(past_blocks, "UNDONE_AT_ONCE", 1)
    monkeypatch.setattr(removal, "KEYS_AT_ONCE", 2)
    monkeypatch.setattr(removal, "PREPARED_FROM_KEYS", 5)
    monkeypatch.setattr(transactor, "MAX_DELETED_KEYS", 20)


def new_store(engines=None):
    store = Store.open(engines or MemoryEngines())
    bootstrap(store)
    return store


def pause_always(store):
    store.time_limit = lambda: lambda: True


def random_command(rng, revision):
    key, lease = rng.choice(KEYS), rng.choice([0, 1, 2])
    token = rng.choice([b"", b"", b"%d" % rng.randrange(6)])
    ranges = [
        rng.choice([with_prefix(one[:1]), KeyRange(one, None), one_key(one)])
        for one in rng.sample(KEYS, 3)
    ]
    value = bytes(rng.choice([1, 3000]))
    own = rng.randrange(10, 20)
    last = PutKey(b"z", value, rng.choice([0, own]))
    steps = [DeleteKeys(ranges[0]), DeleteKeys(ranges[1]), last]
    compare = Compare(ranges[2], Target.MOD, Relation.LESS, revision)
    fill = Transaction(
        success=[PutKey(one, value, lease) for one in rng.sample(KEYS, 15)]
    )
    return rng.choice(
        [
            Put(key, value),
            Put(key, value, idempotency_key=token, lease=lease),
            *[Put(key, value, lease=own, ttl=10)] * 4,
            ForgetLeases((own, own + 1)),
            Delete(key),
            GrantLease(lease or 1, 10),
            EndLease(lease or 1),
            Compact(rng.randint(1, revision)),
            Transaction([compare], rng.sample(steps, 2), rng.sample(steps, 3), token),
            Transaction(success=steps[:1], idempotency_key=token),
            fill,
            fill,
        ]
    )


def visible(store):
    """All that a reader can learn about the keys, now and one revision earlier."""
    view = store.open_range(max(store.revision - 1, store.compacted_revision))
    earlier = [(key, record) for key, record in view.scan(ALL_KEYS) if record]
    counted = finish(view.count(ALL_KEYS))
    view.close()
    assert counted == len(earlier)
    records = list(store.range(ALL_KEYS, 100))
    assert [store.get(key) for key in KEYS] == [dict(records).get(key) for key in KEYS]
    while (usage := store.usage(ALL_KEYS)) is None:
        pass
    assert usage.keys == len(records)
    assert usage.size == sum(len(key) + len(one.value) for key, one in records)
    leases = {one: store.keys_of_lease(one, b"", 100) for one in store.leases.by_id}
    assert set(store.leases.abandoned) == {
        one.id for one in store.leases.by_id.values() if one.abandoned_at
    }
    assert not any(leases[one] for one in store.leases.abandoned)
    leases = leases, {one.id: astuple(one) for one in store.leases.by_id.values()}
    events = list(store.events(max(store.compacted_revision, 1)))
    return store.revision, store.history_bytes(), records, earlier, leases, events


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "is_rocks"), [(1, False), (2, False), (3, False), (4, True)]
)
def test_pauses_change_nothing_and_show_no_half_entry(
    seed, is_rocks, small_bounds, monkeypatch, tmp_path
):
    rng = random.Random(seed)
    plain = new_store()
    store = new_store(
        RocksEngines(RealFileSystem(AtOnce()), str(tmp_path)) if is_rocks else None
    )
    store.time_limit = lambda: lambda: rng.random() < 0.3
    pauses = 0
    for _ in range(40):
        entries, outcomes, states = [], [], {plain.applied_index: visible(plain)}
        monkeypatch.setattr(transactor, "PREPARED_FROM_KEYS", 1000)
        for _ in range(rng.randint(1, 3)):
            many = rng.choice([1, 1, 4])
            commands = [random_command(rng, plain.revision) for _ in range(many)]
            entries.append(together(plain.applied_index + 1, *commands))
            outcomes += plain.apply(entries[-1:])
            states[plain.applied_index] = visible(plain)
        monkeypatch.setattr(transactor, "PREPARED_FROM_KEYS", 3)
        settled = []
        while rest := [one for one in entries if one.index > store.applied_index]:
            settled += store.apply(rest)
            pauses += store.is_preparing
            store.compact_slice(1)
            assert visible(store) == states[store.applied_index]
        assert settled == outcomes
    for one in plain, store:
        while one.compact_slice(1):
            pass
    assert pauses > 5
    assert store.digest() == plain.digest()
    assert store.rolling_hash.hashes == plain.rolling_hash.hashes
    assert store.deleted_bytes == plain.deleted_bytes
    assert store.take_joined() == plain.take_joined()
    store.close()


def test_the_next_entry_sees_a_prepared_deletion(small_bounds, monkeypatch):
    monkeypatch.setattr(transactor, "PREPARED_FROM_KEYS", 3)
    store = new_store()
    do(store, *[Put(key, b"old") for key in KEYS])
    deletion = Transaction(success=[DeleteKeys(with_prefix(b"a"))])
    index = store.applied_index
    entries = [together(index + 1, deletion), together(index + 2, Put(KEYS[0], b"new"))]
    while rest := [one for one in entries if one.index > store.applied_index]:
        store.apply(rest)
    assert store.get(KEYS[0]).version == 1


LONG_COMMANDS = {
    "puts": [Put(key, b"new") for key in KEYS],
    "retried puts": [Put(key, b"new", idempotency_key=key) for key in KEYS],
    "transaction": [Transaction(success=[PutKey(key, b"new") for key in KEYS])],
    "ranges": [Transaction(success=[DeleteKeys(with_prefix(key)) for key in KEYS])],
    "compares": [
        Transaction(
            [Compare(with_prefix(k), Target.VERSION, Relation.EQUAL, 1) for k in KEYS]
        )
    ],
    "lease": [EndLease(1)],
}


@pytest.mark.parametrize("name", LONG_COMMANDS)
def test_no_turn_waits_for_more_than_a_few_reads(name, monkeypatch):
    """
    While a write takes long to apply, the member answers its peers, probes and stale
    reads, which see the state before the write.  Later writes wait.
    """
    engines = MemoryEngines()
    do(new_store(engines), GrantLease(1, 10), *[Put(key, b"", lease=1) for key in KEYS])
    store, reads = Store.open(engines), []  # its caches are cold
    for method in "get", "get_many", "scan":
        real = getattr(MemoryEngine, method)

        def counted(engine, first, *rest, read=real):
            reads.extend(first if isinstance(first, list) else [first])
            return read(engine, first, *rest)

        monkeypatch.setattr(MemoryEngine, method, counted)
    store.time_limit = lambda: lambda: bool(reads)
    long = together(store.applied_index + 1, *LONG_COMMANDS[name])
    while store.applied_index < long.index:
        reads.clear()
        settled = store.apply([long])
        assert len(reads) <= pace.MAX_READS_AT_ONCE
    assert {outcome.status for _, _, outcome in settled} == {OutcomeStatus.DONE}


def test_a_snapshot_replaces_the_entry_that_is_being_prepared():
    leader, store = new_store(), new_store()
    puts = together(2, *[Put(key, b"") for key in KEYS])
    pause_always(store)
    assert store.apply([puts]) == []
    leader.apply([puts])
    snapshot, receiver = leader.open_snapshot(), store.receive_snapshot()
    for chunk in snapshot.chunks():
        receiver.write(chunk)
    receiver.finish()
    store.install(receiver)
    assert not store.is_preparing
    assert do(store, Delete(KEYS[0])) == do(leader, Delete(KEYS[0]))
    assert store.digest() == leader.digest()


def test_a_restart_finishes_the_sweep_of_a_large_revision(small_bounds):
    stores = new_store(), new_store()
    for store in stores:
        do(store, *[Put(key, b"") for key in KEYS[:20]])
        do(store, Transaction(success=[DeleteKeys(ALL_KEYS)]))
        do(store, Put(b"k", b""), Compact(store.revision + 1))
    whole, store = stores
    whole.compact_slice(1000)
    for slices in count(1):
        store = Store.open(store.engines)
        if not store.compact_slice(1):
            break
        assert slices < 50
    assert slices > 10
    assert store.digest() == whole.digest()


def test_the_higher_limits_wait_for_the_new_format(monkeypatch):
    monkeypatch.setattr(transactor, "MAX_CHANGED_KEYS", 5)
    store = new_store()
    store.format_version = 4
    do(store, *[Put(key, b"") for key in KEYS])
    deletion = Transaction(success=[DeleteKeys(ALL_KEYS)])
    refused, _, done = do(store, deletion, NEWEST, deletion)
    assert refused.reason is Reason.TOO_MANY_KEYS
    assert done.results == (1, len(KEYS))


def test_the_limit_on_bytes_counts_keys_and_values(monkeypatch):
    store = new_store()
    do(store, *[Put(key, b"value") for key in KEYS])
    deletion = Transaction(success=[DeleteKeys(ALL_KEYS)])
    before_last = (len(KEYS) - 1) * len(b"a00value")
    for limit, status in (-1, OutcomeStatus.REFUSED), (0, OutcomeStatus.DONE):
        monkeypatch.setattr(transactor, "MAX_DELETED_BYTES", before_last + limit)
        assert do(store, deletion)[0].status is status


def test_a_member_stops_at_a_version_that_it_does_not_know():
    with pytest.raises(UnknownCommand, match="a later release"):
        new_store().apply([entry(2, RecordVersion(NEWEST_STORED_VERSION + 1))])


def test_fetched_records_include_the_entries_that_a_pause_writes():
    store = new_store()
    do(store, Put(b"a", b""), Put(b"b", b""))
    first = store.applied_index + 1
    deletes = together(first, Delete(b"a"), Delete(b"b"))
    puts = together(first + 1, Put(b"a", b""), Put(b"b", b""))
    # The time ends after the first fetch for the puts, while the deletes are unwritten.
    checks = count()
    store.time_limit = lambda: lambda: next(checks) == 1
    store.apply([deletes, puts])
    assert store.applied_index == puts.index
    assert [store.get(key).version for key in (b"a", b"b")] == [1, 1]


def test_sweeps_at_pauses_do_not_make_the_last_turn_read_every_record(monkeypatch):
    store = new_store()
    for _ in range(200):
        do(store, Put(b"old", b""))
    do(store, Compact(store.revision))
    reads, get = [], MemoryEngine.get
    monkeypatch.setattr(
        MemoryEngine, "get", lambda own, key: reads.append(key) or get(own, key)
    )
    command = Transaction(
        [Compare(one_key(KEYS[0]), Target.VERSION, Relation.EQUAL, 0)],
        [DeleteKeys(with_prefix(b"z")), *(PutKey(key, b"") for key in KEYS)],
    )
    last = entry(store.applied_index + 1, command)
    pause_always(store)
    while not store.apply([last]):
        assert not store.is_swept
        store.compact_slice(1)
        reads.clear()
    assert reads == []
    assert all(map(store.get, KEYS))
