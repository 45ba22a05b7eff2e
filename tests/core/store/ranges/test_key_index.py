"""The index of keys gives the answers of a plain scan, and reads little to do so."""

from itertools import islice
from random import Random

import pytest

from kvdb.common.key_range import ALL_KEYS, KeyRange, with_prefix
from kvdb.core.node.unreplicated import apply_now
from kvdb.core.store.codecs.record_codec import RECORD
from kvdb.core.store.commands import Compact, Delete, Member, Put
from kvdb.core.store.engine.memory import MemoryEngines, MemoryView
from kvdb.core.store.ranges import (
    block_cache,
    key_blocks,
    key_index,
    past_blocks,
    range_part,
)
from kvdb.core.store.ranges.key_index import Usage
from kvdb.core.store.ranges.range_part import parts_of
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import DeleteKeys, PutKey, Transaction
from tests.core.store.suite import do
from tests.support.marks import mostly_slow


def new_store(engines=None):
    store = Store.open(engines or MemoryEngines())
    store.bootstrap(7, [Member(1, "http://h:1")])
    return store


def encode(found):
    return [key + b"=" + record for key, record in found]


def count_of(view, keys):
    counting = view.count(keys)
    while True:
        try:
            next(counting)
        except StopIteration as end:
            return end.value


class Comparison:
    """A store, the result of a plain scan at each of its revisions, and its readers."""

    def __init__(self, random):
        self.random = random
        self.store = new_store()
        self.scans = {1: []}
        self.readers = []

    def key(self):
        length = self.random.choice([1, 2, 3, 3, 3])
        return bytes(self.random.choices(b"\0abc\xff", k=length))

    def keys(self):
        low, high = self.key(), self.key()
        ordered = KeyRange(*sorted([low, high]))
        others = [ALL_KEYS, KeyRange(low, None), KeyRange(low, high), with_prefix(low)]
        return self.random.choice([ordered, ordered, *others])

    def revision(self):
        newest, random = self.store.revision, self.random
        age = random.choice([0, 0, random.randrange(6), random.randrange(60)])
        return max(newest - age, self.store.compacted_revision, 1)

    def expected(self, keys, revision):
        return [one for one in self.scans[revision] if one[0] in keys]

    def write(self):
        random, key = self.random, self.key()
        value = random.randbytes(random.choice([0, 1, 5, 5, 30, 200]))
        puts = [PutKey(one, value) for one in sorted({self.key() for _ in range(12)})]
        commands = [Put(key, value), Delete(key), Transaction(success=puts)]
        commands.append(Transaction(success=[DeleteKeys(self.keys())]))
        [command] = random.choices(commands, [20, 8, 3, 1])
        do(self.store, command)
        scanned = self.store.engine.scan(b"k", b"l")
        self.scans[self.store.revision] = [(name[1:], one) for name, one in scanned]

    def compact(self):
        do(self.store, Compact(self.revision()))
        self.store.compact_slice(self.random.choice([1, 1000]))

    def restart(self):
        self.store, self.readers = Store.open(self.store.engines), []

    def install_snapshot(self):
        """Install a later state, which the index in use has not seen being written."""
        store = self.store
        store.engine.flush()
        self.store = Store.open(store.engines.copy())
        for _ in range(3):
            self.write()
        receiver = store.receive_snapshot()
        for chunk in self.store.open_snapshot().chunks():
            receiver.write(chunk)
        receiver.finish()
        store.install(receiver)
        self.store = store

    def change_disk_speed(self):
        late = self.random.choice([0, 0, 0.3, 1])
        index = self.store._keys.index
        index.time_limit = lambda: lambda: self.random.random() < late

    def tick(self):
        self.store.continue_count()

    def read_at_once(self):
        store, keys, revision = self.store, self.keys(), self.revision()
        assert store.short_range(keys, revision) in (
            None,
            self.expected(keys, revision),
        )
        now = self.expected(keys, store.revision)
        size = sum(len(key) + len(record) - RECORD.size for key, record in now)
        assert store.usage(keys) in (None, Usage(len(now), size))

    def start_reader(self):
        self.readers.append(self.reader(self.store.open_range(self.revision())))

    def reader(self, view):
        """Check some ranges, with a pause wherever a request may have one."""
        for _ in range(3):
            keys = self.keys()
            expected = self.expected(keys, view.revision)
            assert (yield from view.count(keys)) == len(expected)
            found, rest = [], keys
            while rest is not None:
                most, max_bytes = self.random.choice([(1, 999), (7, 999), (99, 150)])
                part = view.read(rest, most, max_bytes)
                records, rest = part.found(), part.rest
                sizes = [len(key) + len(record) for key, record in records]
                assert part.count == len(records) <= most
                assert part.size == sum(sizes) and sum(sizes[:-1]) < max_bytes
                assert part.serialize(encode) == encode(records)
                found += records
                yield
            assert found == expected
        view.close()

    def continue_reader(self):
        if self.readers:
            reader, steps = self.random.choice(self.readers), self.random.randint(1, 30)
            if len(list(islice(reader, steps))) < steps:
                self.readers.remove(reader)

    def check_bounds(self):
        index = self.store._keys.index
        blocks, hot = index.blocks, index.cache.hot
        assert sum(one.memory for one in hot.values()) == index.cache.memory
        assert index.cache.memory <= block_cache.MAX_HOT_BYTES
        assert hot.keys() <= set(blocks.firsts)
        for block, count in enumerate(blocks.counts):
            if not blocks.is_gap(block):
                assert count <= 2 * key_blocks.BLOCK_KEYS
                assert count <= 1 or blocks.sizes[block] <= 2 * key_blocks.BLOCK_BYTES


