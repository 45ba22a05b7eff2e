"""What a program gives up in an outage is free afterwards, and nothing else is."""

import asyncio
import warnings
from contextlib import suppress

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvdb.client import LeaseLost
from kvdb.client.aio import testing as aio_testing
from kvdb.client.leased import withdrawals
from kvdb.client.leased.tasks import CLEANUP_SECONDS
from kvdb.client.network.exchange import HTTPResponse
from kvdb.client.network.transport import HTTPTransport
from kvdb.client.sync import testing as sync_testing
from kvdb.client.testing import FakeCluster
from tests.client.refusals import refuse_compound

spawn = Deferred.fromCoroutine

TTL = 40
SOON = 6
"""Seconds after an outage in which no lease expires, but every client is back."""


@pytest.fixture
def cluster():
    cluster = FakeCluster(1)
    yield cluster
    cluster.close()


def stop(cluster, seconds=0):
    cluster.members[1].stop()
    cluster.advance(seconds)


def start(cluster, seconds=SOON):
    cluster.members[1].start()
    cluster.advance(seconds)


def leases(cluster):
    return {f"{one:016x}" for one in cluster.store.leases.by_id}


def proxy(monkeypatch, status_of):
    """Respond with `status_of(request)` in place of the members, unless that is 0."""
    ask = HTTPTransport._ask

    async def filtered(transport, endpoint, request, exchange):
        if status := status_of(request):
            return HTTPResponse(endpoint, status, {}, b"")
        return await ask(transport, endpoint, request, exchange)

    monkeypatch.setattr(HTTPTransport, "_ask", filtered)


async def job(client):
    await client.queue("/q").put("job")
    return await client.queue("/q", ttl=TTL).claim()


async def entered(block):
    return await block.__aenter__()


TAKE = {
    "lock": lambda client: entered(client.lock("/l", ttl=TTL)),
    "shared": lambda client: entered(client.lock("/l", ttl=TTL, shared=True)),
    "semaphore": lambda client: entered(client.semaphore("/l", 1, ttl=TTL)),
    "election": lambda client: entered(client.elect("/l", "me", ttl=TTL)),
    "job": job,
    "registration": lambda client: entered(client.registration("/r", "", ttl=TTL)),
    "kept lease": lambda client: entered(client.kept_lease(TTL)),
}


def take(cluster, kind="lock"):
    """Return a new client, what it has taken, and the id of its lease."""
    client = cluster.client()
    block = cluster.run(TAKE[kind](client))
    cluster.advance(SOON)  # the lease of a queue's check ends
    (lease,) = leases(cluster)
    return client, block, lease


def leave(cluster, block):
    cluster.run(block.__aexit__(ValueError))


@pytest.mark.parametrize("seconds", [0, TTL + 1], ids=["held", "lost"])
@pytest.mark.parametrize("kind", TAKE)
def test_what_is_given_up_in_an_outage_is_free_afterwards(cluster, kind, seconds):
    """
    The Python client ends a lease that its program has given up in an outage once the
    cluster is back, but none that is merely lost.
    """
    client, block, lease = take(cluster, kind)
    stop(cluster, seconds)
    leave(cluster, block)
    assert leases(cluster) == {lease}
    start(cluster)
    assert not leases(cluster) and not client._tasks


@pytest.mark.parametrize("kind", TAKE)
def test_a_lost_lease_lasts_until_it_is_given_up(cluster, kind):
    _, block, lease = take(cluster, kind)
    stop(cluster, TTL + 1)
    start(cluster)
    assert leases(cluster) == {lease}
    leave(cluster, block)
    cluster.advance(1)
    assert not leases(cluster)


@pytest.mark.parametrize("seconds", [0, TTL + 1], ids=["held", "lost"])
def test_a_supplied_lease_is_never_ended(cluster, seconds):
    client = cluster.client()
    lease = cluster.run(client.create_lease(TTL))
    kept = cluster.run(entered(client.keep_alive(lease)))
    stop(cluster, seconds)
    leave(cluster, kept)
    start(cluster)
    assert leases(cluster) == {lease}


def test_a_failed_wait_leaves_a_lost_lease_to_the_block_that_keeps_it(cluster):
    cluster.run(cluster.client().lock("/l", ttl=3600).acquire())
    lock = cluster.client().lock("/l", ttl=TTL)
    kept = cluster.run(entered(lock.lease))
    waiting = spawn(lock.acquire())
    cluster.advance(1)
    stop(cluster, TTL + 1)
    with pytest.raises(LeaseLost):
        cluster.run(waiting)
    start(cluster)
    assert kept.id in leases(cluster)
    leave(cluster, kept)
    cluster.advance(1)
    assert kept.id not in leases(cluster)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_waiter_ends_its_lease_after_its_withdrawal_is_dropped(
    cluster, monkeypatch, is_cancelled
):
    monkeypatch.setattr(withdrawals, "WITHDRAWAL_SECONDS", 15)
    cluster.run(cluster.client().lock("/l", ttl=3600).acquire())
    lock = cluster.client().lock("/l", ttl=TTL)
    waiting = spawn(lock.acquire())
    cluster.advance(1)
    old = lock.lease.id
    stop(cluster, TTL + 30)
    if is_cancelled:
        waiting.cancel()
        with pytest.raises(CancelledError):
            cluster.run(waiting)
    start(cluster)
    assert old not in leases(cluster)
    assert len(leases(cluster)) == (1 if is_cancelled else 2)


