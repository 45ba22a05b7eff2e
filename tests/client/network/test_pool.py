"""Which requests may take and close which idle connections."""

import pytest
from twisted.internet.task import Clock

from kvdb.client.network.exchange import IDLE_CONNECTIONS, IDLE_SECONDS, Purpose
from kvdb.client.network.pool import Pool, Pooled

CALL, NEW_LEASE, RENEWAL = Purpose.CALL, Purpose.NEW_LEASE, Purpose.RENEWAL


class Connection(Pooled):
    is_closed = False

    def is_open(self):
        return not self.is_closed

    is_connected = is_open

    def close(self):
        self.is_closed = True


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def pool(clock):
    return Pool(clock.seconds)


def kept(pool, purpose, status=200):
    pool.keep(connection := Connection(), purpose, status)
    return connection


@pytest.mark.parametrize("purpose", [NEW_LEASE, RENEWAL])
def test_only_a_renewal_takes_a_reserved_connection(pool, purpose):
    reserved = kept(pool, purpose)
    assert pool.take(CALL) is pool.take(NEW_LEASE) is None
    assert pool.take(RENEWAL) is reserved


def test_a_failure_makes_a_reserved_connection_a_suspect(pool):
    reserved, shared = kept(pool, RENEWAL), kept(pool, CALL)
    pool.leave(begun=1)
    assert (shared.is_closed, pool.reserve(), pool.take(RENEWAL)) == (True, False, None)
    assert pool.reserve(is_suspect=True)
    assert pool.take(RENEWAL) is reserved


def test_a_renewal_takes_a_shared_connection_if_no_reserved_one_is_idle(pool):
    reserved, shared = kept(pool, RENEWAL), kept(pool, CALL)
    assert [pool.take(RENEWAL) for _ in range(3)] == [reserved, shared, None]


def test_a_failure_spares_the_connections_that_have_served_since(pool, clock):
    kept(pool, RENEWAL)
    clock.advance(2)
    later = kept(pool, RENEWAL)
    pool.leave(begun=1)
    assert [pool.take(RENEWAL), pool.take(RENEWAL)] == [later, None]


def test_a_renewal_of_an_ended_lease_keeps_its_connection_reserved(pool):
    connection = kept(pool, RENEWAL, 404)
    assert (pool.take(CALL), pool.take(RENEWAL)) == (None, connection)


def test_a_connection_that_has_refused_a_renewal_is_a_suspect(pool):
    kept(pool, RENEWAL, 503)
    assert (pool.reserve(), pool.reserve(is_suspect=True)) == (False, True)


def test_one_lock_after_another_needs_two_connections(pool):
    connections = {kept(pool, NEW_LEASE), kept(pool, CALL)}
    for purpose in [NEW_LEASE, CALL] * 5:
        connection = pool.take(purpose)
        assert connection in connections
        pool.keep(connection, purpose)


def test_a_new_lease_has_a_connection_that_lasts_until_its_renewal(pool, clock):
    kept(pool, RENEWAL)
    clock.advance(IDLE_SECONDS - 1)
    fresh = kept(pool, NEW_LEASE)
    clock.advance(20)
    assert (pool.take(CALL), pool.take(RENEWAL)) == (None, fresh)


def test_a_call_never_gets_a_connection_to_the_member_that_it_has_left(pool):
    kept(pool, NEW_LEASE)
    pool.leave(begun=0)
    kept(pool, NEW_LEASE)
    assert pool.take(CALL) is None


@pytest.mark.parametrize("purpose", [NEW_LEASE, RENEWAL])
def test_failures_do_not_pile_up_connections(pool, purpose):
    connections = []
    for _ in range(10):
        connections.append(kept(pool, purpose))
        pool.leave(begun=1)
    assert [one for one in connections if not one.is_closed] == connections[-1:]


def test_suspects_that_serve_again_do_not_replace_each_other(pool):
    connections = [kept(pool, RENEWAL) for _ in range(4)]
    pool.leave(begun=1)
    while pool.reserve(is_suspect=True):
        pool.keep(pool.take(RENEWAL), RENEWAL)
        connections.append(kept(pool, NEW_LEASE))
    assert not any(one.is_closed for one in connections)


@pytest.mark.parametrize("purpose", [CALL, RENEWAL])
def test_the_idle_connections_are_bounded(pool, purpose):
    connections = [kept(pool, purpose) for _ in range(IDLE_CONNECTIONS + 1)]
    assert [one for one in connections if one.is_closed] == connections[:1]


def test_closing_also_closes_the_connections_that_come_back(pool):
    idle = [kept(pool, CALL), kept(pool, RENEWAL), kept(pool, RENEWAL, 503)]
    pool.close()
    assert all(one.is_closed for one in [*idle, *(kept(pool, one) for one in Purpose)])
