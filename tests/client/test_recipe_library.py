"""The recipes of `kvdb.client.recipes` under faults, on in-memory clusters."""

from __future__ import annotations

import asyncio
import gc
import json
import sys

import pytest
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from kvdb.client import LeaseLost, OutcomeUnknown, Unavailable, txn
from kvdb.client.aio.testing import FakeCluster as AsyncCluster
from kvdb.client.leased.key import LeasedKey
from kvdb.client.network.memory_connection import End
from kvdb.client.network.transport import HTTPTransport
from kvdb.client.recipes import mapping
from kvdb.client.recipes.queue import RECOVERY_SECONDS
from kvdb.client.recipes.semaphore import Semaphore
from kvdb.client.settings import next_items
from kvdb.client.sync.testing import FakeCluster as BlockingCluster
from kvdb.client.testing import FakeCluster
from kvdb.core.store import commands

spawn = Deferred.fromCoroutine


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def client(cluster):
    return cluster.client()


def outage(cluster, seconds, members=(1, 2, 3)):
    for number in members:
        cluster.members[number].stop()
    cluster.advance(seconds)
    for number in members:
        cluster.members[number].start()


def keys(cluster, prefix=""):
    page = cluster.run(anext(cluster.client().pages(prefix, page_keys=1000)))
    return [entry.key for entry in page.entries]


def put_all(cluster, values):
    puts = [txn.Put(key, value) for key, value in values.items()]
    client = cluster.client()
    for start in range(0, len(puts), 128):
        cluster.run(client.txn([], puts[start : start + 128]))
    cluster.advance(0.1)


def test_a_watch_groups_events_by_revision(cluster, client):
    watch = client.watch("/", since=cluster.store.revision)
    put_all(cluster, {"/a": "1", "/b": "1"})
    put_all(cluster, {"/c": "1"})
    assert [event.key for event in cluster.run(watch.next_revision())] == [b"/a", b"/b"]
    assert watch.revision == cluster.store.revision - 1
    assert [event.key for event in cluster.run(watch.next_revision())] == [b"/c"]


# The watched mapping.


def test_a_mapping_changes_by_whole_revisions(cluster, client):
    put_all(cluster, {"/db/host": "old", "/db/port": "old", "/dbx": "other"})
    changes = []
    db = cluster.run(client.watched_mapping("/db/", on_change=changes.append).start())
    first = db.snapshot()
    put_all(cluster, {"/db/host": "new", "/db/port": "new"})
    assert [dict(change.after) for change in changes] == [
        {"host": b"old", "port": b"old"},
        {"host": b"new", "port": b"new"},
    ]
    assert changes[1].keys == {"host", "port"}
    assert changes[1].before == first == {"host": b"old", "port": b"old"}
    assert db.revision == cluster.store.revision


def test_all_pages_of_a_mapping_show_one_revision(cluster, client, monkeypatch):
    monkeypatch.setattr(mapping, "KEYS_IN_PAGE", 1)
    put_all(cluster, {"/m/a": "0", "/m/b": "0", "/m/c": "0"})
    cluster.members[1].latency = 0.1
    writer = cluster.client([cluster.members[2].url])
    seen = []
    starting = spawn(client.watched_mapping("/m/", on_change=seen.append).start())
    for turn in range(20):
        cluster.run(writer.txn([], [txn.Put(f"/m/{k}", str(turn)) for k in "abc"]))
        cluster.advance(0.1)
    cluster.run(starting)
    assert {len(set(change.after.values())) for change in seen} == {1}


@pytest.mark.parametrize("members", [(1, 2, 3), (2, 3)])
def test_a_mapping_serves_in_an_outage_and_says_how_stale(cluster, client, members):
    put_all(cluster, {"/m/a": "1"})
    found = cluster.run(client.watched_mapping("/m/").start())
    cluster.advance(100)
    assert found.is_connected
    assert found.staleness <= 11
    outage(cluster, 60, members)
    assert found == {"a": b"1"}
    assert found.staleness >= 57
    cluster.advance(12)
    assert found.staleness <= 11


def test_a_mapping_lists_again_after_a_compaction(cluster):
    put_all(cluster, {"/m/same": "1", "/m/gone": "1", "/m/changed": "1"})
    client, changes = cluster.client([cluster.members[3].url]), []
    found = cluster.run(client.watched_mapping("/m/", on_change=changes.append).start())
    cluster.members[3].stop()
    cluster.run(cluster.client().delete("/m/gone"))
    put_all(cluster, {"/m/changed": "2"})
    put_all(cluster, {"/other": ""})
    cluster.compact(cluster.store.revision)
    cluster.members[3].start()
    cluster.advance(5)
    assert found == {"same": b"1", "changed": b"2"}
    assert [change.keys for change in changes[1:]] == [{"gone", "changed"}]