@pytest.mark.parametrize("seed", mostly_slow(range(20), quick=3))
def test_the_index_agrees_with_a_plain_scan(seed, monkeypatch):
    random = Random(seed)
    for module, name, values in [
        (key_blocks, "BLOCK_KEYS", [1, 2, 4, 8]),
        (key_blocks, "BLOCK_BYTES", [50, 1000]),
        (key_blocks, "GROUP_BLOCKS", [2, 3]),
        (key_blocks, "COUNT_SLICE_KEYS", [2, 10, 1000]),
        (block_cache, "MAX_HOT_BYTES", [500, 5000, 1 << 20]),
        (key_index, "RECENT_CHANGES", [1, 8, 100]),
        (key_index, "MAX_SEEKS", [1, 64]),
        (range_part, "TIMED_BYTES", [1, 100]),
        (past_blocks, "UNDONE_AT_ONCE", [1, 500]),
        (past_blocks, "MAX_PAST_REVISIONS", [1, 100]),
    ]:
        monkeypatch.setattr(module, name, random.choice(values))
    made = Comparison(random)
    weights = {
        made.write: 80,
        made.continue_reader: 60,
        made.start_reader: 12,
        made.read_at_once: 20,
        made.tick: 10,
        made.change_disk_speed: 4,
        made.compact: 2,
        made.restart: 1,
        made.install_snapshot: 1,
    }
    for step in random.choices(list(weights), list(weights.values()), k=600):
        step()
        made.check_bounds()
    for reader in made.readers:
        list(reader)
    counts = [made.store.count_keys() for _ in range(200)]
    assert counts[-1] == len(made.scans[made.store.revision])


@pytest.fixture
def scanned(monkeypatch):
    """The engine keys that scans have yielded."""
    names, scan = [], MemoryView.scan

    def noting(view, low, high):
        for name, value in scan(view, low, high):
            names.append(name)
            yield name, value

    monkeypatch.setattr(MemoryView, "scan", noting)
    return names


def fill(store, numbers):
    numbers = iter(numbers)
    while some := [PutKey(b"%06d" % n, b"v") for n in islice(numbers, 100)]:
        do(store, Transaction(success=some))


@pytest.mark.parametrize("is_shuffled", [False, True])
def test_writes_keep_the_index_complete_at_little_cost(scanned, is_shuffled):
    store, numbers = new_store(), list(range(5000))
    if is_shuffled:
        Random(1).shuffle(numbers)
    fill(store, numbers)
    assert len(scanned) < 1.1 * len(numbers)
    scanned.clear()
    assert store.usage(KeyRange(b"000010", b"004990")) == Usage(4980, 4980 * 7)
    assert len(scanned) <= 4 * key_blocks.BLOCK_KEYS


def test_the_header_of_a_record_counts_between_two_looks_at_the_clock(
    scanned, monkeypatch
):
    monkeypatch.setattr(
        "kvdb.core.store.ranges.key_index.TIMED_BYTES", 10 * RECORD.size
    )
    store = new_store()
    for number in range(200):
        do(store, Put(b"%03d" % number, b""))
    store.time_limit = lambda: lambda: True
    for _ in range(30):
        scanned.clear()
        assert store.read(ALL_KEYS, 1, 1 << 20).count == 1
        assert len(scanned) < key_blocks.BLOCK_KEYS / 4


def test_the_two_edges_of_a_range_share_one_time_limit():
    store = new_store()
    for number in range(20):
        do(store, Put(b"%03d" % number, b""))
    store.time_limit = lambda: lambda: True
    first, second = KeyRange(b"000", b"001"), KeyRange(b"018", b"019")
    count, _, unread = store._keys.index._read_edges([first, second])
    assert (count, unread[-1:]) == (1, [second])


