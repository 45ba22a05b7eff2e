"""Watches: every change once, in order, under all failures of members."""

from __future__ import annotations

import gc
import json
import random
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvdb.client import (
    Client,
    ClientError,
    Compacted,
    Delete,
    Event,
    Put,
    Unavailable,
    UnexpectedResponse,
    Watch,
)
from kvdb.client.testing import FakeCluster
from tests.client.scripted import answer, put_script, stream, then_cut
from tests.support.marks import mostly_slow


@pytest.fixture
def cluster() -> FakeCluster:
    return FakeCluster()


@pytest.fixture
def client(cluster: FakeCluster) -> Client:
    return cluster.client()


async def take(watch: Watch, count: int) -> list[Event]:
    return [await anext(watch) for _ in range(count)]


def sse(name: str, has_id: bool = True, **data: Any) -> bytes:
    place = f"id: {data.get('revision')}\n" if has_id else ""
    return f"event: {name}\n{place}data: {json.dumps(data)}\n\n".encode()


def put_event(revision: int, is_last: bool = True) -> bytes:
    data = {"key": "/k", "value": "v", "create_revision": 1, "version": revision}
    more = {"previous_revision": revision - 1, "time": 0.5}
    return sse("put", is_last, revision=revision, **data, **more)


def test_events_arrive_as_they_happen(cluster: FakeCluster, client: Client) -> None:
    cluster.run(client.put("/before", b""))

    async def story() -> list[Event]:
        async with client.watch(prefix="/w/") as watch:
            assert watch.revision == 2
            await client.put("/w/a", b"\xff")
            await client.put("/other", b"")
            await client.delete("/w/a")
            return await take(watch, 2)

    put, delete = cluster.run(story())
    assert put == Put(b"/w/a", b"\xff", 3, 3, 1, 0, 0.0)
    assert delete == Delete(b"/w/a", 5, 3, 0.0)


def test_previous_values(cluster: FakeCluster, client: Client) -> None:
    cluster.run(client.put("/a", b"\xff"))

    async def story() -> list[Event]:
        async with client.watch(prefix="/a", previous=True) as watch:
            await client.put("/a", b"two")
            await client.delete("/a")
            await client.put("/a", b"")
            return await take(watch, 3)

    told = cluster.run(story())
    assert [event.previous_value for event in told] == [b"\xff", b"two", None]


def test_watch_one_key(cluster: FakeCluster, client: Client) -> None:
    async def story() -> list[Event]:
        for key in ("/k", "/k2", "/k"):
            await client.put(key, b"")
        return await take(client.watch(key="/k", since=0), 2)

    assert [event.revision for event in cluster.run(story())] == [2, 4]


def test_failover(cluster: FakeCluster, client: Client) -> None:
    async def story() -> list[int]:
        seen = []
        async with client.watch() as watch:
            for turn in range(30):
                await client.put("/k", b"%d" % turn)
                await client.put("/l", b"%d" % turn)
                seen += [event.revision for event in await take(watch, 1)]
                member = cluster.members[turn % 3 + 1]
                member.stop()
                await client.put("/m", b"%d" % turn)
                member.start()
            while len(seen) < 90:
                seen += [event.revision for event in await take(watch, 1)]
            assert watch.connections > 5
            assert watch.revision == 91
        return seen

    assert cluster.run(story()) == list(range(2, 92))


@pytest.mark.parametrize("seed", mostly_slow(range(5), quick=1))
def test_each_change_is_delivered_once_under_failures(seed: int) -> None:
    source = random.Random(seed)
    cluster = FakeCluster()
    writer, reader = cluster.client(), cluster.client()
    seen: list[int] = []

    async def watch() -> None:
        async for event in reader.watch(since=0):
            seen.append(event.revision)
            if event.key == b"/end":
                return

    watching = Deferred.fromCoroutine(watch())
    for number in range(150):
        member = cluster.members[source.randint(1, 3)]
        what = source.choice(["stop", "freeze", "end", "cut", "lose", "", "", ""])
        if what == "stop":
            member.stop()
        elif what == "freeze":
            member.freeze()
        elif what == "end":
            member.end_watches()
        elif what == "cut":
            member.cut()
        elif what == "lose":
            member.responses_to_lose = 1
        cluster.run(writer.put("/k", b"%d" % number))
        if source.random() < 0.5:
            cluster.advance(source.choice([0.001, 0.1, 3.0, 40.0]))
        member.start()
        member.thaw()
    cluster.run(writer.put("/end", b""))
    cluster.run(watching)
    assert seen == list(range(2, cluster.store.revision + 1))
    assert len(seen) == 151