def test_a_value_that_cannot_be_decoded_leaves_the_last_valid_one(cluster, client):
    put_all(cluster, {"/m/a": "1", b"/m/\xff": "2"})
    found = cluster.run(client.watched_mapping("/m/", decode=json.loads).start())
    put_all(cluster, {"/m/a": "{", "/m/b": "3"})
    assert found == {"a": 1, "\udcff": 2, "b": 3}
    assert isinstance(found.errors["a"], ValueError)
    put_all(cluster, {"/m/a": "4"})
    assert (found["a"], dict(found.errors)) == (4, {})
    put_all(cluster, {"/m/a": "{"})
    cluster.run(client.delete("/m/a"))
    cluster.advance(1)
    assert (found.get("a"), dict(found.errors)) == (None, {})
    put_all(cluster, {"/m/a": "{"})
    with pytest.raises(ValueError, match="'a' cannot be decoded"):
        found.get("a")


def test_a_new_listing_keeps_the_last_valid_values(cluster):
    put_all(cluster, dict.fromkeys(["/m/early", "/m/late", "/m/gone"], "1"))
    client = cluster.client()
    found = cluster.run(client.watched_mapping("/m/", decode=int).start())
    put_all(cluster, {"/m/early": "x", "/m/gone": "x"})
    cluster.run(found.close())
    cluster.run(client.delete("/m/gone"))
    put_all(cluster, {"/m/late": "x"})
    cluster.compact(cluster.store.revision)
    cluster.run(found.start())
    assert found == {"early": 1, "late": 1}
    assert set(found.errors) == {"early", "late"}


def check_that_a_typo_is_no_missing_key(found):
    for contents in found, found.snapshot():
        with pytest.raises(ValueError, match="'bad' cannot be decoded"):
            contents["bad"]
        with pytest.raises(ValueError) as raised:
            contents.get("bad", 0)
        assert raised.value.__cause__ is contents.errors["bad"]
        for copy in (dict, lambda mapping: {**mapping}):
            with pytest.raises(ValueError, match="'bad' cannot be decoded"):
                copy(contents)
        assert "bad" in contents and set(contents.keys()) == {"good", "bad"}
        assert (dict(contents.items()), len(contents)) == ({"good": 1}, 1)
        assert (list(contents), list(contents.values())) == (["good"], [1])
        assert contents.get("missing", 7) == 7


TYPO = [txn.Put("/m/good", "1"), txn.Put("/m/bad", "x")]


def test_reading_a_key_without_a_valid_value_raises(cluster, client):
    cluster.run(client.txn([], TYPO))
    found = cluster.run(client.watched_mapping("/m/", decode=int).start())
    check_that_a_typo_is_no_missing_key(found)


def test_reading_a_key_without_a_valid_value_raises_in_the_blocking_client():
    with BlockingCluster().client() as client:
        client.txn([], TYPO)
        with client.watched_mapping("/m/", decode=int) as found:
            check_that_a_typo_is_no_missing_key(found)


def test_reading_a_key_without_a_valid_value_raises_in_the_asyncio_client():
    async def main():
        async with AsyncCluster() as cluster, cluster.client() as client:
            await client.txn([], TYPO)
            async with client.watched_mapping("/m/", decode=int) as found:
                check_that_a_typo_is_no_missing_key(found)

    asyncio.run(asyncio.wait_for(main(), 60))


def test_a_callback_can_compare_a_correction_with_the_past(cluster, client):
    changes = []
    cluster.run(client.txn([], TYPO))
    found = client.watched_mapping("/m/", decode=int, on_change=changes.append)
    cluster.run(found.start())
    put_all(cluster, {"/m/bad": "2"})
    first, correction = changes
    assert (correction.before.get("bad"), correction.after["bad"]) == (None, 2)
    assert "bad" not in correction.before and dict(correction.before) == {"good": 1}
    with pytest.raises(ValueError):
        first.after.get("bad")


