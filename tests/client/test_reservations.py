"""Each way to finish with a lease gives its reserved connection back to the calls."""

import contextlib

import pytest

from kvdb.client import ClientError, NotFound
from kvdb.client.network.transport import HTTPTransport
from kvdb.client.testing import FakeCluster


async def release_a_lock(client):
    async with client.lock("/l"):
        pass


async def acknowledge_a_job(client):
    await client.queue("/q").put("job")
    await (await client.queue("/q").claim()).ack()


async def leave_a_kept_lease(client):
    async with client.kept_lease(10):
        pass


async def leave_anothers_lease(client):
    async with client.keep_alive(await client.create_lease(10)):
        pass


async def fail_to_create_a_lease(client):
    with contextlib.suppress(ClientError):
        await client.registration("/r", bytes(2 << 20)).start()


@pytest.mark.parametrize("has_another", [False, True])
@pytest.mark.parametrize(
    "use",
    [
        release_a_lock,
        acknowledge_a_job,
        leave_a_kept_lease,
        leave_anothers_lease,
        fail_to_create_a_lease,
    ],
)
def test_the_reservation_ends_with_the_last_lease(use, has_another, monkeypatch):
    steps, send = [], HTTPTransport._send

    def record(self, endpoint, request, exchange):
        if request.method == "DELETE" or b"end_lease" in (request.body or b""):
            steps.append("end")
        return send(self, endpoint, request, exchange)

    monkeypatch.setattr(HTTPTransport, "_send", record)
    monkeypatch.setattr(HTTPTransport, "unreserve", lambda *_: steps.append("share"))
    cluster = FakeCluster()
    client = cluster.client()
    if has_another:
        cluster.run(client.create_lease(10))
    cluster.run(use(client))
    if has_another:
        assert "share" not in steps
    else:
        assert steps[0] == "share", "the request that ends a lease needs it too"


def renew_by_hand(cluster, client):
    lease = cluster.run(client.create_lease(10))
    cluster.run(cluster.client().end_lease(lease))
    with pytest.raises(NotFound):
        cluster.run(client.renew_lease(lease))


def renew_in_the_background(cluster, client):
    kept = cluster.run(client.kept_lease(10).__aenter__())
    cluster.run(cluster.client().end_lease(kept.id))
    cluster.run(kept.when_lost())


@pytest.mark.parametrize("has_another", [False, True])
@pytest.mark.parametrize("renew", [renew_by_hand, renew_in_the_background])
def test_the_reservation_ends_when_a_renewal_misses_the_last_lease(
    renew, has_another, monkeypatch
):
    """A program that then creates another lease must not need a new connection."""
    shared = []
    monkeypatch.setattr(HTTPTransport, "unreserve", lambda one, _: shared.append(one))
    cluster = FakeCluster()
    client = cluster.client()
    if has_another:
        cluster.run(client.create_lease(10))
    renew(cluster, client)
    assert (client._calls.transport in shared) is not has_another
