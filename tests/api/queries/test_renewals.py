"""Renewals that share a command: their limit, and the result for each lease."""

import pytest
from twisted.internet.task import Clock

from kvdb.api.queries import renewals
from kvdb.api.queries.renewals import RENEW_SECONDS, Renewals
from kvdb.core.database import NoLeader, Unavailable
from kvdb.core.store.commands import EndLease, GrantLease, Put
from tests.support.deletion_limits import limit_deletions
from tests.support.local_database import LocalDatabase


class Client:
    """
    A `Renewer` with a database that has the leases 1 and 2.

    @ivar results: for each renewal, the lease and its TTL, or the type of the error.
    """

    def __init__(self, store_format):
        self.clock = Clock()
        self.database = LocalDatabase(self.clock)
        self.database.store.format_version = store_format
        self.database.write(GrantLease(1, 10))
        self.database.write(GrantLease(2, 20))
        self.renewals = Renewals(self.database, self.clock)
        self.results = []

    def renew(self, *lease_ids):
        """Renew these leases in one turn, and return the results that are known."""
        self.results = []
        for lease_id in lease_ids:
            self.renewals.renew(lease_id, self)
        self.clock.advance(RENEW_SECONDS)
        return self.results

    def renewed(self, lease_id, ttl):
        self.results.append((lease_id, ttl))

    def failed(self, failure):
        self.results.append(failure.type)


@pytest.fixture(params=[3, 4], ids=["a command each", "a shared command"])
def client(request, monkeypatch):
    monkeypatch.setattr(renewals, "MAX_WAITING_RENEWALS", 3)
    return Client(store_format=request.param)


def test_renewals_beyond_the_limit_are_refused(client):
    client.database.hold = True
    assert client.renew(1, 2, 1) == []
    with pytest.raises(Unavailable, match="3 renewals are already waiting"):
        client.renew(2)


def test_completed_renewals_do_not_count_against_the_limit(client):
    for _ in range(2):
        assert client.renew(1, 2, 3) == [(1, 10), (2, 20), (3, 0)]


def test_failed_renewals_do_not_count_against_the_limit(client):
    """Otherwise a member would refuse all renewals after a long outage."""
    client.database.failure = NoLeader("there is no leader")
    assert client.renew(1, 2, 1) == [NoLeader] * 3
    client.database.failure = None
    assert client.renew(1, 2, 1) == [(1, 10), (2, 20), (1, 10)]


def test_a_lease_that_is_ending_is_not_renewed(client, monkeypatch):
    """The lease still exists, but some of its keys are already deleted."""
    limit_deletions(monkeypatch.setattr, 1)
    client.database.write(Put(b"a", b"", lease=1))
    client.database.write(Put(b"b", b"", lease=1))
    client.database.write(EndLease(1))
    assert client.database.store.leases.by_id[1].is_ending
    assert client.renew(1, 2) == [(1, 0), (2, 20)]