def test_the_first_exception_of_a_decoder_is_logged_as_an_error(
    cluster, client, caplog
):
    put_all(cluster, {"/m/a": "{", "/m/b": "{"})
    cluster.run(client.watched_mapping("/m/", decode=json.loads).start())
    [error] = [record for record in caplog.records if record.levelname == "ERROR"]
    kind, _, traceback = error.exc_info
    assert kind is json.JSONDecodeError
    assert traceback is not None
    assert error.getMessage().endswith("for the key '/m/a'")


def test_a_key_that_cannot_be_decoded_cannot_forge_a_line_of_the_log(
    cluster, client, caplog
):
    put_all(cluster, {b"/m/\xff\n%s": "{"})
    cluster.run(client.watched_mapping("/m/", decode=json.loads).start())
    assert r"for the key '/m/\\xff\n%s'" in caplog.text


def test_a_slow_or_failing_callback_gets_merged_changes(cluster, client, caplog):
    changes, busy = [], Deferred()

    async def on_change(change):
        changes.append(change)
        if len(changes) == 1:
            await busy
        raise KeyError("a bug")

    found = cluster.run(client.watched_mapping("/m/", on_change=on_change).start())
    for number in range(20):
        cluster.run(client.put(f"/m/{number}", ""))
        cluster.run(client.delete(f"/m/{number}"))
        put_all(cluster, {"/m/a": str(number)})
    assert found == {"a": b"19"}
    busy.callback(None)
    cluster.advance(1)
    assert [change.keys for change in changes] == [set(), {"a"}]
    assert "a bug" in caplog.text


def test_a_slow_decoder_counts_as_staleness_and_skips_old_values(cluster, client):
    context = client._context(lambda call: deferLater(cluster.reactor, 5, call))
    found = cluster.run(mapping.WatchedMapping(context, "/m/", int, None).start())
    for number in range(30):
        put_all(cluster, {"/m/a": str(number), f"/m/{number}": "0"})
        cluster.run(client.delete(f"/m/{number}"))
    cluster.advance(3)
    assert found["a"] == 0
    assert found.staleness > 5
    cluster.advance(5)
    assert found == {"a": 29}
    assert found.staleness < 10


def test_changes_that_arrive_late_count_as_staleness(cluster, client, monkeypatch):
    found = cluster.run(client.watched_mapping("/m/", decode=int).start())
    watch, receive = found._watch, found._watch.next_revision

    async def slowly():
        await deferLater(cluster.reactor, 1)
        events = await receive()
        watch.heard_at = client._reactor.seconds()
        return events

    monkeypatch.setattr(watch, "next_revision", slowly)
    for number in range(40):
        put_all(cluster, {"/m/a": str(number)})
    cluster.advance(25)
    assert found["a"] < 39
    assert found.staleness > 20
    cluster.advance(40)
    assert found["a"] == 39
    assert found.staleness <= 11


def test_a_mapping_that_cannot_start_says_so(cluster, client):
    found = client.watched_mapping("/m/")
    for member in cluster.members.values():
        member.stop()
    with pytest.raises(Unavailable):
        cluster.run(found.start())
    with pytest.raises(RuntimeError, match="never started"):
        found.get("a")


# The registration.


def test_a_registration_comes_back(cluster, client):
    registration = cluster.run(client.registration("/s/1", "here", ttl=3).start())
    for fault in (
        lambda: outage(cluster, 30),
        lambda: cluster.run(client.delete("/s/1")),
        lambda: cluster.run(client.end_lease(registration._lease.id)),
    ):
        fault()
        cluster.advance(10)
        assert registration.is_registered
        assert cluster.run(client.get("/s/1")).value == b"here"
    cluster.run(registration.close())
    assert (keys(cluster), registration.is_registered) == ([], False)


def test_two_registrations_of_one_key_do_not_fight(cluster, client):
    old = cluster.run(client.registration("/s/1", "old").start())
    new = cluster.run(cluster.client().registration("/s/1", "new").start())
    written = cluster.run(client.get("/s/1"))
    cluster.advance(30)
    assert cluster.run(client.get("/s/1")) == written
    assert (old.is_registered, new.is_registered) == (False, True)
    cluster.run(new.close())
    cluster.advance(1)
    assert cluster.run(client.get("/s/1")).value == b"old"


# The leadership loop.


