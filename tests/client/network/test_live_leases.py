"""When a client has no lease left that needs a connection."""

from kvdb.client.network.exchange import IDLE_SECONDS
from kvdb.client.network.live_leases import MAX_LIVE_LEASES, LiveLeases


def test_only_the_last_end_leaves_no_live_lease():
    leases = LiveLeases()
    leases.note("a", 0)
    leases.note("b", 0)
    assert [leases.forget(one, 1) for one in "caab"] == [False, False, False, True]


def test_a_lease_counts_only_while_it_is_renewed():
    leases = LiveLeases()
    leases.note("a", 0)
    leases.note("a", 10)
    assert not leases.forget("b", 10 + IDLE_SECONDS)
    assert leases.forget("b", 11 + IDLE_SECONDS)
    leases.note("c", 11 + IDLE_SECONDS)
    assert list(leases._used) == ["c"]


def test_a_renewed_lease_outlasts_the_bound():
    leases = LiveLeases()
    names = [str(number) for number in range(3 * MAX_LIVE_LEASES)]
    for name in names:
        leases.note(name, 0)
        leases.note("kept", 0)
    assert len(leases._used) <= MAX_LIVE_LEASES
    assert not any(leases.forget(name, 0) for name in names)
