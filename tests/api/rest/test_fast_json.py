"""Calls of etcd's JSON API get the same responses and counts on both HTTP paths."""

import json
from base64 import b64encode
from random import Random

import pytest

from kvdb.api.etcd.calls import UNREAD_SECONDS
from kvdb.api.etcd.errors import Code
from kvdb.api.http.web_pages import Origins
from kvdb.api.rest.context import RestSettings
from tests.support.both_paths import assert_same
from tests.support.local_database import Server

ORIGIN = "https://app.example.org"
HEADERS = [
    "Accept-Encoding: gzip",
    "Authorization: token.7",
    "Connection: Keep-Alive",
    "Content-Type: application/json",
    "Grpc-Metadata-Hasleader: true",
    "If-Match: *",
    f"Origin: {ORIGIN}",
    "Origin: https://other.example.org",
]
ALL = {"key": "AA==", "range_end": "AA=="}
PUT = {"key": "YQ==", "value": "dg=="}


def post(path, body, *headers, version="HTTP/1.1"):
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    head = [f"POST {path} {version}", "Host: n", f"Content-Length: {len(data)}"]
    return "\r\n".join([*head, *headers, "", ""]).encode() + data


def random_call(random):
    key, lease = b64encode(b"%d" % random.randrange(4)).decode(), random.randrange(3)
    value = b64encode(random.randbytes(random.choice([0, 3, 3000]))).decode()
    put = {"key": key, "value": value, "lease": lease, "prev_kv": True}
    path, body = random.choice(
        [
            ("kv/put", put),
            ("kv/put", {"key": key, "value": value}),
            ("kv/range", {"key": key, "revision": random.randrange(3)}),
            ("kv/range", ALL),
            ("kv/deleterange", {"key": key, "prev_kv": True}),
            ("kv/txn", {"success": [{"request_put": put}, {"request_range": ALL}]}),
            ("lease/grant", {"ID": lease, "TTL": 60}),
            ("lease/revoke", {"ID": lease}),
            ("lease/timetolive", {"ID": lease, "keys": True}),
            ("lease/keepalive", {"ID": lease}),
            ("kv/put", random.choice([b"", b"{", b"{}{}", b'{"key":"!"}', b"\xff"])),
            ("nothing", {}),
        ]
    )
    prefix = random.choice(["/v3/", "/v3beta/", "/v3alpha/"])
    return post(prefix + path, body, *random.sample(HEADERS, random.randrange(3)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(25))
def test_random_calls_in_random_pieces(seed):
    random, pieces = Random(seed), []
    for _ in range(20):
        call = random_call(random)
        cut = random.choice([len(call), random.randrange(1, len(call))])
        pieces += filter(None, [call[:cut], call[cut:]])
    said = assert_same(pieces, RestSettings(origins=Origins([ORIGIN])))
    assert said.count(b"HTTP/1.1 ") >= 15


@pytest.mark.parametrize("version", ["HTTP/1.1", "HTTP/1.0"])
def test_a_long_range_is_streamed_alike(version, monkeypatch):
    monkeypatch.setattr("kvdb.api.queries.range_query.MAX_KEPT_BYTES", 1)
    listing = post("/v3/kv/range", ALL, f"Origin: {ORIGIN}", version=version)
    settings = RestSettings(origins=Origins([ORIGIN]))
    said = assert_same([post("/v3/kv/put", PUT), listing], settings)
    assert b'"value":"dg=="' in said
    assert said.count(b"Content-Length") == 1


def test_a_long_range_goes_on_after_keys_that_a_filter_skips(monkeypatch):
    monkeypatch.setattr("kvdb.api.queries.range_query.MAX_KEPT_BYTES", 1)
    monkeypatch.setattr("kvdb.core.store.ranges.range_part.PART_KEYS", 1)
    puts = [post("/v3/kv/put", {"key": key}) for key in ("YQ==", "Yg==", "Yw==")]
    listing = post("/v3/kv/range", {**ALL, "min_mod_revision": 4})
    said = assert_same([*puts, listing], RestSettings())
    assert said.count(b'"key":') == 1 and b'"key":"Yw=="' in said
    assert said.endswith(b"}\r\n0\r\n\r\n")


def test_a_long_range_ends_with_its_connection(monkeypatch):
    monkeypatch.setattr("kvdb.api.queries.range_query.MAX_KEPT_BYTES", 1)
    talk = Server().connect()
    talk.say(post("/v3/kv/put", PUT))
    talk.say(post("/v3/kv/range", ALL))
    site = talk.protocol.site
    assert site.turns._waiting
    talk.hang_up()
    assert not site.turns._waiting
    assert site.calls.ledger.counts["etcdserverpb.KV/Range", Code.CANCELLED] == 1


@pytest.mark.parametrize("has_fast_path", [True, False])
def test_calls_are_counted(has_fast_path):
    server = Server(RestSettings(has_fast_path=has_fast_path))
    talk = server.connect()
    for path, body in ("kv/put", PUT), ("kv/put", {}), ("lease/keepalive", {"ID": 1}):
        talk.say(post(f"/v3/{path}", body))
        server.clock.pump([0.01] * 3)
    ledger = talk.protocol.site.calls.ledger
    put, renew = "etcdserverpb.KV/Put", "etcdserverpb.Lease/LeaseKeepAlive"
    assert ledger.started == {put: 2, renew: 1}
    ended = [(put, Code.OK), (put, Code.INVALID_ARGUMENT), (renew, Code.OK)]
    assert ledger.counts == dict.fromkeys(ended, 1)
    assert {name: sum(one.counts) for name, one in ledger.durations()} == {put: 2}
    assert talk.protocol._plain_count == (3 if has_fast_path else 0)
    assert not talk.transport.disconnecting


@pytest.mark.parametrize("has_fast_path", [True, False])
@pytest.mark.parametrize("reads_again", [True, False])
def test_a_long_range_that_nobody_reads_is_aborted(
    has_fast_path, reads_again, monkeypatch
):
    """It holds a view of the store, which keeps the engine from deleting old files."""
    monkeypatch.setattr("kvdb.api.queries.range_query.MAX_KEPT_BYTES", 1)
    server = Server(RestSettings(has_fast_path=has_fast_path))
    talk = server.connect()
    talk.say(post("/v3/kv/put", PUT))
    talk.say(post("/v3/kv/range", ALL))
    talk.protocol.pauseProducing()
    server.clock.pump([0, UNREAD_SECONDS - 1])
    assert not talk.transport.disconnecting
    if reads_again:
        talk.protocol.resumeProducing()
    server.clock.pump([0, 1])
    assert talk.transport.value().endswith(b"\r\n0\r\n\r\n") == reads_again
    assert talk.transport.disconnecting
    talk.hang_up()
    code = Code.OK if reads_again else Code.DEADLINE_EXCEEDED
    assert talk.protocol.site.calls.ledger.counts["etcdserverpb.KV/Range", code] == 1
