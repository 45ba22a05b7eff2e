"""Clients and watches spread over the members, and return to them."""

from collections import Counter

from twisted.internet.defer import Deferred

from kvdb.client.network.spreading import RETURN_SECONDS
from kvdb.client.testing import FakeCluster
from kvdb.tools.cli.runtime.options import make_client
from tests.client.scripted import answer, put_script


def followed(watch):
    revisions = []

    async def follow():
        async for event in watch:
            revisions.append(event.revision)  # noqa: PERF401 (it never ends)

    Deferred.fromCoroutine(follow())
    return revisions


def used(cluster, clients):
    return [cluster.run(client.status()).id for client in clients]


def test_watches_spread_and_return_with_each_event_once():
    cluster = FakeCluster()
    client = cluster.client(spread=True)
    watches = [client.watch("/", since=1) for _ in range(45)]
    seen, written = [followed(watch) for watch in watches], []

    def counts():
        for _ in range(5):
            written.append(cluster.run(client.put("/k", "")))
            cluster.advance(5)
        found = Counter(watch.endpoint for watch in watches)
        return [found[url] for url in cluster.endpoints]

    assert counts() == [15, 15, 15]
    cluster.members[1].stop()
    assert min(counts()[1:]) > 15
    cluster.members[1].start()
    assert counts() == [15, 15, 15]
    assert seen == [written] * 45


def test_requests_spread_and_return_alike_in_every_run():
    cluster, again = FakeCluster(), FakeCluster()
    clients = [cluster.client(spread=True) for _ in range(15)]
    before = used(cluster, clients)
    assert set(before) == {1, 2, 3}
    assert before == used(again, [again.client(spread=True) for _ in clients])
    cluster.members[1].stop()
    assert set(used(cluster, clients)) == {2, 3}
    cluster.members[1].start()
    cluster.advance(RETURN_SECONDS)
    used(cluster, clients)
    cluster.advance(1)
    assert used(cluster, clients) == before


def test_a_member_that_hangs_is_waited_for_once():
    cluster = FakeCluster()
    client = cluster.client(spread=True)
    cluster.members[cluster.run(client.status()).id].freeze()
    cluster.run(client.put("/k", ""))
    for _ in range(3):
        cluster.advance(RETURN_SECONDS)
        cluster.run(client.put("/k", ""), seconds=0.1)
        cluster.run(client.watch().__aenter__(), seconds=0.1)
    cluster.run(client.close())


def test_after_all_have_failed():
    cluster = FakeCluster()
    client = cluster.client(spread=True)
    for member in cluster.members.values():
        member.stop()
    for node in (2, 3):
        cluster.reactor.callLater(2, cluster.members[node].start)
    assert cluster.run(client.put("/k", ""), seconds=4) == 2


def test_a_watch_that_cannot_return_keeps_its_stream():
    cluster = FakeCluster()
    client = cluster.client(spread=True)
    own = cluster.members[cluster.run(client.status()).id]
    own.stop()
    watch = client.watch()
    seen = followed(watch)
    script = put_script(cluster, own.id, answer(200), answer(410))
    own.start()
    cluster.advance(60)
    revision = cluster.run(cluster.client([watch.endpoint]).put("/k", ""))
    cluster.advance(1)
    assert (seen, watch.connections) == ([revision], 1)
    assert 2 <= len(script.requests) <= 60 / RETURN_SECONDS


def test_kvdbctl_and_fake_clusters_keep_the_given_order():
    cluster = FakeCluster()
    assert set(used(cluster, [cluster.client() for _ in range(9)])) == {1}
    options = {"endpoints": ",".join(f"m{n}.test:1" for n in range(60))}
    client = make_client(options, cluster.reactor, {}.get)
    assert client._calls.endpoints.current == "http://m0.test:1"
