"""The pool of client connections keeps its limits, and forgets closed connections."""

import random

import pytest

from kvdb.api.http.connection_pool import ConnectionPool
from kvdb.common.shared_pool import SharedPool

SIZE = 80


@pytest.mark.parametrize("reserve", [0, 3, 40])
def test_any_order_of_events_keeps_the_limits(reserve):
    chance = random.Random(reserve)
    pool, admitted = ConnectionPool(SIZE, reserve), []
    for connection in range(5000):
        address = chance.choice(["leaky", str(chance.randrange(50))])
        if pool.admit(connection, address):
            admitted.append(connection)
        else:
            assert len(admitted) >= SIZE
        assert len(admitted) <= SIZE + reserve
        pool.is_restricted(chance.choice(admitted))
        if chance.random() < 0.6:
            pool.release(admitted.pop(chance.randrange(len(admitted))))
    for connection in admitted:
        pool.release(connection)
    empty = SharedPool(pool._pool.size, pool._pool.reserve)
    assert repr(pool._pool) == repr(empty)
    assert not pool._places and not pool._restricted
