"""A pool with a reserve for the holders that have little."""

from random import Random

import pytest

from kvdb.api.http.site import MAX_CONNECTIONS
from kvdb.common.shared_pool import SharedPool
from kvdb.core.node.watches import MAX_WATCHES


def leak(pool, holder, address):
    """Take places until one is refused, and return them."""
    return list(iter(lambda: pool.take(holder, address), None))


def test_the_shares_are_those_of_the_manual():
    watches = SharedPool(MAX_WATCHES)
    assert len(leak(watches, "leaky", "a")) == 20_000
    assert len(leak(watches, "careful", "a")) == 278
    connections = SharedPool(MAX_CONNECTIONS)
    assert len(leak(connections, "a", "a")) == 16_384
    assert len(leak(connections, "b", "b")) == 228


def test_one_address_gets_a_quarter_of_the_reserve():
    pool = SharedPool(2000)
    assert sum(len(leak(pool, holder, "a")) for holder in range(1000)) == 2000 + 250
    assert pool.take("careful", "b")


def test_several_leaking_holders_leave_a_place_at_their_address():
    pool = SharedPool(MAX_WATCHES)
    for holder in range(30):
        leak(pool, holder, "a")
    assert pool.take("careful", "a")


def test_a_leak_that_takes_every_freed_place_does_not_reach_the_reserve():
    pool = SharedPool(1000)
    place = pool.take("careful", "a")
    for _ in range(1000):
        leak(pool, "leaky", "a")
        pool.release(place)
        leak(pool, "leaky", "a")
        place = pool.take("careful", "a")
        assert place


@pytest.mark.parametrize("seed", range(10))
def test_the_pool_is_bounded_and_forgets_its_holders(seed):
    random = Random(seed)
    pool, places = SharedPool(random.randint(1, 200)), []
    for _ in range(2000):
        if places and random.random() < 0.3:
            pool.release(places.pop(random.randrange(len(places))))
        elif place := pool.take(holder := random.randrange(500), str(holder % 50)):
            places.append(place)
        else:
            assert len(places) >= pool.size
        assert len(places) <= pool.size + pool.reserve
    for place in places:
        pool.release(place)
    assert not pool._by_holder and not pool._reserved_by_address
    assert len(leak(pool, "leaky", "a")) == pool.size