def test_failover_after_the_server_ends_the_watch(
    cluster: FakeCluster, client: Client
) -> None:
    async def story() -> list[Event]:
        async with client.watch() as watch:
            await client.put("/k", b"1")
            cluster.members[1].end_watches()
            await client.put("/k", b"2")
            events = await take(watch, 2)
            assert watch.connections == 2
            return events

    assert [event.revision for event in cluster.run(story())] == [2, 3]


def test_failover_from_a_silent_member(cluster: FakeCluster, client: Client) -> None:
    async def story() -> int:
        async with client.watch() as watch:
            cluster.members[1].freeze()
            await cluster.client(cluster.endpoints[1:]).put("/k", b"")
            return (await anext(watch)).revision

    assert cluster.run(story()) == 2
    assert 25 <= cluster.reactor.seconds() <= 29


def test_idle_watches_do_not_reconnect(cluster: FakeCluster, client: Client) -> None:
    watch = client.watch(prefix="/quiet/")
    cluster.run(watch.__aenter__())
    waiting = Deferred.fromCoroutine(watch.__anext__())
    cluster.run(client.put("/k", b""))
    cluster.advance(300)
    assert (watch.connections, watch.revision) == (1, 2), "progress was heard"
    cluster.run(watch.close())
    with pytest.raises(StopAsyncIteration):
        cluster.run(waiting)


def test_compacted_history_is_an_error(cluster: FakeCluster, client: Client) -> None:
    for number in range(10):
        cluster.run(client.put("/k", b"%d" % number))
    cluster.compact(5)
    with pytest.raises(Compacted):
        cluster.run(take(client.watch(since=3), 1))
    with pytest.raises(Compacted):
        cluster.run(client.watch(since=3).__aenter__())


def test_compaction_during_a_watch(cluster: FakeCluster, client: Client) -> None:
    end = sse("end", status=410, detail="too slow")
    put_script(cluster, 1, stream(sse("ready", revision=0), put_event(1), end))
    watch = client.watch()
    assert [event.revision for event in cluster.run(take(watch, 1))] == [1]
    with pytest.raises(Compacted, match="too slow"):
        cluster.run(take(watch, 1))


def test_repeated_events_are_dropped(cluster: FakeCluster, client: Client) -> None:
    put_script(
        cluster,
        1,
        then_cut(
            stream(sse("ready", revision=0), put_event(1), put_event(2), whole=False)
        ),
    )
    script = put_script(
        cluster,
        2,
        stream(
            sse("ready", revision=2),
            put_event(2),
            sse("news", of="a later release"),
            sse("progress", revision=3),
            put_event(3),
            put_event(4),
            whole=False,
        ),
    )
    seen = cluster.run(take(client.watch(), 3))
    assert [event.revision for event in seen] == [1, 2, 4]
    assert b"since=2" in script.requests[0]


def test_events_after_since_are_delivered_even_if_ready_is_newer(
    cluster: FakeCluster, client: Client
) -> None:
    put_script(cluster, 1, stream(sse("ready", revision=9), put_event(8), whole=False))
    assert cluster.run(take(client.watch(since=7), 1))[0].revision == 8


def test_truncated_events_are_ignored(cluster: FakeCluster, client: Client) -> None:
    half = put_event(2)[:-1]
    put_script(
        cluster,
        1,
        then_cut(stream(sse("ready", revision=0), put_event(1), half, whole=False)),
    )
    put_script(cluster, 2, stream(sse("ready", revision=1), put_event(2), whole=False))
    assert [e.revision for e in cluster.run(take(client.watch(), 2))] == [1, 2]


def test_reconnects_are_delayed(
    cluster: FakeCluster,
) -> None:
    script = put_script(cluster, 1, then_cut(stream(sse("ready", revision=0))))
    watch = cluster.client([cluster.endpoints[0]]).watch()
    waiting = Deferred.fromCoroutine(watch.__anext__())
    cluster.advance(60)
    assert 30 < len(script.requests) < 130
    cluster.run(watch.close())
    with pytest.raises(StopAsyncIteration):
        cluster.run(waiting)


def test_the_first_connection_times_out(cluster: FakeCluster, client: Client) -> None:
    for member in cluster.members.values():
        member.stop()
    with pytest.raises(Unavailable, match="refused"):
        cluster.run(take(client.watch(), 1))
    assert cluster.reactor.seconds() == pytest.approx(10)