def test_a_lost_leader_leads_again_once_its_function_has_ended(cluster):
    terms, may_return = [], Deferred()

    async def function(leadership):
        terms.append(leadership.key)
        with suppress(CancelledError):
            await Deferred()
        await may_return

    client = cluster.client()
    spawn(client.lead("/l", function, ttl=TTL))
    cluster.advance(1)
    stop(cluster, TTL + 1)
    start(cluster)
    assert [cluster.run(client.owner("/l")).key] == terms
    may_return.callback(None)
    cluster.advance(1)
    assert len(terms) == 2


def test_a_cancelled_lost_leader_keeps_its_lease_until_its_function_has_ended(cluster):
    may_return = Deferred()

    async def function(leadership):
        with suppress(CancelledError):
            await Deferred()
        await may_return

    leading = spawn(cluster.client().lead("/l", function, ttl=TTL))
    cluster.advance(1)
    stop(cluster, TTL + 1)
    start(cluster)
    leading.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    cluster.advance(SOON)
    assert leases(cluster)
    may_return.callback(None)
    cluster.advance(1)
    assert not leases(cluster)


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_refused_renewal_of_a_lost_lease_deletes_no_registration(
    cluster, monkeypatch, is_closed
):
    _, registration, lease = take(cluster, "registration")
    created = cluster.store.get(b"/r").create_revision
    stop(cluster, TTL + 1)
    refusals = [403] * (1000 if is_closed else 1)

    def status_of(request):
        return refusals.pop() if refusals and request.method == "POST" else 0

    proxy(monkeypatch, status_of)
    start(cluster, TTL / 2)
    assert cluster.store.get(b"/r").create_revision == created
    if is_closed:
        leave(cluster, registration)
        cluster.advance(1)
        assert lease not in leases(cluster)


def test_a_second_attempt_in_a_block_of_the_lease_withdraws_the_lost_one(cluster):
    holder = cluster.client().lock("/l", ttl=3600)
    cluster.run(holder.acquire())
    lock = cluster.client().lock("/l", ttl=TTL)
    cluster.run(entered(lock.lease))
    waiting = spawn(lock.acquire())
    cluster.advance(1)
    stop(cluster, TTL + 1)
    with pytest.raises(LeaseLost):
        cluster.run(waiting)
    start(cluster)
    cluster.run(holder.release())
    assert cluster.run(lock.acquire(timeout=5))


def test_a_lost_lock_is_free_when_its_release_returns(cluster):
    _, lock, _ = take(cluster)
    stop(cluster, TTL + 1)
    start(cluster)
    leave(cluster, lock)
    assert not leases(cluster)


@pytest.mark.parametrize("status", [502, 503, 504])
def test_a_release_outlasts_a_proxy_without_members(cluster, monkeypatch, status):
    _, lock, _ = take(cluster)
    proxy(monkeypatch, lambda request: status)
    cluster.run(lock.release())
    cluster.advance(12)
    status = 0
    cluster.advance(SOON)
    assert not leases(cluster)


def test_a_release_in_single_steps_outlasts_an_outage_between_them(
    cluster, monkeypatch
):
    refuse_compound(monkeypatch)
    _, lock, lease = take(cluster)
    status = 503
    proxy(monkeypatch, lambda request: status if request.method == "DELETE" else 0)
    cluster.run(lock.release())
    assert leases(cluster) == {lease}
    status = 0
    cluster.advance(SOON)
    assert not leases(cluster)


def test_a_refused_withdrawal_is_not_repeated(cluster, monkeypatch):
    client, lock, _ = take(cluster)
    stop(cluster, TTL + 1)
    start(cluster, 0)
    refused = []
    proxy(monkeypatch, lambda request: refused.append(request.method) or 403)
    leave(cluster, lock)
    cluster.advance(SOON)
    assert refused == ["DELETE"] and not client._tasks


def test_closing_does_not_wait_for_an_outage(cluster):
    client, lock, _ = take(cluster)
    stop(cluster)
    leave(cluster, lock)
    begun = cluster.reactor.seconds()
    cluster.run(client.close())
    assert cluster.reactor.seconds() - begun <= 2 * CLEANUP_SECONDS + 0.1
    assert not client._tasks


def test_closing_just_after_an_outage_ends_what_was_given_up(cluster):
    client, lock, lease = take(cluster)
    stop(cluster)
    leave(cluster, lock)
    cluster.advance(5)
    start(cluster, 0)
    assert leases(cluster) == {lease}, "the withdrawal still pauses"
    cluster.run(client.close())
    assert not leases(cluster)


def test_a_lost_lock_does_not_reopen_its_closed_client(cluster):
    client, lock, _ = take(cluster)
    stop(cluster, TTL + 1)
    cluster.run(client.close())
    with warnings.catch_warnings(record=True, action="always") as caught:
        leave(cluster, lock)
    assert not [one for one in caught if "client is closed" in str(one.message)]
    assert not client._tasks


def test_the_blocking_client_withdraws_a_lost_lock():
    cluster = sync_testing.FakeCluster(1)
    with cluster.client() as client:
        with pytest.raises(LeaseLost), client.lock("/l", ttl=TTL):
            stop(cluster, TTL + 1)
        start(cluster)
        assert client.owner("/l") is None


def test_the_asyncio_client_withdraws_the_lock_of_a_cancelled_task():
    async def story():
        async with aio_testing.FakeCluster(1) as cluster, cluster.client() as client:
            with pytest.raises(asyncio.CancelledError):
                async with client.lock("/l", ttl=TTL):
                    cluster.members[1].stop()
                    raise asyncio.CancelledError
            await cluster.advance(12)
            cluster.members[1].start()
            await cluster.advance(SOON)
            return await client.owner("/l")

    assert asyncio.run(story()) is None