def test_a_short_read_loads_no_whole_block_from_a_slow_disk(scanned):
    store = new_store()
    for number in range(200):
        do(store, Put(b"%06d" % number, bytes(1000)))
    store.time_limit = lambda: lambda: True
    for _ in range(30):
        scanned.clear()
        assert store.read(ALL_KEYS, 1, 1 << 20).count == 1
        assert len(scanned) < key_blocks.BLOCK_KEYS / 4


def test_blocks_that_are_read_again_come_from_the_cache(scanned):
    store = new_store()
    fill(store, range(1000))
    list(parts_of(store.read, ALL_KEYS))
    list(parts_of(store.read, ALL_KEYS))
    do(store, Put(b"000500", b"new"), Delete(b"000501"))
    scanned.clear()
    keys = KeyRange(b"000500", b"000502")
    assert [one[RECORD.size :] for _, one in store.short_range(keys)] == [b"new"]
    before = store.short_range(keys, store.revision - 2)
    assert [one[RECORD.size :] for _, one in before] == [b"v", b"v"]
    assert not scanned


def test_the_blocks_of_deleted_keys_are_merged():
    store = new_store()
    fill(store, range(3000))
    for first in range(30):
        do(store, Transaction(success=[DeleteKeys(with_prefix(b"%04d" % first))]))
    assert store._keys.index.blocks.counts == [0]


def test_a_cached_block_gains_the_keys_of_a_block_that_is_merged_into_it():
    store = new_store()
    fill(store, range(300))
    do(store, Transaction(success=[DeleteKeys(KeyRange(b"000050", b"000128"))]))
    for _ in range(2):
        store.short_range(ALL_KEYS)
    assert len(store._keys.index.cache.hot) == 2
    do(store, Transaction(success=[DeleteKeys(KeyRange(b"000130", None))]))
    assert store._keys.index.blocks.counts == [52]
    assert [int(key) for key, _ in store.short_range(ALL_KEYS)] == [
        *range(50),
        128,
        129,
    ]


def test_an_old_revision_is_counted_from_the_changes_since(scanned, monkeypatch):
    monkeypatch.setattr(key_index, "RECENT_CHANGES", 10)
    store = new_store()
    fill(store, range(0, 10_000, 2))
    view = store.open_range()
    fill(store, range(1, 10_000, 100))
    scanned.clear()
    assert count_of(view, KeyRange(b"000010", None)) == 4995
    assert len(scanned) < 500


def test_counts_among_writes_share_the_first_scan_after_a_start(scanned, monkeypatch):
    monkeypatch.setattr(key_index, "RECENT_CHANGES", 10)
    engines, views = MemoryEngines(), []
    fill(new_store(engines), range(10_000))
    store = Store.open(engines)
    for first in range(10_000, 10_100, 20):
        views.append(store.open_range())
        fill(store, range(first, first + 20))
    scanned.clear()
    next(views[0].count(ALL_KEYS))  # its caller gives up
    counts = [count_of(view, ALL_KEYS) for view in views]
    assert counts == [10_000, 10_020, 10_040, 10_060, 10_080]
    assert len(scanned) < 1.1 * 10_000


def test_a_store_with_data_is_not_read_until_somebody_asks():
    engines = MemoryEngines()
    apply_now(new_store(engines), Put(b"a", b"v"), 1, 0)
    store = Store.open(engines)
    engines.current.corrupt_keys = frozenset({b"ka"})
    store.continue_count()
    assert not store.engine.damage.reason
    assert store.count_keys() is None
    assert store.engine.damage.reason


def test_a_block_that_cannot_be_split_does_not_fail_a_write():
    store = new_store()
    fill(store, range(10))
    store.engine.corrupt_keys = frozenset({b"k000005"})
    fill(store, range(10, 1000))
    assert store.engine.damage.reason
    store.engine.corrupt_keys = frozenset()
    assert store.count_keys() == 1000


def test_serialized_records_count_against_the_memory_of_the_cache():
    cache = block_cache.BlockCache()
    block = cache.load(b"a", [(b"a", bytes(1000)), (b"b", bytes(1000))])
    before = cache.memory
    serialized = block.serialize(encode, 0, 2)
    assert cache.memory - before >= sum(map(len, serialized))


def test_a_read_in_flight_stops_using_the_index_that_a_snapshot_replaces():
    store = new_store()
    fill(store, range(1000))
    for _ in range(3):
        list(parts_of(store.read, ALL_KEYS))
    index, revision = store._keys.index, store.revision
    assert index.reaches(revision) and index.cache.memory
    receiver = store.receive_snapshot()
    for chunk in store.open_snapshot().chunks():
        receiver.write(chunk)
    receiver.finish()
    store.install(receiver)
    assert not index.reaches(revision)
    assert not index.cache.memory