@pytest.mark.parametrize("timeout", [1, 10])
def test_silent_members_do_not_extend_the_first_timeout(
    cluster: FakeCluster, timeout: float
) -> None:
    for member in cluster.members.values():
        member.freeze()
    with pytest.raises(Unavailable):
        cluster.run(cluster.client(timeout=timeout).watch().__aenter__())
    assert cluster.reactor.seconds() == pytest.approx(timeout)


def test_later_connections_do_not_time_out(
    cluster: FakeCluster, client: Client
) -> None:
    async def story() -> int:
        async with client.watch() as watch:
            for member in cluster.members.values():
                member.stop()
            for member in cluster.members.values():
                cluster.reactor.callLater(120, member.start)
            cluster.reactor.callLater(
                121, lambda: Deferred.fromCoroutine(client.put("/k", b""))
            )
            return (await anext(watch)).revision

    assert cluster.run(story()) == 2
    assert cluster.reactor.seconds() > 120


@pytest.mark.parametrize(
    ("script", "kind"),
    [
        (answer(400, b'{"detail": "why"}'), ClientError),
        (stream(b"data: x\n\nevent: put\ndata: no JSON\n\n"), UnexpectedResponse),
        (stream(sse("ready", revision="x")), UnexpectedResponse),
        (stream(sse("put", key="/k")), UnexpectedResponse),
        (stream(sse("end", detail="?")), UnexpectedResponse),
    ],
)
def test_a_response_that_is_not_a_stream(
    cluster: FakeCluster, client: Client, script: bytes, kind: type[Exception]
) -> None:
    put_script(cluster, 1, script)
    with pytest.raises(kind):
        cluster.run(take(client.watch(), 1))