@pytest.mark.slow
def test_one_process_leads_after_every_fault(cluster, client):
    leading, tokens = [], []

    async def work(leadership):
        leading.append(leadership)
        tokens.append(leadership.revision)
        try:
            await Deferred()
        finally:
            assert not leadership.is_held
            leading.remove(leadership)

    loops = [spawn(cluster.client().lead("/leader", work)) for _ in range(2)]
    cluster.advance(1)
    for fault in (
        lambda: outage(cluster, 26),
        lambda: outage(cluster, 40, (2, 3)),
        lambda: cluster.run(client.delete(leading[0].key)),
        lambda: cluster.run(client.delete_prefix("/leader/")),
    ):
        before = leading[0]
        fault()
        cluster.advance(30)
        assert len(leading) == 1
        with pytest.raises(LeaseLost):
            before.check()
    assert tokens == sorted(set(tokens))
    assert len(keys(cluster, "/leader/")) == 2
    for loop in loops:
        loop.addErrback(lambda _: None).cancel()
    cluster.advance(1)
    assert (leading, keys(cluster)) == ([], [])


def test_a_leader_that_fails_campaigns_again(cluster, client, caplog):
    calls = []

    async def work(leadership):
        calls.append(leadership)
        if len(calls) < 3:
            raise KeyError("a bug")

    cluster.run(client.lead("/leader", work))
    assert (len(calls), keys(cluster)) == (3, [])
    assert "a bug" in caplog.text


# The semaphore and the counter.


def test_a_semaphore_admits_its_number_of_holders(cluster, client):
    places = [client.semaphore("/s", 2) for _ in range(4)]
    assert [cluster.run(one.acquire(timeout=1)) for one in places[:3]] == [1, 1, 0]
    for place in places[2:]:
        spawn(place.acquire())
        cluster.advance(1)
    cluster.run(places[0].release())  # not the holder just ahead of the first waiter
    cluster.advance(1)
    assert [place.is_held for place in places] == [False, True, True, False]
    cluster.run(client.delete(places[2].key))
    cluster.advance(1)
    assert [place.is_held for place in places] == [False, True, False, True]


def test_a_release_wakes_few_waiters_of_a_semaphore(cluster, client, monkeypatch):
    places = [client.semaphore("/s", 3, ttl=3600) for _ in range(15)]
    for place in places:
        spawn(place.acquire())
    cluster.advance(1)
    woken, look = [], Semaphore._next_older
    monkeypatch.setattr(
        Semaphore, "_next_older", lambda *both: woken.append(both[0]) or look(*both)
    )
    for number in range(2, 13):  # the first two holders stay
        woken.clear()
        cluster.run(places[number].release())
        cluster.advance(0.1)
        assert woken == places[number + 1 : number + 3]
        assert [one for one in places[2:] if one.is_held] == [places[number + 1]]


def test_concurrent_additions_count_once_each(cluster):
    cluster.members[1].responses_to_lose = 3
    adding = [spawn(cluster.client().counter("/n").add(2)) for _ in range(20)]
    assert sorted(cluster.run(gatherResults(adding))) == list(range(2, 42, 2))


@pytest.mark.parametrize("clients", [1, 2, 8])
def test_no_caller_of_a_busy_counter_starves(cluster, clients):
    for member in cluster.members.values():
        member.latency = 0.001
    pool, totals, overtaken = [cluster.client() for _ in range(clients)], [], []

    async def keep_adding(client):
        while (before := len(totals)) < 200:
            totals.append(await client.counter("/n").add())
            overtaken.append(len(totals) - before)

    cluster.run(
        gatherResults([spawn(keep_adding(pool[n % clients])) for n in range(8)])
    )
    assert sorted(totals) == list(range(1, len(totals) + 1))
    assert max(overtaken) <= 50


def test_a_counter_refuses_another_value(cluster, client):
    put_all(cluster, {"/n": "1_0"})
    with pytest.raises(ValueError, match="/n"):
        cluster.run(client.counter("/n").add())


@pytest.mark.parametrize("recipe", ["counter", "queue"])
def test_a_retry_after_an_unknown_outcome_counts_once(cluster, recipe):
    member = cluster.members[1]
    client = cluster.client([member.url], timeout=0.01)
    counter, queue = client.counter("/n"), client.queue("/q")
    write, argument, read = {
        "counter": (counter.add, 1, counter.get),
        "queue": (queue.put, "job", queue.count),
    }[recipe]
    member.responses_to_lose = 1
    with pytest.raises(OutcomeUnknown) as first:
        cluster.run(write(argument))
    member.stop()
    with pytest.raises(OutcomeUnknown) as unknown:
        cluster.run(write(argument, retry_of=first.value))
    member.start()
    cluster.run(write(argument))
    cluster.run(write(argument, retry_of=unknown.value))
    assert cluster.run(read()) == 2


