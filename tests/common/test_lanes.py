"""
Small urgent work does not wait behind a flood.  Work takes virtual time here, and the
tests run the turns of the reactor one by one.
"""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.protocol import connectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from kvdb.api.etcd.calls import Caller, call_unary
from kvdb.api.etcd.messages import RangeRequest, RequestOp, TxnRequest
from kvdb.api.etcd.services.kv import KV
from kvdb.api.etcd.transactions.txn import Txn
from kvdb.api.http2.engine import Engine
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.dispatch import Dispatcher
from kvdb.api.rest.server import make_site
from kvdb.common.key_range import ALL_KEYS
from kvdb.common.lanes import LANE_SECONDS, Lane, time_limit
from kvdb.common.tasks import start
from kvdb.core.database import Selection
from kvdb.core.node.leases.lease_expiry import MAX_ENDING_KEYS, LeaseExpiry
from kvdb.core.node.unreplicated import apply_now
from kvdb.core.store.commands import Compact, EndLease, GrantLease, Put
from kvdb.core.store.engine.memory import MemoryEngine
from kvdb.core.store.ranges.range_part import parts_of
from kvdb.core.store.store import Store
from kvdb.core.store.transaction import PutKey, Transaction
from tests.api.etcd.calling import backend_of
from tests.api.http2.memory import Client
from tests.common.herds import COST, HERD, MOST, assert_spread, slow_down, turn
from tests.core.node.cluster import Cluster
from tests.support.local_database import LocalDatabase

END = b" HTTP/1.1\r\nHost: n\r\n\r\n"


def ask(site, data):
    channel, transport = site.buildProtocol(None), StringTransport()
    channel.makeConnection(transport)
    channel.dataReceived(data)
    return channel, transport


def is_ok(transport):
    return transport.value().startswith(b"HTTP/1.1 20")


def cold_database(clock):
    """A database with `HERD` keys that are not cached, and the cached key `/hot`."""
    database = LocalDatabase(clock)
    for number in range(HERD):
        database.write(Put(b"/%d" % number, bytes(5000)))
    database.store._keys.recent.clear()
    database.write(Put(b"/hot", b"v"))
    return database


def test_a_queue_is_served_in_order_even_if_each_piece_overruns():
    clock, done = Clock(), []
    lane = Lane(clock)

    def work(_, number):
        clock.rightNow += 5 * LANE_SECONDS
        done.append(number)

    for number in range(6):
        start(lane.turn()).addCallback(work, number)
    for count in range(2, 7):
        assert done == list(range(count))
        turn(clock)


def test_closing_connections_do_not_renew_the_time():
    clock = Clock()
    lane = Lane(clock)
    for _ in range(MOST):
        lane.forget(Clock())  # type: ignore[arg-type]
        lane.is_over()
        clock.rightNow += COST
    assert lane.is_over()


@pytest.mark.parametrize("has_fast_path", [True, False])
@pytest.mark.parametrize("is_split", [False, True])
def test_a_herd_of_requests_does_not_hold_up_a_probe(
    monkeypatch, is_split, has_fast_path
):
    clock = Clock()
    settings = RestSettings(has_fast_path=has_fast_path)
    site = make_site(LocalDatabase(clock), clock, settings)
    calls = slow_down(monkeypatch, clock, Dispatcher, "serve")
    head = b"POST /v3/kv/range HTTP/1.1\r\nHost: n\r\nContent-Length: 14\r\n\r\n"
    body = b'{"key":"YQ=="}'
    herd = [ask(site, head if is_split else head + body) for _ in range(HERD)]
    for channel, _ in herd if is_split else ():
        channel.dataReceived(body)
    probe, answers = ask(site, b"")
    for _ in range(2):
        answers.clear()
        probe.dataReceived(b"GET /_/live" + END)
        assert is_ok(answers)
        calls.pop()
    assert_spread(clock, calls)
    assert all(is_ok(transport) for _, transport in herd)


def test_a_herd_of_http2_connections_is_spread_over_turns(monkeypatch):
    clock = Clock()
    site = make_site(LocalDatabase(clock), clock, RestSettings())
    server: Any = SimpleNamespace(site=site, clock=clock)
    herd = [Client(server).exchange() for _ in range(HERD)]
    calls = slow_down(monkeypatch, clock, Engine, "receive")
    for client in herd:
        client.h2.ping(bytes(8))
        client.talk.protocol.dataReceived(client.h2.data_to_send())
    assert_spread(clock, calls)


