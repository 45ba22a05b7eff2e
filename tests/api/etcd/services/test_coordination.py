"""Leases, locks and elections."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from kvdb.api.etcd.backend import Backend
from kvdb.api.etcd.calls import Caller, response_of
from kvdb.api.etcd.errors import error_of
from kvdb.api.etcd.messages import (
    CampaignRequest,
    LeaderKey,
    LeaderRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    LockRequest,
    ProclaimRequest,
    ResignRequest,
    UnlockRequest,
)
from kvdb.api.etcd.services.elections import Elections
from kvdb.api.etcd.services.leases import KeepAlive, Leases
from kvdb.api.etcd.services.locks import Locks
from kvdb.common.tasks import start
from kvdb.core.database import CompactedRevision
from kvdb.core.store.commands import Delete, Put
from kvdb.core.store.ranges.shared_views import MAX_HELD_VIEWS
from tests.api.etcd.calling import CALLER, Stream, backend_of
from tests.support.local_database import LocalDatabase


class World:
    """A database with time, which ends leases."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.database = LocalDatabase(self.clock)
        self.backend: Backend = backend_of(self.database, self.clock)

    def run(self, seconds: float) -> None:
        for _ in range(int(seconds * 10)):
            self.clock.advance(0.1)
            self.database.lease_expiry.ticked(1)

    def begin(self, done: Deferred[Any]) -> list[Any]:
        """A list that gets the result, or the text of the error."""
        results: list[Any] = []
        start(response_of(done)).addBoth(results.append)
        self.run(0.1)
        return results

    def result(self, done: Deferred[Any]) -> Any:
        [result] = self.begin(done)
        return error_of(result).text if isinstance(result, Failure) else result

    def lease(self, number: int, ttl: int = 10) -> int:
        grant = LeaseGrantRequest(ID=number, TTL=ttl)
        granted = self.result(Leases(self.backend).grant(grant, CALLER))
        assert ttl == granted.TTL
        return int(granted.ID)


@pytest.fixture
def world() -> World:
    return World()


def test_a_lease(world: World) -> None:
    leases = Leases(world.backend)
    world.lease(-5)
    world.database.write(Put(b"a", b"", lease=2**64 - 5))
    ask = LeaseTimeToLiveRequest(ID=-5, keys=True)
    world.run(3)
    told = world.result(leases.time_to_live(ask, CALLER))
    assert (told.TTL, told.grantedTTL, list(told.keys)) == (6, 10, [b"a"])
    world.result(leases.revoke(LeaseRevokeRequest(ID=-5), CALLER))
    assert world.database.store.get(b"a") is None
    told = world.result(leases.time_to_live(ask, CALLER))
    assert (told.TTL, told.grantedTTL) == (-1, 0)
    again = world.result(leases.revoke(LeaseRevokeRequest(ID=-5), CALLER))
    assert again == "etcdserver: requested lease not found"


def test_keep_alive(world: World) -> None:
    world.lease(1)
    world.lease(2)
    stream = Stream()
    requests: KeepAlive = Leases(world.backend).keep_alive(stream, Caller({}))
    for _ in range(3):
        world.run(8)
        requests.received(LeaseKeepAliveRequest(ID=1))
        requests.received(LeaseKeepAliveRequest(ID=2 if _ else 9))
        world.backend.clock.advance(0)
    responses = map(LeaseKeepAliveResponse.FromString, stream.sent)
    assert [(one.ID, one.TTL) for one in responses] == [
        (1, 10),
        (9, 0),
        (1, 10),
        (2, 0),
        (1, 10),
        (2, 0),
    ]
    requests.half_closed()
    assert stream.is_finished


def test_locks_are_taken_in_order(world: World) -> None:
    locks = Locks(world.backend)
    held = [
        world.begin(locks.lock(LockRequest(name=b"l", lease=lease), CALLER))
        for lease in (world.lease(11), world.lease(12), world.lease(13, 5))
    ]
    assert held[0][0].key == b"l/b"
    assert not held[1] and not held[2]
    world.result(locks.unlock(UnlockRequest(key=b"l/b"), CALLER))
    assert held[1][0].key == b"l/c" and not held[2]
    world.run(12)  # the lease of the third ends first
    assert "session is expired" in error_of(held[2][0]).text


def test_a_repeated_unlock_reports_the_current_revision(world: World) -> None:
    locks, store = Locks(world.backend), world.database.store
    lease = world.lease(1)
    held = world.result(locks.lock(LockRequest(name=b"l", lease=lease), CALLER))
    request, locked = UnlockRequest(key=held.key), store.revision
    responses = [world.result(locks.unlock(request, CALLER)) for _ in range(2)]
    assert [one.header.revision for one in responses] == [locked + 1, locked + 1]


def test_a_cancelled_lock_gives_up_its_place(world: World) -> None:
    locks = Locks(world.backend)
    world.result(locks.lock(LockRequest(name=b"l", lease=world.lease(1)), CALLER))
    waiting = start(locks.lock(LockRequest(name=b"l", lease=world.lease(2)), CALLER))
    results = world.begin(waiting)
    assert world.database.store.get(b"l/2") is not None
    waiting.cancel()
    assert results and world.database.store.get(b"l/2") is None
    assert not len(world.database.watches)