# The work queue.


def test_a_worker_that_loses_every_job_gets_no_error(cluster, client, monkeypatch):
    queue, send = client.queue("/q"), LeasedKey.write
    cluster.run(queue.put("job"))
    cluster.members[1].latency = 0.01

    async def lose(leased, _, then):
        return await send(leased, [txn.Compare("/missing", exists=True)], then)

    monkeypatch.setattr(LeasedKey, "write", lose)
    assert cluster.run(queue.claim(timeout=1)) is None


def test_a_producer_that_wakes_nobody_returns(cluster, client, monkeypatch):
    cluster.run(client.put("/q/_queue/idle/" + "0" * 16, ""))
    cluster.members[1].latency = 1
    send = client.txn

    async def come_second(compares, then, **more):
        if isinstance(then[0], txn.Delete):
            then = [txn.Delete("/missing")]
        return await send(compares, then, **more)

    monkeypatch.setattr(client, "txn", come_second)
    assert cluster.run(client.queue("/q").put("job"))


def test_jobs_come_in_order_and_other_keys_stay(cluster, client):
    others = {"/jobs/daily/1f": "", "/jobs/note": "", "/jobs/_queue/waiting/0": ""}
    put_all(cluster, others)
    queue = client.queue("/jobs")
    ids = [cluster.run(queue.put(str(number))) for number in range(20)]
    for number, wanted in enumerate(ids):
        job = cluster.run(queue.claim(timeout=0))
        assert (job.id, job.value, job.attempt) == (wanted, b"%d" % number, 1)
        assert cluster.run(job.ack())
    assert cluster.run(queue.claim(timeout=1)) is None
    cluster.advance(2 * RECOVERY_SECONDS)
    assert keys(cluster) == sorted(key.encode() for key in others)


def test_of_workers_that_claim_at_the_same_time_one_gets_the_job(cluster, client):
    cluster.run(client.queue("/q").put("job"))
    # A recent check for abandoned jobs keeps any worker from falling behind in one.
    cluster.run(client.put("/q/_queue/checked", ""))
    queues = [cluster.client([cluster.members[1].url]).queue("/q") for _ in range(4)]
    claims = [spawn(queue.claim(timeout=0)) for queue in queues]
    jobs = [job for job in cluster.run(gatherResults(claims)) if job is not None]
    assert [job.value for job in jobs] == [b"job"]
    assert cluster.run(jobs[0].ack())


@pytest.mark.slow
def test_each_job_runs_once_although_responses_are_lost(cluster, client):
    done = []

    async def work(queue):
        async for job in queue:
            async with job:
                await deferLater(cluster.reactor, 4)  # longer than the TTL
                done.append(job.value)

    clients = [cluster.client([cluster.members[1].url]) for _ in range(4)]
    workers = [spawn(work(one.queue("/q", ttl=3))) for one in clients]
    for number in range(20):
        cluster.members[1].responses_to_lose = 2
        cluster.run(client.queue("/q").put(b"%02d" % number))
        cluster.advance(0.7)
    cluster.advance(30)
    assert sorted(done) == [b"%02d" % number for number in range(20)]
    for one in clients:
        cluster.run(one.close())
    cluster.run(gatherResults(workers))


@pytest.mark.parametrize("fault", ["death", "deletion"])
def test_an_abandoned_job_runs_again(cluster, client, fault):
    queue = client.queue("/q")
    cluster.run(queue.put("job"))
    first = cluster.run(cluster.client([cluster.members[3].url]).queue("/q").claim())
    if fault == "death":
        cluster.members[3].stop()
    else:
        cluster.run(client.delete_prefix("/q/_queue/owners/"))
    second = cluster.run(queue.claim(), 10 + 3 * RECOVERY_SECONDS)
    assert (second.id, second.attempt, first.is_held) == (first.id, 2, False)
    cluster.members[3].start()
    assert not cluster.run(first.ack())
    assert cluster.run(second.ack())
    assert cluster.run(queue.count()) == 0


def test_an_acknowledgement_waits_for_the_end_of_an_outage(cluster, client):
    queue = client.queue("/q")
    cluster.run(queue.put("job"))
    acknowledging = spawn(cluster.run(queue.claim()).ack())
    outage(cluster, 60)
    assert cluster.run(acknowledging)
    assert cluster.run(queue.count()) == 0


