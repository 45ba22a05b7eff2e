"""Nothing refuses a request after its commit, and bursts of reads all succeed."""

from __future__ import annotations

import json
from random import Random

import pytest

from kvdb.api.etcd.messages import (
    CampaignRequest,
    DeleteRangeRequest,
    DeleteRangeResponse,
    LockRequest,
    PutRequest,
    RangeRequest,
    RangeStreamResponse,
    TxnRequest,
    TxnResponse,
)
from kvdb.api.etcd.services import range_stream
from kvdb.api.etcd.services.elections import Elections
from kvdb.api.etcd.services.locks import Locks
from kvdb.api.etcd.transactions import txn_response
from kvdb.api.queries import deletion, range_query
from kvdb.common.key_range import ALL_KEYS, with_prefix
from kvdb.core.database import OutcomeUnknown, Stopping, Unavailable
from kvdb.core.store import store_reads
from kvdb.core.store.commands import Delete, GrantLease, Put
from kvdb.core.store.engine.base import EngineDamaged
from kvdb.core.store.history import history_key
from kvdb.core.store.ranges import shared_views
from kvdb.core.store.ranges.shared_views import MAX_HELD_VIEWS, REOPENED_FROM
from tests.api.etcd.busy_member import QUEUE, Member
from tests.support.deletion_limits import limit_deletions
from tests.support.local_database import Server

OWNER = {
    "request_range": {
        **QUEUE,
        "limit": 1,
        "sort_order": RangeRequest.ASCEND,
        "sort_target": RangeRequest.CREATE,
    }
}
BURST = MAX_HELD_VIEWS + 50


@pytest.fixture
def long_ranges(monkeypatch):
    """Every range with a key counts as long, and is read from a view."""
    monkeypatch.setattr(store_reads, "SHORT_RANGE_KEYS", 0)


def lock_request(number):
    """The transaction with which etcd's client library queues for a lock."""
    key = b"lock/%05d" % number
    return TxnRequest(
        compare=[{"key": key, "target": 1, "create_revision": 0}],
        success=[{"request_put": {"key": key}}, OWNER],
        failure=[{"request_range": {"key": key}}, OWNER],
    )


@pytest.mark.slow
@pytest.mark.parametrize("slow_readers", [0, MAX_HELD_VIEWS])
@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.usefixtures("long_ranges")
def test_a_burst_of_lock_transactions_succeeds(slow_readers, compacts):
    member = Member()
    member.add_slow_readers(slow_readers)
    calls = []
    for number in range(BURST):
        calls.append(member.begin(member.txn, lock_request(BURST - number)))
        if compacts and number % 100 == 99:
            member.discard_history()
    assert len(member.store.open_ranges) > slow_readers + MAX_HELD_VIEWS
    assert len(member.store.shared_views) <= slow_readers + REOPENED_FROM + 3
    member.finish()
    for count, [response] in enumerate(calls, 1):
        found = TxnResponse.FromString(response).responses[1].response_range
        assert found.count == count
        assert [one.key for one in found.kvs] == [b"lock/%05d" % BURST]
    assert len(member.store.shared_views) == slow_readers


def test_short_reads_succeed_while_slow_readers_hold_all_views(monkeypatch):
    monkeypatch.setattr(range_stream, "SLOW_SECONDS", 1000)
    member = Member()
    member.fill(40)
    member.add_slow_readers()
    member.database.write(Put(b"other", b""))
    sorted_range = RangeRequest(**OWNER["request_range"])
    ranges = [member.begin(member.kv.range, sorted_range) for _ in range(BURST)]
    streams = [member.stream(RangeRequest(**QUEUE)) for _ in range(BURST)]
    deleted = member.call(
        member.kv.delete_range, DeleteRangeRequest(key=b"other", prev_kv=True)
    )
    [previous] = DeleteRangeResponse.FromString(deleted).prev_kvs
    assert previous.key == b"other"
    assert all(isinstance(response, bytes) for [response] in ranges)
    lasts = [RangeStreamResponse.FromString(one.sent[-1]) for one in streams]
    assert all(last.range_response.count == 40 for last in lasts)


def test_slow_readers_are_limited(monkeypatch):
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 1000)
    member = Member()
    member.add_slow_readers()
    member.fill(40)
    request = RangeRequest(**QUEUE, revision=member.store.revision)
    assert isinstance(member.call(member.kv.range, request), Unavailable)
    assert len(member.store.open_ranges) == MAX_HELD_VIEWS


