"""Leases of the client, and how they are kept alive."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from kvdb.client import Client, LeaseLost, NotFound
from kvdb.client.testing import FakeCluster


@pytest.fixture
def cluster() -> FakeCluster:
    return FakeCluster()


@pytest.fixture
def client(cluster: FakeCluster) -> Client:
    return cluster.client()


def is_there(cluster: FakeCluster, key: bytes) -> bool:
    return cluster.store.get(key) is not None


def test_calls(cluster: FakeCluster, client: Client) -> None:
    lease = cluster.run(client.create_lease(30))
    cluster.run(client.put("/b", b"", lease=lease))
    cluster.run(client.put(b"/\xff", b"", lease=lease))
    cluster.advance(10)
    found = cluster.run(client.lease(lease))
    assert (found.id, found.ttl, found.seconds_left) == (lease, 30, 20.0)
    assert cluster.run(client.renew_lease(lease)) == 30
    other = cluster.run(client.create_lease(5))

    async def all_of() -> Any:
        ids = [one.id async for one in client.leases()]
        return ids, [key async for key in client.lease_keys(lease)]

    assert cluster.run(all_of()) == (sorted([lease, other]), [b"/b", b"/\xff"])
    cluster.members[1].responses_to_lose = 1
    cluster.run(client.end_lease(lease))
    assert not is_there(cluster, b"/b")
    for call in (client.end_lease, client.renew_lease, client.lease):
        with pytest.raises(NotFound):
            cluster.run(call(lease))


def test_a_lost_response_creates_no_second_lease(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.members[1].responses_to_lose = 1
    cluster.run(client.create_lease(30))
    cluster.members[2].responses_to_lose = 1
    cluster.run(client.put("/a", b"", ttl=30))
    assert len(cluster.store.leases.by_id) == 2


def test_a_key_with_a_ttl(cluster: FakeCluster, client: Client) -> None:
    cluster.run(client.put("/a", b"v", ttl=10))
    cluster.advance(9)
    assert is_there(cluster, b"/a")
    cluster.advance(4)
    assert not is_there(cluster, b"/a")
    with pytest.raises(NotFound, match="lease not found"):
        cluster.run(client.put("/a", b"v", lease="5"))
    with pytest.raises(ValueError, match="exclude"):
        cluster.run(client.put("/a", b"v", lease="5", ttl=5))


def test_a_kept_lease_lives_as_long_as_its_block(
    cluster: FakeCluster, client: Client
) -> None:
    async def work() -> str:
        async with client.kept_lease(9) as lease:
            await client.put("/a", b"", lease=lease.id)
            await deferLater(cluster.reactor, 100)
            assert is_there(cluster, b"/a")
            cluster.members[1].freeze()
            await deferLater(cluster.reactor, 100)
            assert not lease.is_lost
            assert is_there(cluster, b"/a")
        return lease.id

    lease = cluster.run(work())
    assert not is_there(cluster, b"/a")
    assert int(lease, 16) not in cluster.store.leases.by_id


def test_the_loss_is_reported_before_the_keys_are_deleted(
    cluster: FakeCluster, client: Client
) -> None:
    async def work() -> float:
        async with client.kept_lease(9) as lease:
            await client.put("/a", b"", lease=lease.id)
            forgotten = lease.when_lost()
            forgotten.addErrback(lambda failure: failure.trap(CancelledError))
            forgotten.cancel()
            begun: float = cluster.reactor.seconds()
            for member in cluster.members.values():
                member.freeze()
            await lease.when_lost()
            assert lease.is_lost
            assert is_there(cluster, b"/a")
            await lease.when_lost()
            with pytest.raises(LeaseLost, match="could not be renewed"):
                lease.check()
            seconds: float = cluster.reactor.seconds() - begun
            return seconds

    assert 5 < cluster.run(work()) <= 9
    for member in cluster.members.values():
        member.cut()  # which drops the renewals that were held back
        member.thaw()
    cluster.advance(15)
    assert not is_there(cluster, b"/a")


def test_an_ended_lease_is_reported(cluster: FakeCluster, client: Client) -> None:
    async def work() -> None:
        async with client.kept_lease(9) as lease:
            await cluster.client().end_lease(lease.id)
            await lease.when_lost()

    cluster.run(work())
    assert cluster.reactor.seconds() <= 4


def test_an_existing_lease_is_kept_and_not_ended(
    cluster: FakeCluster, client: Client
) -> None:
    lease = cluster.run(client.create_lease(9))

    async def work() -> None:
        async with client.keep_alive(lease) as kept:
            assert kept.ttl == 9
            await deferLater(cluster.reactor, 50)

    cluster.run(work())
    assert int(lease, 16) in cluster.store.leases.by_id
    cluster.advance(12)
    assert not cluster.store.leases.by_id


def test_a_cancelled_block_ends_its_lease(cluster: FakeCluster, client: Client) -> None:
    async def work() -> None:
        async with client.kept_lease(9):
            await Deferred()

    working = Deferred.fromCoroutine(work())
    cluster.advance(1)
    assert cluster.store.leases.by_id
    working.cancel()
    with pytest.raises(CancelledError):
        cluster.run(working)
    assert not cluster.store.leases.by_id


@pytest.mark.parametrize(("fail", "recover"), [("stop", "start"), ("freeze", "thaw")])
def test_a_fake_cluster_does_not_charge_an_outage_to_a_lease(fail, recover):
    cluster = FakeCluster()
    client = cluster.client()
    cluster.run(client.put("/k", "", ttl=10))
    for action, seconds in ((fail, 100), (recover, 8)):
        for number in (2, 3):
            getattr(cluster.members[number], action)()
        cluster.advance(seconds)
    assert cluster.run(client.count("/k")) == 1
    cluster.advance(5)
    assert cluster.run(client.count("/k")) == 0


@pytest.mark.parametrize("ttl", [1, 3, 4])
@pytest.mark.parametrize("kind", ["kept_lease", "lock", "registration", "job"])
def test_a_hung_member_costs_a_new_lease_no_time(cluster, client, kind, ttl):
    queue = client.queue("/q", ttl=ttl)
    cluster.run(queue.put("job"))
    cluster.members[1].freeze()
    starts = {
        "kept_lease": lambda: client.kept_lease(ttl).__aenter__(),
        "lock": lambda: client.lock("/l", ttl=ttl).__aenter__(),
        "registration": lambda: client.registration("/r", "", ttl=ttl).start(),
        "job": lambda: queue.claim(timeout=0),
    }
    one = cluster.run(starts[kind]())
    lease = getattr(one, "lease", None) or getattr(one, "_lease", one)
    assert lease.seconds_left > ttl / 2
    cluster.advance(3 * ttl)
    assert not lease.is_lost


def test_a_hung_member_costs_an_existing_lease_no_time(cluster, client):
    lease = cluster.run(client.create_lease(4))
    cluster.members[1].freeze()
    assert cluster.run(client.keep_alive(lease).__aenter__()).seconds_left > 2


def test_a_lease_that_ends_before_its_creation_is_confirmed_is_replaced(
    cluster, client, monkeypatch
):
    create, delays = client.create_lease, [10, 0]

    async def create_slowly(ttl):
        lease = await create(ttl)
        await deferLater(cluster.reactor, delays.pop(0))
        return lease

    monkeypatch.setattr(client, "create_lease", create_slowly)
    lease = cluster.run(client.kept_lease(3).__aenter__())
    assert list(cluster.store.leases.by_id) == [int(lease.id, 16)]
    assert not lease.is_lost