def test_a_released_job_goes_last_and_a_deleted_one_is_skipped(cluster, client):
    queue = client.queue("/q")
    ids = [cluster.run(queue.put(value)) for value in "abc"]
    cluster.run(client.delete(f"/q/_queue/jobs/{ids[1]}"))
    cluster.run(cluster.run(queue.claim()).release())
    jobs = [cluster.run(queue.claim()) for _ in range(2)]
    assert [(job.value, job.attempt) for job in jobs] == [(b"c", 1), (b"a", 2)]


@pytest.mark.parametrize(
    ("delay", "closes", "late"), [(2.5, False, 0.1), (20, True, 12), (70, False, 12)]
)
def test_a_job_returns_after_its_delay(cluster, client, delay, closes, late):
    cluster.run(client.queue("/q").put("job"))
    job = cluster.run(client.queue("/q").claim())
    with pytest.raises(ValueError, match="delay"):
        cluster.run(job.release(delay=-1))
    began = cluster.reactor.seconds()
    cluster.run(job.release(delay=delay))
    assert not cluster.run(job.ack())
    if closes:
        cluster.run(client.close())
    again = cluster.run(cluster.client().queue("/q").claim())
    assert (again.id, again.attempt) == (job.id, 2)
    assert delay <= cluster.reactor.seconds() - began <= delay + late


def test_stopping_a_queue_lets_its_workers_finish(cluster, client):
    queue, done = client.queue("/q"), []

    async def work():
        async for job in queue:
            async with job:
                await deferLater(cluster.reactor, 5)
                done.append(job.is_held)

    cluster.run(queue.put("first"))
    workers = [spawn(work()) for _ in range(2)]
    cluster.advance(1)
    queue.stop()
    cluster.advance(0.1)
    cluster.run(queue.put("second"))
    cluster.run(gatherResults(workers), 5)
    assert (done, cluster.run(queue.count())) == ([True], 1)


@pytest.mark.parametrize("records", [["claimed"], ["claimed", "owners"], ["waiting"]])
def test_a_job_whose_records_are_deleted_returns_once(cluster, client, records):
    queue = client.queue("/q")
    wanted = cluster.run(queue.put("job"))
    first = cluster.run(queue.claim())
    if records == ["waiting"]:
        cluster.run(first.release())
    for kind in records:
        cluster.run(client.delete_prefix(f"/q/_queue/{kind}/"))
    stranded_at = cluster.store.revision
    second = cluster.run(queue.claim(), 3 * RECOVERY_SECONDS)
    cluster.run(queue._keys.restore(wanted.encode(), stranded_at))  # a slower worker
    assert cluster.run(queue.claim(timeout=1)) is None
    assert (second.id, second.value, second.attempt) == (wanted, b"job", 2)
    assert (first.is_held, cluster.run(second.ack())) == (False, True)


def cost_of_a_job(monkeypatch, *, waiting=0, claimed=0, idle=0):
    """The requests and bytes of all clients to add, claim and finish a job."""
    cluster = FakeCluster()
    client = cluster.client()
    queue = client.queue("/q", ttl=3600)
    for number in range(waiting):
        job = b"%032x" % number
        cluster.apply(commands.Put(b"/q/_queue/jobs/" + job, b"job"))
        cluster.apply(commands.Put(b"/q/_queue/waiting/%016x-%s" % (0, job), b"0"))
    for number in range(waiting, waiting + claimed):
        for kind in (b"jobs", b"claimed", b"owners"):
            cluster.apply(commands.Put(b"/q/_queue/%s/%032x" % (kind, number), b"1"))
    claims = [spawn(client.queue("/q", ttl=3600).claim()) for _ in range(idle)]
    cluster.advance(1)
    cost = {"requests": 0, "bytes": 0}

    def counting(function, what, amount):
        def counted(self, *arguments):
            cost[what] += amount(*arguments)
            return function(self, *arguments)

        return counted

    with monkeypatch.context() as patch:
        patch.setattr(End, "write", counting(End.write, "bytes", len))
        for name in ("start", "start_stream"):
            send = getattr(HTTPTransport, name)
            patch.setattr(HTTPTransport, name, counting(send, "requests", lambda *_: 1))
        cluster.run(queue.put("job"))
        cluster.advance(0.01)
        if idle:
            (claim,) = [claim for claim in claims if claim.called]
        else:
            claim = queue.claim()
        assert cluster.run(cluster.run(claim).ack())
    return cost