@pytest.mark.parametrize("compacts", [False, True])
def test_a_further_slow_stream_continues_without_a_view(monkeypatch, compacts):
    monkeypatch.setattr(range_stream, "SLOW_SECONDS", 0)
    monkeypatch.setattr(range_stream, "CHUNK_KEYS", 3)
    member = Member()
    member.add_slow_readers()
    member.fill(40)
    stream = member.stream(RangeRequest(**QUEUE))
    while not stream.sent:
        member.turn()
    assert len(member.store.open_ranges) == MAX_HELD_VIEWS
    member.fill(50, b"later")
    if compacts:
        member.discard_history()
    member.finish()
    if compacts:
        assert "compacted" in stream.error.text
    else:
        merged = RangeStreamResponse.FromString(b"".join(stream.sent))
        assert [one.value for one in merged.range_response.kvs] == [b""] * 40


@pytest.mark.parametrize("seed", range(5))
def test_readers_that_share_views_each_see_their_revision(seed, monkeypatch):
    monkeypatch.setattr(shared_views, "REOPENED_FROM", 1)
    random, member = Random(seed), Member()
    store, readers = member.store, []
    for _ in range(1500):
        key, action = b"%d" % random.randrange(20), random.random()
        if action < 0.25:
            member.database.write(random.choice([Put(key, key), Delete(key)]))
        elif action < 0.27:
            member.discard_history()
        elif action < 0.33:
            view = store.open_range()
            expected = [(name[1:], one) for name, one in store.engine.scan(b"k", b"l")]
            present = (one for one in view.scan(ALL_KEYS) if one[1])
            readers.append((view, present, iter(expected)))
        elif readers:
            view, scan, expected = reader = random.choice(readers)
            found = next(scan, None)
            assert found == next(expected, None)
            if found is None:
                view.close()
                readers.remove(reader)


def test_the_limit_on_reads_is_checked_before_the_commit(monkeypatch):
    """Limits are checked before the commit, so a committed request is not refused."""
    member = Member()
    member.fill(1)
    monkeypatch.setattr(store_reads, "MAX_OPEN_RANGES", 0)
    written = len(member.database.outcomes)
    update = lock_request(0)
    del update.success[1], update.failure[0]
    for service, request in [
        (member.txn, lock_request(1)),
        (member.txn, update),
        (member.txn, TxnRequest(success=[{"request_txn": lock_request(1)}])),
        (member.kv.delete_range, DeleteRangeRequest(**QUEUE, prev_kv=True)),
        (Locks(member.backend).lock, LockRequest(name=b"lock")),
    ]:
        assert isinstance(member.call(service, request), Unavailable)
    assert len(member.database.outcomes) == written


@pytest.mark.usefixtures("long_ranges")
def test_large_reads_wait_for_memory(monkeypatch):
    monkeypatch.setattr("kvdb.core.store.ranges.range_part.PART_KEYS", 32)
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 50_000)
    member = Member()
    member.fill(400, bytes(200))
    memory, large_reads = member.backend.sorting, member.backend.turns.large_reads
    memory.left, large_reads.max_permits = 0, 2
    request = TxnRequest(
        success=[{"request_put": {"key": b"a"}}, {"request_range": QUEUE}]
    )
    calls = [member.begin(member.txn, request) for _ in range(10)]
    most_waiting = 0
    while member.clock.calls:
        member.turn()
        most_waiting = max(most_waiting, len(large_reads._places))
    assert most_waiting == 8
    for [response] in calls:
        found = TxnResponse.FromString(response).responses[1].response_range
        assert len(found.kvs) == found.count == 400
    assert (large_reads.taken_permits, memory.left) == (0, 0)


@pytest.mark.usefixtures("long_ranges")
def test_a_response_that_would_be_too_large_is_refused_before_the_commit(monkeypatch):
    monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 1000)
    monkeypatch.setattr(range_query, "MAX_SORTED_BYTES", 5000)
    member = Member()
    member.fill(10, bytes(1000))
    put, read = {"request_put": {"key": b"a"}}, {"request_range": QUEUE}
    error = member.call(member.txn, TxnRequest(success=[put, read]))
    assert error.text.startswith("etcdserver: request is too large: the response would")
    assert member.store.get(b"a") is None
    # Only the branch that is taken counts, with the changes that precede each read.
    delete = {"request_delete_range": QUEUE}
    request = TxnRequest(success=[put, delete, read], failure=[read])
    response = TxnResponse.FromString(member.call(member.txn, request))
    assert response.responses[1].response_delete_range.deleted


