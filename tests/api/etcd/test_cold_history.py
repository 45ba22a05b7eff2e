"""Watches and snapshots that read the history from a disk that takes virtual time."""

from functools import partial
from types import SimpleNamespace

import pytest

from kvdb.api.etcd.messages import SnapshotRequest, WatchCreateRequest, WatchRequest
from kvdb.api.etcd.transports.framing import frame
from kvdb.common.lanes import LANE_SECONDS, time_limit
from kvdb.core.node.watches import MAX_WHOLE_SECONDS
from kvdb.core.store import history
from kvdb.core.store.commands import Put
from kvdb.core.store.engine.memory import MemoryEngine, MemoryView
from kvdb.core.store.engine.record_cache import RecordCache
from kvdb.core.store.transaction import PutKey, Transaction
from tests.api.http2.memory import REQUEST, Client, Response
from tests.common.herds import COST, turn
from tests.support.local_database import Server

KEYS = 120
BLOCK_BYTES = 4096

LONGEST_TURN = MAX_WHOLE_SECONDS + 3 * LANE_SECONDS
"""The seconds for which a probe may wait."""


def cold_server(monkeypatch, together):
    """A server whose keys were written twice, so many `together` in a revision."""
    monkeypatch.setattr(history, "MARK_BYTES", 20_000)
    server, scan, get = Server(), MemoryView.scan, MemoryEngine.get
    clock, database = server.clock, server.database
    keys = [b"/k/%03d" % number for number in range(KEYS)]
    for value in (b"a" * 200, b"b" * 200):
        for start in range(0, KEYS, together):
            puts = [PutKey(key, value) for key in keys[start : start + together]]
            database.write(Transaction(success=puts))
    database.write(Put(b"/k/last", b"the end"))
    database.store.time_limit = partial(time_limit, clock)
    # No record is cached after a restart.
    monkeypatch.setattr(RecordCache, "get", lambda *_: None)

    def slow_scan(*args):
        unread = 0
        for key, value in scan(*args):
            if unread <= 0:
                clock.rightNow += COST
                unread = BLOCK_BYTES
            unread -= len(key) + len(value)
            yield key, value

    def slow_get(*args):
        value = get(*args)
        if value is not None:  # the engine's filters tell that a record is missing
            clock.rightNow += COST
        return value

    monkeypatch.setattr(MemoryView, "scan", slow_scan)
    monkeypatch.setattr(MemoryEngine, "get", slow_get)
    return server


def start_call(server, method, message):
    """Start a call of gRPC, and return a function that returns its bytes so far."""
    client = Client(SimpleNamespace(site=server.site(), clock=server.clock)).exchange()
    headers = dict(REQUEST) | {
        b":path": b"/etcdserverpb." + method,
        b"content-type": b"application/grpc",
    }
    client.h2.send_headers(1, headers.items())
    data = frame(message.SerializeToString())
    client.h2.send_data(1, data, end_stream=isinstance(message, SnapshotRequest))
    response = client.responses.setdefault(1, Response())

    def received():
        client.send(client.h2.data_to_send())
        client.hear(client.wire.value())
        client.wire.clear()
        return response.body

    return received


def assert_probes_are_answered(server, received):
    """Probe in every turn, until the function `received` returns the last value."""
    clock, probe = server.clock, server.connect()
    start = clock.seconds()
    for _ in range(10 * KEYS):
        began = clock.seconds()
        is_done = b"the end" in received()
        probe.transport.clear()
        probe.say(b"GET /_/live HTTP/1.1\r\nHost: n\r\n\r\n")
        turn(clock)
        assert probe.transport.value().startswith(b"HTTP/1.1 200")
        assert clock.seconds() - began <= LONGEST_TURN
        if is_done:
            break
    assert is_done
    assert clock.seconds() - start >= 2 * KEYS * COST  # each record came from the disk


@pytest.mark.parametrize("together", [1, 5, 60])
@pytest.mark.parametrize("previous", [False, True])
def test_a_watch_over_grpc_catches_up(together, previous, monkeypatch):
    server = cold_server(monkeypatch, together)
    create = WatchCreateRequest(
        key=b"/k/", range_end=b"/k0", start_revision=2, prev_kv=previous
    )
    received = start_call(server, b"Watch/Watch", WatchRequest(create_request=create))
    assert_probes_are_answered(server, received)
    assert received().count(b"a" * 200) == KEYS * (1 + previous)


@pytest.mark.parametrize("together", [1, 60])
def test_a_watch_over_http_catches_up(together, monkeypatch):
    server = cold_server(monkeypatch, together)
    talk = server.connect()
    talk.say(
        b"GET /_/watch?prefix=/k/&since=1&previous=true HTTP/1.1\r\nHost: n\r\n\r\n"
    )
    assert_probes_are_answered(server, talk.transport.value)
    assert talk.transport.value().count(b"event: put") == 2 * KEYS + 1


@pytest.mark.parametrize("together", [1, 60])
def test_a_snapshot(together, monkeypatch):
    server = cold_server(monkeypatch, together)
    received = start_call(server, b"Maintenance/Snapshot", SnapshotRequest())
    assert_probes_are_answered(server, received)