@pytest.mark.slow
@pytest.mark.parametrize(
    ("few", "many"),
    [
        pytest.param({"waiting": 20}, {"waiting": 20_000}, marks=pytest.mark.slow),
        ({"claimed": 2}, {"claimed": 1000}),
        ({"idle": 20}, {"idle": 60}),
    ],
)
def test_the_cost_of_a_job_does_not_grow(monkeypatch, few, many):
    small, large = cost_of_a_job(monkeypatch, **few), cost_of_a_job(monkeypatch, **many)
    assert 0 < large["requests"] == small["requests"]
    assert 0 < large["bytes"] < 1.05 * small["bytes"]  # revisions have more digits


# All recipes.


def test_closing_the_client_ends_its_recipes(cluster, client, recwarn):
    async def work(leadership):
        await leadership.wait()

    queue = client.queue("/q")
    cluster.run(queue.put("job"))
    job = cluster.run(queue.claim())
    found = cluster.run(client.watched_mapping("/").start())
    cluster.run(client.registration("/s", "").start())
    waiting = [spawn(client.lead("/l", work)), spawn(client.queue("/empty").claim())]
    cluster.advance(1)
    cluster.run(client.close())
    assert cluster.run(gatherResults(waiting)) == [None, None]
    cluster.advance(30)
    assert not found.is_connected
    assert not job.is_held
    assert [key.split(b"/")[3] for key in keys(cluster)] == [b"jobs", b"waiting"]
    assert not [one for one in recwarn if one.category is RuntimeWarning]


@pytest.mark.parametrize("moment", range(14))
def test_a_client_can_close_between_any_two_requests(cluster, client, moment):
    async def work(queue):
        async for job in queue:
            await job.ack()

    cluster.run(client.queue("/q").put("job"))
    cluster.members[1].latency = 0.05
    started = [
        spawn(client.watched_mapping("/", decode=len).start()),
        spawn(client.registration("/s", "").start()),
        spawn(client.lead("/l", lambda leadership: leadership.wait())),
        spawn(work(client.queue("/q"))),
    ]
    cluster.advance(0.1 * moment + 0.07)
    cluster.run(client.close(), 5)
    cluster.run(gatherResults(started), 5)
    cluster.advance(20)
    assert cluster.run(next_items(cluster.client().leases(), 1)) == []


@pytest.mark.parametrize(
    ("name", "call"),
    [
        ("decode", lambda client: client.watched_mapping("/", decode="json")),
        ("ttl", lambda client: client.registration("/a", "", ttl=0)),
        ("name", lambda client: client.queue("")),
        ("holders", lambda client: client.semaphore("/a", 0)),
        ("key", lambda client: client.counter(5)),
    ],
)
def test_an_invalid_argument_is_named(client, name, call):
    with pytest.raises((TypeError, ValueError), match=name):
        call(client)


def test_the_recipes_with_asyncio():
    async def main():
        async with AsyncCluster() as cluster, cluster.client() as client:
            changes, terms = asyncio.Queue(), asyncio.Queue()

            async def work(leadership):
                await terms.put(leadership)
                try:
                    await asyncio.Event().wait()
                finally:
                    await asyncio.sleep(0)
                    await terms.put("cancelled")

            async with (
                client.watched_mapping("/n/", decode=int, on_change=changes.put) as got,
                client.registration("/n/a", "1"),
                client.semaphore("/s", 2),
            ):
                assert await client.counter("/n/b").add(2) == 2
                while (await changes.get()).after != {"a": 1, "b": 2}:
                    pass
                assert got == {"a": 1, "b": 2}

            loop = asyncio.create_task(client.lead("/leader", work))
            await client.delete((await terms.get()).key)
            assert await terms.get() == "cancelled"
            assert (await terms.get()).is_held
            loop.cancel()
            await asyncio.wait([loop])
            assert (terms.get_nowait(), loop.cancelled()) == ("cancelled", True)
            assert await client.owner("/leader") is None

            queue = client.queue("/q")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(queue.claim(), 0.01)
            await queue.put("job")
            async with await anext(queue) as job:
                assert job.value == b"job"
            assert await queue.count() == 0

    asyncio.run(asyncio.wait_for(main(), 60))


def test_closing_an_asynchronous_generator_ends_its_recipes():
    async def stream(client):
        async with (
            client.registration("/r", "") as one,
            client.watched_mapping("/") as two,
        ):
            yield one, two

    async def main():
        async with AsyncCluster() as cluster, cluster.client() as client:
            events = stream(client)
            registration, found = await anext(events)
            await events.aclose()
            assert (registration.is_registered, found.is_connected) == (False, False)
            assert await client.count("/r") == 0

    asyncio.run(asyncio.wait_for(main(), 60))


