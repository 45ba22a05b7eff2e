"""In every API, large responses wait for room, and a client that reads gets them."""

import json
from base64 import b64encode
from unittest.mock import Mock

import pytest

from kvdb.api.etcd import paced
from kvdb.api.etcd.messages import (
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from kvdb.api.etcd.transports.framing import frame
from kvdb.api.http2.connection import UNREAD_SECONDS
from kvdb.api.http2.stream import CANCEL
from kvdb.api.queries import range_query
from kvdb.api.rest.context import PoolSizes, RestSettings
from kvdb.common import large_reads
from kvdb.common.large_reads import STALL_SECONDS
from kvdb.core.store.commands import Compact, Put
from kvdb.core.telemetry.limits import Limit
from tests.api.http.unread import END, connect, statuses
from tests.api.http2.memory import Client, Response, Server

VALUE = b"v" * 100_000
ROOM, CALLS = 400_000, 12


def served(room=ROOM):
    sizes = PoolSizes(responses=room, large_ranges=2, unsent=150_000)
    server = Server(None, settings=RestSettings(pool_sizes=sizes))
    for number in range(CALLS):
        server.database.write(Put(key(number), VALUE))
    server.database.write(Put(b"/small", b"s"))
    return server, server.site.turns.large_reads


def key(number):
    return b"/k/%02d" % number


def keys(number):
    return {"key": key(number), "range_end": key(number) + b"\xff"}


def grpc(method, message):
    body = frame(message.SerializeToString())
    return "POST", f"/etcdserverpb.KV/{method}", body, "application/grpc"


def txn(*steps):
    return grpc("Txn", TxnRequest(success=steps))


def post(path, fields):
    body = json.dumps(fields, default=lambda data: b64encode(data).decode())
    return "POST", path, body.encode(), "application/json"


def get(target):
    return "GET", target, b"", "text/plain"


def replace(number):
    return {"key": key(number), "value": b"new", "prev_kv": True}


WRITE = {"request_put": {"key": b"/written"}}
GRPC = {
    "get": lambda n: grpc("Range", RangeRequest(key=key(n))),
    "range": lambda n: grpc("Range", RangeRequest(**keys(n))),
    "sorted": lambda n: grpc(
        "Range", RangeRequest(**keys(n), sort_target="MOD", sort_order="DESCEND")
    ),
    "stream": lambda n: grpc("RangeStream", RangeRequest(**keys(n))),
    "put": lambda n: grpc("Put", PutRequest(**replace(n))),
    "delete": lambda n: grpc("DeleteRange", DeleteRangeRequest(key=key(n), prev_kv=1)),
    "txn get": lambda n: txn({"request_range": {"key": key(n)}}),
    "txn range": lambda n: txn(WRITE, {"request_range": keys(n)}),
    "txn put": lambda n: txn({"request_put": replace(n)}),
}
HTTP = {
    "json get": lambda n: post("/v3/kv/range", {"key": key(n)}),
    "json range": lambda n: post("/v3/kv/range", keys(n)),
    "key": lambda n: get(f"/k/{n:02}"),
    "list": lambda n: get(f"/_/kv?prefix=/k/{n:02}"),
    "past list": lambda n: get(f"/_/kv?prefix=/k/{n:02}&revision={CALLS + 1}"),
    "reverse list": lambda n: get(f"/_/kv?prefix=/k/{n:02}&reverse=true"),
    "folded list": lambda n: get(f"/_/kv?prefix=/k/{n:02}&delimiter=/"),
    "history": lambda n: get(f"/_/history?key=/k/{n:02}"),
    "http txn get": lambda n: post("/_/txn", {"then": [{"get": f"/k/{n:02}"}]}),
    "http txn list": lambda n: post("/_/txn", {"then": [{"list": f"/k/{n:02}"}]}),
}
KINDS = GRPC | HTTP


def ask(client, method, path, body, kind):
    number = client.h2.get_next_available_stream_id()
    head = [(":method", method), (":scheme", "http"), (":path", path)]
    head += [(":authority", "node"), ("content-type", kind)]
    client.h2.send_headers(number, head, end_stream=not body)
    if body:
        client.h2.send_data(number, body, end_stream=True)
    client.responses[number] = Response()
    return client.exchange().responses[number]


def paused_client(server):
    """A client that reads only the first 1,000 bytes of each response."""
    client = Client(server, window=1000).exchange()
    client.reads = False
    return client


def read_on(client):
    client.reads = True
    client.h2.update_settings({4: 1 << 20})  # the streams' windows
    client.read()
    client.exchange()


def assert_is_idle(server, reads):
    assert (reads.held_bytes, reads.taken_permits) == (0, 0)
    assert not server.database.store.open_ranges


@pytest.mark.parametrize("is_streamed", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_responses_wait_on_http_2(kind, is_streamed, monkeypatch):
    """
    In every API, large reads wait for memory, and a client that keeps reading is not
    disconnected.
    """
    if is_streamed:
        monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 50_000)
    server, reads = served()
    clients = [paused_client(server) for _ in range(CALLS // 2)]
    responses = [ask(clients[n // 2], *KINDS[kind](n)) for n in range(CALLS)]
    assert ROOM <= reads.held_bytes < ROOM + 2 * len(VALUE)
    assert not server.site.unsent.held_bytes + server.site.unsent_streams.held_bytes
    assert ask(clients[0], *get("/small")).body == b"s"
    assert ask(clients[0], *grpc("Range", RangeRequest(key=b"/small"))).ended
    for client in clients:
        read_on(client)
    for _ in range(CALLS):
        for client in clients:
            client.exchange()
    other, _ = served(room=1 << 30)
    unhindered = Client(other).exchange()
    for number, response in enumerate(responses):
        expected = ask(unhindered, *KINDS[kind](number))
        assert response.ended and len(response.body) > len(VALUE) * 0.99
        assert (response.body, response.trailers) == (expected.body, expected.trailers)
    assert not server.site.limit_hits.counts
    assert_is_idle(server, reads)


@pytest.mark.parametrize("kind", KINDS)
def test_clients_that_hang_up_leave_nothing_behind(kind):
    server, reads = served()
    client = paused_client(server)
    for number in range(CALLS):
        ask(client, *KINDS[kind](number))
    protocol = client.protocol
    assert protocol.engine.unsent()
    client.hang_up()
    server.clock.advance(0)
    assert not protocol.engine.unsent(), "only the garbage collector would free them"
    assert_is_idle(server, reads)
    assert not server.clock.getDelayedCalls()


def send(server, method, path, body, _):
    channel, transport = connect(server.site)
    head = f"{method} {path} HTTP/1.1\r\nHost: n\r\nContent-Length: {len(body)}\r\n\r\n"
    channel.dataReceived(head.encode() + body)
    server.clock.advance(0)
    return transport


@pytest.mark.parametrize("is_streamed", [False, True])
@pytest.mark.parametrize("kind", HTTP)
def test_responses_wait_on_http_1(kind, is_streamed, monkeypatch):
    if is_streamed:
        monkeypatch.setattr(range_query, "MAX_KEPT_BYTES", 50_000)
    server, reads = served()
    transports = [send(server, *HTTP[kind](n)) for n in range(CALLS)]
    assert ROOM <= sum(one.unsent for one in transports) < ROOM + 2 * len(VALUE)
    assert statuses(send(server, *get("/small")).value()) == [200]
    for transport in 2 * transports:
        transport.read()
        server.clock.advance(0)
    assert all(len(one.taken) > len(VALUE) for one in transports)
    assert not server.site.limit_hits.counts
    assert_is_idle(server, reads)


def test_stalled_connections_are_closed_for_a_read_that_waits(monkeypatch):
    monkeypatch.setattr(large_reads, "progress_of", lambda _: 0)
    server, reads = served(room=2 * len(VALUE))
    client = paused_client(server)
    ask(client, *GRPC["get"](0))
    _, plain = connect(server.site)
    plain.producer.dataReceived(b"GET /k/01" + END)
    server.pass_time(10)
    waiting = send(server, *HTTP["key"](2))
    assert not (client.closed or plain.disconnected or waiting.unsent)
    server.clock.pump([0.25] * int(4 * STALL_SECONDS + 2))
    assert client.closed and plain.disconnected and waiting.unsent
    assert server.site.limit_hits.counts == {Limit.RESPONSE_MEMORY: 2}
    assert reads.held_bytes == waiting.unsent


def test_an_unread_response_on_a_living_connection_is_reset_in_the_end():
    server, reads = served()
    client = paused_client(server)
    response = ask(client, *GRPC["get"](0))
    for _ in range(int(UNREAD_SECONDS) + 2):
        assert response.code is None or not reads.held_bytes
        ask(client, *get("/small"))
        server.clock.advance(1)
    assert (client.exchange().closed, response.code) == (False, CANCEL)
    assert_is_idle(server, reads)


def test_a_small_response_overtakes_the_large_ones_of_its_connection():
    server, _ = served(room=1 << 30)
    client = Client(server, window=1 << 20).exchange()
    client.reads = False  # the connection's window is used up by the first response
    large = [ask(client, *GRPC["get"](n)) for n in range(4)]
    small = ask(client, *get("/small"))
    client.read()
    client.exchange()
    assert small.body == b"s" and not large[1].ended


def test_many_responses_of_medium_size_cost_no_connection():
    server, reads = served(room=1 << 30)
    server.database.write(Put(b"/medium", bytes(30_000)))
    clients = [paused_client(server) for _ in range(2)]
    request = grpc("Range", RangeRequest(key=b"/medium"))
    responses = [ask(client, *request) for client in 20 * clients]
    for client in clients:
        read_on(client)
    assert all(one.ended and len(one.body) > 30_000 for one in responses)
    assert not server.site.limit_hits.counts
    assert_is_idle(server, reads)


def test_a_stream_that_is_lost_frees_its_incomplete_request():
    server, _ = served()
    client = Client(server).exchange()
    head = [(":method", "POST"), (":scheme", "http"), (":authority", "node")]
    head.append((":path", "/etcdserverpb.Watch/Watch"))
    client.h2.send_headers(1, [*head, ("content-type", "application/grpc")])
    client.h2.send_data(1, frame(VALUE)[:10_000])
    client.responses[1] = Response()
    call = client.exchange().protocol.streams[1].handler
    assert not call._reader.is_empty
    client.hang_up()
    assert call._reader.is_empty


def trickle(client, seconds, each_second=lambda: None):
    """Let the client read one window of the connection, 64 KiB, in each second."""
    for _ in range(int(seconds)):
        each_second()
        client.read()
        client.exchange()
        client.server.clock.advance(1)


def test_small_responses_cannot_starve_a_large_one():
    server, _ = served(room=1 << 30)
    server.database.write(Put(b"/medium", bytes(20_000)))
    client = Client(server, window=1 << 20).exchange()
    client.reads = False
    request = grpc("Range", RangeRequest(key=b"/medium"))
    small = [ask(client, *request) for _ in range(8)]
    large = ask(client, *GRPC["get"](0))
    trickle(client, 8, lambda: small.extend(ask(client, *request) for _ in range(4)))
    assert large.ended and not small[-1].ended


def test_a_stream_that_is_queued_behind_others_is_not_unread(monkeypatch):
    monkeypatch.setattr(paced, "UNREAD_SECONDS", 3)
    server, _ = served(room=1 << 30)
    client = Client(server, window=1 << 20).exchange()
    client.reads = False
    for number in range(4):
        ask(client, *GRPC["get"](number))
    request = RangeRequest(key=key(0), range_end=key(2))
    stream = ask(client, *grpc("RangeStream", request))
    trickle(client, 15)
    assert dict(stream.trailers) == {b"grpc-status": b"0"}


def test_each_unread_response_has_its_own_time():
    server, reads = served(room=1 << 30)
    client = Client(server, window=1000).exchange()
    client.reads = False
    unread = ask(client, *GRPC["get"](0))
    for _ in range(int(UNREAD_SECONDS) // 10 + 1):
        last = ask(client, *GRPC["get"](1))
        server.pass_time(10)
    client.exchange()
    assert (unread.code, last.code) == (CANCEL, None) and reads.held_bytes


def fill_room(server):
    other = Mock(transport=None)
    server.site.turns.large_reads.hold(other, ROOM)
    return lambda: server.site.turns.large_reads.release(other)


def test_a_response_without_a_body_does_not_wait():
    server, _ = served()
    fill_room(server)
    assert send(server, "HEAD", "/k/00", b"", "").value().startswith(b"HTTP/1.1 200")
    channel, transport = connect(server.site)
    channel.dataReceived(b'GET /k/00 HTTP/1.1\r\nHost: n\r\nIf-None-Match: "2"\r\n\r\n')
    assert statuses(transport.value()) == [304]


def test_a_transaction_that_waits_outlasts_a_compaction():
    server, reads = served()
    free_room = fill_room(server)
    steps = [{"get": "/k/00"}, {"put": "/small", "value": "own"}, {"get": "/small"}]
    client = Client(server).exchange()
    response = ask(client, *post("/_/txn", {"then": [*steps, {"list": "/k/01"}]}))
    for name in (key(0), key(1), b"/small"):
        server.database.write(Put(name, b"later"))
    server.database.write(Compact(server.database.store.revision))
    assert not response.headers
    free_room()
    client.exchange()
    before, _, own, listed = json.loads(response.body)["results"]
    assert (before["value"], own["value"]) == (VALUE.decode(), "own")
    assert listed["complete"] and listed["keys"][0]["value"] == VALUE.decode()
    assert_is_idle(server, reads)


def test_the_many_keys_of_a_lease_wait():
    server, _ = served()
    client = Client(server).exchange()
    ask(client, *post("/v3/lease/grant", {"TTL": 100, "ID": 7}))
    for number in range(20):
        server.database.write(Put(b"/%04000d" % number, b"", lease=7))
    free_room = fill_room(server)
    responses = [
        ask(client, *post("/v3/lease/timetolive", {"ID": 7, "keys": True})),
        ask(client, *get("/_/leases/7")),
    ]
    assert not any(one.headers for one in responses)
    free_room()
    client.exchange()
    assert [len(json.loads(one.body)["keys"]) for one in responses] == [20, 20]