def test_a_lock_without_a_lease_gets_one(world: World) -> None:
    held = world.result(Locks(world.backend).lock(LockRequest(name=b"l"), CALLER))
    assert held.key.startswith(b"l/")
    [lease] = world.database.store.leases.by_id.values()
    assert lease.ttl == 60


def test_an_election(world: World) -> None:
    elections = Elections(world.backend)
    leader = LeaderRequest(name=b"e")
    assert world.result(elections.leader(leader, CALLER)) == "election: no leader"
    stream = Stream()
    observer = elections.observe(stream, CALLER)
    observer.received(leader)
    ann = CampaignRequest(name=b"e", lease=world.lease(1), value=b"ann")
    elected = world.result(elections.campaign(ann, CALLER)).leader
    bob = CampaignRequest(name=b"e", lease=world.lease(2), value=b"bob")
    waiting = world.begin(elections.campaign(bob, CALLER))
    proclaim = ProclaimRequest(leader=elected, value=b"Ann")
    world.result(elections.proclaim(proclaim, CALLER))
    assert world.result(elections.leader(leader, CALLER)).kv.value == b"Ann"
    assert not waiting
    wrong = LeaderKey(name=b"e", key=elected.key, rev=elected.rev + 1, lease=1)
    refused = elections.proclaim(ProclaimRequest(leader=wrong, value=b"x"), CALLER)
    assert world.result(refused) == "election: not leader"
    world.result(elections.resign(ResignRequest(leader=wrong), CALLER))
    assert not waiting
    world.result(elections.resign(ResignRequest(leader=elected), CALLER))
    assert waiting[0].leader.key == b"e/2"
    assert [one.kv.value for one in stream.sent] == [b"ann", b"Ann", b"bob"]
    observer.stopped()
    assert not len(world.database.watches)
    missing = world.result(elections.resign(ResignRequest(), CALLER))
    assert missing == '"leader" field must be provided'


def test_a_lock_that_is_released_while_its_queue_is_read(world: World) -> None:
    locks = Locks(world.backend)
    first, second = world.lease(11), world.lease(12)
    world.result(locks.lock(LockRequest(name=b"l", lease=first), CALLER))
    world.backend.turns.is_over()
    world.clock.rightNow += 1  # this turn is over
    waiting = locks.lock(LockRequest(name=b"l", lease=second), CALLER)
    world.database.write(Delete(b"l/b"))
    assert world.result(waiting).key == b"l/c"


def test_a_lock_that_is_cancelled_before_its_key_is_written(world: World) -> None:
    lease, database = world.lease(11), world.database
    database.hold = True
    request = LockRequest(name=b"l", lease=lease)
    waiting = world.begin(done := start(Locks(world.backend).lock(request, CALLER)))
    database.held[0].callback(None)  # the barrier
    done.cancel()
    assert waiting
    database.hold = False
    assert database.store.get(b"l/b") is not None
    database.held[1].callback(database.outcomes[-1])
    assert database.store.get(b"l/b") is None


def test_a_leader_whose_new_value_is_cancelled_still_leads(world: World) -> None:
    elections, database = Elections(world.backend), world.database
    request = CampaignRequest(name=b"e", lease=world.lease(1), value=b"old")
    key = world.result(elections.campaign(request, CALLER)).leader.key
    request.value, database.hold = b"new", True
    world.begin(done := start(elections.campaign(request, CALLER)))
    database.held[0].callback(None)  # the barrier
    database.held[1].callback(database.outcomes[-1])  # the key exists
    done.cancel()
    database.hold = False
    database.held[2].callback(database.outcomes[-1])
    assert database.store.get(key).value == b"new"


def test_a_leader_has_a_key(world: World) -> None:
    elections = Elections(world.backend)
    for call in (
        elections.proclaim(ProclaimRequest(leader=LeaderKey()), CALLER),
        elections.resign(ResignRequest(leader=LeaderKey()), CALLER),
    ):
        made = world.result(call)
        assert made == "etcdserver: key is not provided"
    assert world.database.store.get(b"") is None


@pytest.mark.slow
def test_very_many_may_queue_at_once(world: World) -> None:
    locks, count = Locks(world.backend), MAX_HELD_VIEWS + 10
    leases = [world.lease(number, 1000) for number in range(1, count)]
    world.backend.turns.is_over()
    world.clock.rightNow += 1  # this turn is over
    held: list[Any] = []
    for lease in leases:
        request = LockRequest(name=b"l", lease=lease)
        start(locks.lock(request, CALLER)).addBoth(held.append)
    world.run(0.1)
    assert [one.key for one in held] == [b"l/1"]


def test_compaction_does_not_end_a_waiting_lock(world: World) -> None:
    locks = Locks(world.backend)
    held = [
        world.begin(locks.lock(LockRequest(name=b"l", lease=lease), CALLER))
        for lease in (world.lease(11, 100), world.lease(12, 100))
    ]
    world.database.watches.end_all(CompactedRevision("compacted"))
    assert not held[1]
    world.database.write(Delete(b"l/b"))
    world.run(0.1)
    assert held[1][0].key == b"l/c"