@pytest.mark.usefixtures("long_ranges")
def test_a_response_that_grows_too_large_says_that_the_changes_were_made(monkeypatch):
    monkeypatch.setattr(txn_response, "MAX_RESPONSE_BYTES", 5000)
    member = Member()
    member.fill(100)
    put, read = {"request_put": {"key": b"a"}}, {"request_range": QUEUE}
    result = member.begin(member.txn, TxnRequest(success=[put, read, read]))
    while not member.store.open_ranges:
        member.turn()
    member.fill(100, bytes(1000))
    member.finish()
    assert result[0].value.text.endswith("the changes were made")
    assert member.store.get(b"a") is not None


def test_a_damaged_store_after_the_commit_is_an_unknown_outcome():
    """
    If a member cannot build the response to a request that is already committed, the
    error says that the outcome is unknown.
    """
    put = {"request_put": {"key": b"a"}}
    one_key = {"request_range": {"key": b"lock/00000"}}
    for name, request in [
        ("txn", lock_request(1)),
        ("txn", TxnRequest(success=[put, one_key])),
        ("put", PutRequest(key=b"lock/00000", prev_kv=True)),
        ("delete_range", DeleteRangeRequest(**QUEUE, prev_kv=True)),
    ]:
        member = Member()
        member.fill(1)
        revision = member.store.revision
        corrupt = {history_key(b"lock/00000", revision)}
        if name == "txn":
            corrupt.add(b"klock/00000")
            member.store._keys.recent.discard(b"klock/00000")
        member.store.engine.corrupt_keys = frozenset(corrupt)
        service = member.txn if name == "txn" else getattr(member.kv, name)
        error = member.call(service, request)
        assert isinstance(error, OutcomeUnknown)
        assert str(error).startswith("the request was applied")
        assert member.store.revision == revision + 1
        assert not member.store.open_ranges


def test_a_damaged_store_fails_a_transaction_without_changes_as_a_read():
    member = Member()
    member.fill(2)
    member.store.engine.corrupt_keys = frozenset({b"klock/00001"})
    assert isinstance(member.call(member.txn, lock_request(0)), EngineDamaged)


def test_a_damaged_store_after_an_http_transaction_is_an_unknown_outcome():
    server = Server()
    store = server.database.store
    store.engine.corrupt_keys = frozenset({b"k/b"})
    body = {"then": [{"put": "/a", "value": "1"}, {"get": "/b"}]}
    reply = server.ask("POST", "/_/txn", json.dumps(body).encode())
    assert reply.status == 504
    assert b"the request was applied" in reply.body
    assert store.get(b"/a").value == b"1"


def test_a_damaged_store_during_a_deletion_in_parts_is_an_unknown_outcome(monkeypatch):
    limit_deletions(monkeypatch.setattr, 100, 10)
    member = Member()
    member.fill(500)
    result = []
    keys, turns = with_prefix(b"lock/"), member.backend.turns
    deletion.delete_range(member.database, keys, turns).addBoth(result.append)
    member.store.engine.corrupt_keys = frozenset({b"klock/00490"})
    member.finish()
    assert isinstance(result[0].value, OutcomeUnknown)
    assert str(result[0].value).startswith("some of the keys were deleted")


@pytest.mark.parametrize("campaigns", [False, True])
def test_a_contender_whose_key_may_remain_gets_an_unknown_outcome(campaigns):
    member = Member()
    member.fill(1)
    member.database.write(GrantLease(10, 100))
    if campaigns:
        request = CampaignRequest(name=b"lock", lease=10)
        result = member.begin(Elections(member.backend).campaign, request)
    else:
        request = LockRequest(name=b"lock", lease=10)
        result = member.begin(Locks(member.backend).lock, request)
    member.finish()
    member.database.failure = Stopping()
    member.database.watches.end_all(Stopping())
    assert member.store.get(b"lock/a") is not None
    assert isinstance(result[0].value, OutcomeUnknown)