def test_overlong_events_end_the_watch(
    cluster: FakeCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvdb.client.watch.MAX_EVENT_BYTES", 100)
    put_script(cluster, 1, stream(b"data: " + b"x" * 200, whole=False))
    with pytest.raises(UnexpectedResponse, match="more than 100"):
        cluster.run(take(client.watch(), 1))


def test_a_slow_reader_loses_nothing(cluster: FakeCluster, client: Client) -> None:
    async def story() -> list[int]:
        async with client.watch() as watch:
            for _ in range(60):
                await client.put("/k", b"x" * 50_000)
            seen = []
            for _ in range(60):
                waiting = Deferred.fromCoroutine(watch.__anext__())
                seen.append((await waiting).revision)
                later: Deferred[None] = Deferred()
                cluster.reactor.callLater(1, later.callback, None)
                await later
            return seen

    assert cluster.run(story()) == list(range(2, 62))


def test_a_cancelled_wait_loses_nothing(cluster: FakeCluster, client: Client) -> None:
    watch = client.watch()
    cluster.run(watch.__aenter__())
    waiting = Deferred.fromCoroutine(watch.__anext__())
    cluster.advance(1)
    waiting.cancel()
    with pytest.raises(CancelledError):
        cluster.run(waiting)
    cluster.run(client.put("/k", b""))
    assert cluster.run(take(watch, 1))[0].revision == 2
    assert watch.connections == 1


@pytest.mark.parametrize("closes_client", [False, True])
def test_a_forgotten_watch_frees_its_place_on_the_member(
    cluster: FakeCluster, client: Client, closes_client: bool
) -> None:
    def count() -> int:
        return sum(len(member.watches) for member in cluster.members.values())

    kept = cluster.run(client.watch().__aenter__())
    cluster.run(client.watch().__aenter__())
    assert count() == 2
    gc.collect()
    if closes_client:
        cluster.run(client.close())
        cluster.advance(0.1)
        assert count() == 0
    else:
        cluster.advance(15)  # until the next report of progress
        assert count() == 1 and kept.is_connected


def test_close_while_connecting(cluster: FakeCluster, client: Client) -> None:
    watch = client.watch()
    waiting = Deferred.fromCoroutine(watch.__anext__())
    cluster.run(watch.close())
    with pytest.raises(StopAsyncIteration):
        cluster.run(waiting)
    assert watch.connections == 0


@pytest.mark.parametrize("what", ["stop", "freeze"])
def test_close_while_the_cluster_is_unavailable(
    cluster: FakeCluster, client: Client, what: str
) -> None:
    watch = client.watch()
    cluster.run(watch.__aenter__())
    for member in cluster.members.values():
        getattr(member, what)()
    waiting = Deferred.fromCoroutine(watch.__anext__())
    cluster.advance(40.1)
    now = cluster.reactor.seconds()
    cluster.run(watch.close())
    with pytest.raises(StopAsyncIteration):
        cluster.run(waiting)
    assert cluster.reactor.seconds() == now


def test_close_does_not_mark_the_endpoint_as_failed(
    cluster: FakeCluster, client: Client
) -> None:
    watch = client.watch()
    cluster.run(watch.__aenter__())
    waiting = Deferred.fromCoroutine(watch.__anext__())
    cluster.run(watch.close())
    with pytest.raises(StopAsyncIteration):
        cluster.run(waiting)
    assert cluster.run(client.status()).id == 1


def test_a_cancelled_first_connection_can_be_retried(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.members[1].freeze()
    watch = client.watch(since=0)
    waiting = Deferred.fromCoroutine(watch.__anext__())
    cluster.advance(1)
    waiting.cancel()
    with pytest.raises(CancelledError):
        cluster.run(waiting)
    cluster.members[1].thaw()
    cluster.run(client.put("/k", b""))
    assert cluster.run(take(watch, 1))[0].revision == 2


def connections(cluster: FakeCluster) -> int:
    cluster.advance(0.1)
    return sum(
        end.connected
        for member in cluster.members.values()
        for end in member._connections
    )


def test_revisions_with_several_changes_are_complete(
    cluster: FakeCluster, client: Client
) -> None:
    """A revision that was cut off is delivered once, by a member that has all of it."""
    begin = sse("ready", revision=1) + put_event(2)
    halves = [put_event(3, is_last=False), put_event(3, is_last=False), put_event(3)]
    put_script(cluster, 1, then_cut(stream(begin + halves[0] + halves[1], whole=False)))
    put_script(cluster, 2, stream(begin + b"".join(halves) + put_event(4)))
    put_script(cluster, 3, stream(begin + b"".join(halves) + put_event(4)))

    async def job() -> list[tuple[int, int | None]]:
        async with client.watch(prefix="/", since=1) as watch:
            return [((await anext(watch)).revision, watch.revision) for _ in range(5)]

    found = cluster.run(job())
    assert found == [(2, 2), (3, 2), (3, 2), (3, 3), (4, 4)]


@pytest.mark.parametrize(
    "said",
    [
        None,
        stream(whole=False),
        stream(b"event: re", whole=False),
        stream(sse("ready", revision="x"), whole=False),
    ],
)
def test_a_watch_that_was_not_entered_has_no_connection(
    cluster: FakeCluster, client: Client, said: bytes | None
) -> None:
    put_script(cluster, 1, said)
    entering = Deferred.fromCoroutine(client.watch().__aenter__())
    cluster.advance(1)
    entering.cancel()
    with pytest.raises((CancelledError, UnexpectedResponse)):
        cluster.run(entering)
    assert connections(cluster) == 0


def test_malformed_events_are_errors(cluster: FakeCluster, client: Client) -> None:
    broken = stream(put_event(1), sse("put", key="/k"), put_event(3), whole=False)
    put_script(cluster, 1, broken, stream(put_event(2), whole=False))
    watch = client.watch(since=0)
    assert cluster.run(take(watch, 1))[0].revision == 1
    with pytest.raises(UnexpectedResponse):
        cluster.run(take(watch, 1))
    assert connections(cluster) == 0
    assert cluster.run(take(watch, 1))[0].revision == 2


def test_the_watches_of_a_client_end_with_it(cluster: FakeCluster) -> None:
    """Otherwise a thread that follows changes would keep its program running."""
    client = cluster.client()

    async def follow() -> list[Event]:
        async with client.watch(prefix="/w/") as watch:
            return [event async for event in watch]

    following = Deferred.fromCoroutine(follow())
    cluster.run(client.put("/w/a", b""))
    cluster.advance(1)
    cluster.run(client.close())
    assert [event.key for event in cluster.run(following)] == [b"/w/a"]


def test_a_client_closes_its_watches_in_the_order_of_their_creation(monkeypatch):
    """Otherwise a seed of the simulator would not always give the same run."""
    cluster, closed = FakeCluster(1), []
    client = cluster.client()
    watches = [client.watch(key=f"/{number}") for number in range(30)]

    async def close(watch):
        closed.append(watch)

    monkeypatch.setattr(type(watches[0]), "close", close)
    cluster.run(client.close())
    assert closed == watches