@pytest.mark.parametrize("has_fast_path", [True, False])
def test_a_cached_key_overtakes_cold_ones_over_http(monkeypatch, has_fast_path):
    clock = Clock()
    database = cold_database(clock)
    site = make_site(database, clock, RestSettings(has_fast_path=has_fast_path))
    database.hold = True
    herd = [ask(site, b"GET /%d" % number + END)[1] for number in range(HERD)]
    _, hot = ask(site, b"GET /hot" + END)
    calls = slow_down(monkeypatch, clock, MemoryEngine, "get")
    for barrier in database.held:
        barrier.callback(None)
    assert is_ok(hot)
    assert_spread(clock, calls)
    assert all(map(is_ok, herd))


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_cached_key_overtakes_cold_ones_in_etcds_api(monkeypatch, in_transaction):
    clock = Clock()
    kv = KV(backend_of(cold_database(clock), clock))

    def read(key):
        request = RangeRequest(key=key, serializable=True)
        if in_transaction:
            steps = [RequestOp(request_range=request)]
            return call_unary(Txn(kv).txn, TxnRequest(success=steps), Caller({}, ""))
        return call_unary(kv.range, request, Caller({}, ""))

    keys = [b"/%d" % number for number in range(HERD)]
    calls = slow_down(monkeypatch, clock, MemoryEngine, "get")
    herd = [read(key) for key in keys]
    assert b"/hot" in read(b"/hot").result
    assert len(calls) <= MOST
    clock.advance(0)
    for key, response in zip(keys, herd, strict=True):
        assert key in response.result and bytes(5000) in response.result


def test_a_barrier_releases_its_reads_in_order_over_several_turns():
    cluster = Cluster(1)
    node, clock, released = cluster.leader(), cluster.clock, []
    cluster.run(0.5)

    def read(_, number):
        clock.rightNow += COST
        released.append(number)

    for number in range(HERD):
        node.read_barrier().addCallback(read, number)
    assert_spread(clock, released)
    assert released == list(range(HERD))


def test_slow_entries_are_applied_over_several_turns(monkeypatch):
    cluster = Cluster(1)
    node, clock = cluster.leader(), cluster.clock
    cluster.run(0.5)
    slow_down(monkeypatch, clock, Store, "_apply_command")
    slices, apply = [], Store.apply

    def counted(*args):
        slices.append(apply(*args))
        return slices[-1]

    monkeypatch.setattr(Store, "apply", counted)
    writes = [node.write(EndLease(1 + number)) for number in range(HERD)]
    cluster.result(writes[-1])
    assert max(map(len, slices)) <= MOST


def test_scanning_and_counting_end_by_time(monkeypatch):
    clock = Clock()
    store = cold_database(clock).store
    store.time_limit = partial(time_limit, clock)
    scan = MemoryEngine.scan

    def slow_scan(*args):
        for pair in scan(*args):
            clock.rightNow += COST
            yield pair

    monkeypatch.setattr(MemoryEngine, "scan", slow_scan)
    view = store.open_range()
    counts = [part.count for part in parts_of(view.read, ALL_KEYS)]
    assert sum(counts) == HERD + 1 and max(counts) <= MOST
    counting, began = view.count(ALL_KEYS), clock.seconds()
    with pytest.raises(StopIteration) as end:
        while True:
            next(counting)
            assert clock.seconds() - began <= MOST * COST
            began = clock.seconds()
    assert end.value.value == HERD + 1 and clock.seconds() - began <= MOST * COST


def test_large_leases_end_in_turn_and_a_small_one_does_not_wait():
    clock, proposed = Clock(), []
    store = LocalDatabase(clock).store

    def write(command):
        done: Deferred[Any] = Deferred()
        if isinstance(command, EndLease):
            proposed.append((command, done))
        return done

    expiry = LeaseExpiry(store, clock, write)
    for lease, count in enumerate([MAX_ENDING_KEYS // 2] * 4 + [1], start=1):
        apply_now(store, GrantLease(lease, 2), 1, 0)
        puts = [PutKey(b"/%d/%d" % (lease, n), b"", lease) for n in range(count)]
        apply_now(store, Transaction(success=puts), 1, 0)
    expiry.applied()
    clock.advance(3)
    expiry.ticked(1)
    assert sorted(command.lease_id for command, _ in proposed) == [1, 2, 5]
    while proposed:
        assert len(proposed) <= 3
        command, done = proposed.pop(0)
        done.callback(apply_now(store, command, 1, 0))
        expiry.applied()
    assert not store.leases.by_id


def test_watches_read_a_slow_history_over_several_turns(monkeypatch):
    clock, heard = Clock(), []
    database = cold_database(clock)
    calls = slow_down(monkeypatch, clock, Store, "record_of_put")
    listener: Any = SimpleNamespace(changed=heard.extend)
    database.watch(Selection(ALL_KEYS), 1, listener)
    assert_spread(clock, calls)
    assert [change.revision for change in heard] == list(range(2, HERD + 3))


def test_sweeping_ends_by_time():
    store = cold_database(Clock()).store
    apply_now(store, Compact(store.revision), 1, 0)
    store.time_limit = lambda: lambda: True
    slices = 1
    while store.compact_slice(1000):
        slices += 1
    assert slices >= HERD


@pytest.mark.parametrize("has_fast_path", [True, False])
def test_nothing_is_read_for_a_client_that_left_at_the_barrier(
    monkeypatch, has_fast_path
):
    clock = Clock()
    database = cold_database(clock)
    site = make_site(database, clock, RestSettings(has_fast_path=has_fast_path))
    database.hold = True
    (leaving, _), (_, staying) = (ask(site, b"GET /%d" % key + END) for key in (1, 2))
    leaving.connectionLost(connectionDone)
    calls = slow_down(monkeypatch, clock, Store, "get")
    for barrier in database.held:
        barrier.callback(None)
    assert is_ok(staying)
    assert [key for _, key, _ in calls] == [b"/2"]