@pytest.mark.parametrize(
    "wait",
    [
        lambda client: client.lock("/l").acquire(),
        lambda client: client.semaphore("/l", 1).acquire(),
        lambda client: client.lead("/l", lambda leadership: leadership.wait()),
    ],
    ids=["lock", "semaphore", "lead"],
)
def test_a_waiter_is_discarded_silently_with_its_cluster(wait, monkeypatch):
    gc.collect()
    ignored = []
    monkeypatch.setattr(sys, "unraisablehook", ignored.append)
    cluster = FakeCluster()
    cluster.run(cluster.client().lock("/l").acquire())
    spawn(wait(cluster.client()))
    cluster.advance(1)
    del cluster
    gc.collect()
    assert [one.exc_value for one in ignored] == []


def test_the_blocking_client_refuses_a_coroutine_function():
    async def never_awaited(argument):
        pass

    with BlockingCluster().client() as client:
        with pytest.raises(TypeError, match="function: the blocking client cannot"):
            client.lead("/l", never_awaited)
        with pytest.raises(TypeError, match="on_change: the blocking client cannot"):
            client.watched_mapping("/", on_change=never_awaited)


def test_a_put_that_fails_before_its_write_can_be_repeated(cluster, client):
    queue = client.queue("/q")
    assert cluster.run(queue.count()) == 0
    for member in cluster.members.values():
        member.freeze()
    with pytest.raises(Unavailable):
        cluster.run(queue.put("job"))


def test_an_event_loop_can_end_while_a_mapping_runs(caplog):
    async def main():
        found = await AsyncCluster().client().watched_mapping("/").start()
        assert found.is_connected

    asyncio.run(main())
    assert [one.getMessage() for one in caplog.records if one.name == "asyncio"] == []


def test_a_leader_can_close_its_own_client(cluster, client):
    watch = cluster.run(client.watch("/other").__aenter__())
    cluster.run(client.lead("/l", lambda leadership: client.close()))
    cluster.advance(1)
    assert not watch.is_connected
    assert keys(cluster) == []


# A mapping without a majority.


def test_a_mapping_starts_from_stale_data_only_on_request(cluster, client):
    cluster.run(client.put("/flags/sale", "on"))
    cluster.members[1].stop()
    cluster.members[2].stop()
    with pytest.raises(Unavailable):
        cluster.run(client.watched_mapping("/flags/").start())
    flags = cluster.run(client.watched_mapping("/flags/", allow_stale=True).start())
    cluster.advance(60)
    assert (dict(flags), flags.is_connected) == ({"sale": b"on"}, False)
    assert flags.staleness == float("inf")
    cluster.members[1].start()
    cluster.run(client.put("/flags/sale", "off"))
    cluster.advance(10)
    assert (dict(flags), flags.is_connected) == ({"sale": b"off"}, True)
    assert flags.staleness < 30


def test_a_restarted_mapping_keeps_contents_that_are_newer(
    cluster, client, monkeypatch
):
    old, pages = cluster.run(client.put("/flags/sale", "on")), client.pages
    cluster.run(client.put("/flags/sale", "off"))
    flags = cluster.run(client.watched_mapping("/flags/", allow_stale=True).start())
    cluster.run(flags.close())
    cluster.members[1].stop()
    cluster.members[2].stop()
    monkeypatch.setattr(client, "pages", lambda *a, **k: pages(*a, **k, revision=old))
    cluster.run(flags.start())
    assert (dict(flags), flags.staleness) == ({"sale": b"off"}, float("inf"))


@pytest.mark.parametrize("fault", ["stop", "freeze"])
def test_a_mapping_asks_each_member_for_stale_data_in_one_timeout(cluster, fault):
    for member in cluster.members.values():
        getattr(member, fault)()
    flags = cluster.client(timeout=10).watched_mapping("/flags/", allow_stale=True)
    with pytest.raises(Unavailable):
        cluster.run(flags.start(), 21)


def test_a_mapping_with_a_short_timeout_gets_past_hung_members(cluster):
    cluster.run(cluster.client().put("/flags/sale", "on"))
    cluster.members[1].freeze()
    cluster.members[2].freeze()
    flags = cluster.client(timeout=1).watched_mapping("/flags/", allow_stale=True)
    assert dict(cluster.run(flags.start())) == {"sale": b"on"}
