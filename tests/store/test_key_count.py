"""The number of keys, counted in slices while they change."""

from unittest import mock

from hypothesis import given
from hypothesis import strategies as st

from kvdb.key_range import ALL_KEYS, KeyRange
from kvdb.node.unreplicated import apply_now
from kvdb.store import key_count
from kvdb.store.commands import Delete, Member, Put
from kvdb.store.engine.memory import MemoryEngines
from kvdb.store.store import Store
from kvdb.store.transaction import DeleteKeys, Transaction

KEYS = st.binary(min_size=1, max_size=1).map(lambda key: bytes([key[0] % 16 * 17]))
STEPS = st.one_of(
    KEYS.map(lambda key: Put(key, b"v")),
    KEYS.map(lambda key: Put(key + b"\xff", b"v")),
    KEYS.map(Delete),
    KEYS.map(lambda key: Transaction(success=[DeleteKeys(KeyRange(key, None))])),
    st.sampled_from(["tick", "ask", "restart"]),
)


def new_store(engines):
    store = Store.open(engines)
    store.bootstrap(7, [Member(1, "http://h:1")])
    return store


@given(st.lists(STEPS, max_size=60))
def test_the_count_is_exact_whenever_it_is_given(steps):
    engines = MemoryEngines()
    store = new_store(engines)
    with mock.patch.object(key_count, "COUNT_SLICE_KEYS", 2):
        for step in [*steps, "ask", *["tick"] * 16]:
            if step == "restart":
                store = Store.open(engines)
            elif step == "tick":
                store.continue_count()
            elif step == "ask":
                assert store.count_keys() in (None, len([*store.range(ALL_KEYS, 99)]))
            else:
                apply_now(store, step, 1, 0)
        assert store.count_keys() == len([*store.range(ALL_KEYS, 99)])


def test_a_store_with_data_is_not_read_until_somebody_asks():
    engines = MemoryEngines()
    apply_now(new_store(engines), Put(b"a", b"v"), 1, 0)
    store = Store.open(engines)
    engines.current.corrupt_keys = frozenset({b"ka"})
    store.continue_count()
    assert not store.engine.damage.reason
    assert store.count_keys() is None
    assert store.engine.damage.reason
