"""Transfers keep their rules while a request is in flight, and need few requests."""

import json
import random

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvdb.client import txn
from kvdb.client.errors import Forbidden, Unavailable
from kvdb.client.testing import FakeCluster
from kvdb.tools.transfer.exporter import ClusterSource
from kvdb.tools.transfer.import_target import ImportTarget
from kvdb.tools.transfer.key_source import SourceKey
from kvdb.tools.transfer.writer import MAX_WRITE_KEYS, UNLESS_LEASED, Step, Writer

KEYS = [b"/%03d" % number for number in range(3 * MAX_WRITE_KEYS)]


@pytest.fixture
def cluster():
    return FakeCluster(1)


async def stream(items, error=None):
    for item in items:
        yield item
    if error is not None:
        raise error


async def collect(items):
    return [item async for item in items]


def steps(error=None):
    return stream((Step(key, b"v", 0) for key in KEYS), error)


def count_calls(client, name):
    calls, method = [], getattr(client, name)

    def counted(*given, **more):
        calls.append(given)
        return method(*given, **more)

    setattr(client, name, counted)
    return calls


def test_a_stream_is_written_in_order_and_keeps_leased_keys(cluster):
    client, outcomes = cluster.client(), []
    cluster.run(client.put(KEYS[150], "lock", ttl=600))
    cluster.run(Writer(client, UNLESS_LEASED, outcomes.append).write_stream(steps()))
    assert [one.step.key for one in outcomes] == KEYS
    assert [one.step.key for one in outcomes if not one.is_applied] == [KEYS[150]]


def test_nothing_is_sent_after_a_report_has_failed(cluster):
    def refuse(outcome):
        raise Forbidden("no")

    client = cluster.client()
    with pytest.raises(Forbidden):
        cluster.run(Writer(client, UNLESS_LEASED, refuse).write_stream(steps()))
    assert len(cluster.run(collect(client.list()))) == MAX_WRITE_KEYS


def test_the_write_in_flight_is_finished_when_the_source_fails(cluster):
    writer = Writer(cluster.client(), UNLESS_LEASED)
    with pytest.raises(Unavailable, match="source"):
        cluster.run(writer.write_stream(steps(Unavailable("source"))))
    assert writer.tally.writes == 2 * MAX_WRITE_KEYS


@pytest.mark.parametrize("keys", [MAX_WRITE_KEYS + 1, len(KEYS)])
def test_an_interruption_cancels_the_only_write_in_flight(cluster, keys):
    sent = []

    def send(document):
        sent.append(Deferred())
        return sent[-1]

    async def slow():
        for key in KEYS[:keys]:
            yield Step(key, b"v", 0)
        await Deferred()

    client = cluster.client()
    client.txn_json = send
    work = Deferred.fromCoroutine(Writer(client).write_stream(slow()))
    work.cancel()
    with pytest.raises(CancelledError):
        cluster.run(work)
    assert [one.called for one in sent] == [True]


@pytest.mark.parametrize("may_list", [True, False])
@pytest.mark.parametrize("seed", range(4))
def test_a_lookup_finds_what_the_cluster_has(cluster, monkeypatch, seed, may_list):
    async def refuse():
        raise Forbidden("no")
        yield

    monkeypatch.setattr("kvdb.tools.transfer.import_target.MAX_PAGE_KEYS", 7)
    chance, client = random.Random(seed), cluster.client()
    here = {key: key * 2 for key in chance.sample(KEYS[:60], 15 * seed)}
    cluster.run(client.txn([], [txn.Put(*pair) for pair in here.items()]))
    wanted = sorted(chance.sample(KEYS[:60], 30))
    if not may_list:
        client.pages = lambda *_, **__: refuse()
    lists = count_calls(client, "pages")
    source = stream(SourceKey(key, b"", False) for key in wanted)
    found = cluster.run(collect(ImportTarget(client).look_up(source)))
    values = [(one.key, one.target and one.target.value) for one in found]
    assert values == [(key, here.get(key)) for key in wanted]
    assert len(lists) == (4 if may_list else 1)


def test_a_repeated_import_needs_no_gets(cluster):
    client = cluster.client()
    cluster.run(Writer(client).write_stream(steps()))
    gets = count_calls(client, "txn")
    source = stream(SourceKey(key, b"v", False) for key in KEYS)
    found = cluster.run(collect(ImportTarget(client).look_up(source)))
    assert ([one.target.key for one in found], gets) == (KEYS, [])


def test_an_export_outlasts_a_reader_that_pauses(cluster, monkeypatch):
    monkeypatch.setattr("kvdb.tools.transfer.exporter.MAX_PAGE_KEYS", 1)
    client = cluster.client(timeout=5)
    cluster.run(client.txn([], [txn.Put(key, b"") for key in KEYS[:2]]))
    calls = count_calls(client, "pages")
    pages = ClusterSource(client, None, False, cluster.reactor.seconds).pages(b"")

    async def pause():
        await anext(pages)
        cluster.members[1].freeze()  # to the client, as if it did not receive

    cluster.run(pause())
    cluster.advance(60)
    cluster.members[1].thaw()
    [page] = cluster.run(collect(pages))
    assert (page.entries[0].key, len(calls)) == (KEYS[1], 3)


@pytest.mark.parametrize(
    "value", [b"\xff", b"\xff" * 999, b"\0" * 999, b'"\xc3\xa9 a' * 999]
)
def test_a_prepared_transaction_is_the_json_of_its_document(value):
    puts = [txn.Put(b"\xff", value, "1f"), txn.Put("/é", "text"), txn.Get("/a")]
    parts = [txn.Compare("/a", value=value)], puts, []
    document = txn.document_of(*parts)
    assert json.loads(txn.Encoded(*parts).body) == document == dict(txn.Encoded(*parts))
