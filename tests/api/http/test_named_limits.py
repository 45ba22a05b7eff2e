"""A request past a limit is told which limit it met, and is counted once."""

from __future__ import annotations

import json

import pytest

from kvdb.api.http.site import ARRIVE_SECONDS
from kvdb.api.rest.context import RestSettings
from kvdb.core.database import Unavailable
from kvdb.core.telemetry.limits import Limit
from tests.support.local_database import Conversation, Server

SMALL = RestSettings(max_key_bytes=20, max_value_bytes=1000)
HUGE = "9" * 5000


def request(line, *headers, body=b""):
    return (
        "\r\n".join([f"{line} HTTP/1.1", "Host: n", *headers, "", ""]).encode() + body
    )


def announcing(line, length):
    return request(line, "Expect: 100-continue", f"Content-Length: {length}")


def chunked(size, data):
    return request("PUT /k", "Transfer-Encoding: chunked", body=size + b"\r\n" + data)


# The request, its status, words of the detail, the option in the hint, and the limit.
REFUSED = {
    "value": (
        announcing("PUT /k", 1001),
        (413, "the value has 1001 bytes", "--max-value-bytes", Limit.VALUE_SIZE),
    ),
    "value below a former prefix of etcd": (
        announcing("PUT /v3beta/k", 1001),
        (413, "the limit is 1000", "--max-value-bytes", Limit.VALUE_SIZE),
    ),
    "chunked value": (
        chunked(b"3e9", bytes(1001) + b"\r\n0\r\n\r\n"),
        (413, "the value has 1001 bytes", "--max-value-bytes", Limit.VALUE_SIZE),
    ),
    "transaction": (
        announcing("POST /%5F/txn", (2 << 20) + 1),
        (413, "the transaction has", "--max-value-bytes", Limit.BODY_SIZE),
    ),
    "etcd's JSON": (
        announcing("POST /v3/kv/put", (3 << 20) + 1),
        (413, "the limit is 3145728", "--max-request-bytes", Limit.REQUEST_SIZE),
    ),
    "other body": (
        announcing("POST /_/leases", (1 << 20) + 1),
        (413, "the body has", None, Limit.BODY_SIZE),
    ),
    "key": (
        request("GET /" + "k" * 20),
        (414, "the key has 21 bytes", "--max-key-bytes", Limit.KEY_SIZE),
    ),
    "prefix": (
        request("GET /_/kv?prefix=" + "k" * 21),
        (414, "prefix has 21 bytes", "--max-key-bytes", Limit.KEY_SIZE),
    ),
    "idempotency key": (
        request("DELETE /k", "Idempotency-Key: " + "t" * 257),
        (400, "1 to 256 bytes", None, Limit.IDEMPOTENCY_KEY_SIZE),
    ),
    "request line": (
        request("GET /" + "k" * 60_000),
        (414, "the request line is longer", None, Limit.REQUEST_LINE_SIZE),
    ),
    "long header": (
        request("GET /k", "Cookie: " + "c" * 20_000, "Cookie: " + "c" * 60_000),
        (400, "the headers are longer than 16384", None, Limit.HEADERS),
    ),
    "many headers": (
        request("GET /k", *["A: b"] * 600),
        (400, "more than 500 headers", None, Limit.HEADERS),
    ),
    "long Content-Length": (
        request("PUT /k", f"content-length:\t{HUGE}", "Accept: */*"),
        (400, "Content-Length has more than", None, Limit.HEADERS),
    ),
    "long Content-Length on a continuation line": (
        request("PUT /k", "Content-Length:", " " + "0" * 5000),
        (400, "Content-Length has more than", None, Limit.HEADERS),
    ),
}


@pytest.mark.parametrize("case", REFUSED)
def test_a_refusal_names_its_limit(case):
    data, (status, words, option, limit) = REFUSED[case]
    site = Server(SMALL).site()
    talk = Conversation(site)
    talk.transport.loseWriteConnection = lambda: None  # as a socket can
    talk.say(data)
    [reply] = talk.replies()
    problem = json.loads(reply.body)
    assert reply.status == status
    assert words in problem["detail"]
    options = [w.strip(".,") for w in problem.get("hint", "").split() if "--" in w]
    assert options == ([option] if option else [])
    assert site.limit_hits.counts == {limit: 1}


def test_the_most_headers_are_accepted_in_each_request_of_a_connection():
    talk = Server().connect()
    for _ in range(2):
        talk.say(request("GET /k", *["A: b"] * 499))
        assert [reply.status for reply in talk.replies()] == [404]


def test_a_small_limit_for_values_refuses_only_values():
    server = Server(RestSettings(max_value_bytes=8))
    puts = [{"put": f"/config/{n}", "value": "on"} for n in range(100)]
    body = json.dumps({"then": puts}).encode()
    assert server.ask("POST", "/_/txn", body).status == 200
    assert (
        server.ask("POST", "/_/members", b'{"id": 4, "url": "http://h:1"}').status
        == 201
    )


@pytest.mark.parametrize(
    "target",
    [
        "/k?revision=",
        "/_/kv?limit=",
        "/_/watch?since=",
        "/_/history?key=k&limit=",
        "/_/leases/",
    ],
)
def test_a_huge_number_in_the_target_is_refused(target):
    assert Server().ask("GET", target + HUGE).status == 400


def test_a_huge_chunk_size_is_refused():
    talk = Server().connect()
    talk.say(chunked(HUGE.encode(), b""))
    assert talk.transport.value().startswith(b"HTTP/1.1 400")


@pytest.mark.parametrize("has_fast_path", [True, False])
def test_a_limit_of_the_node_is_counted_when_its_error_is_sent(has_fast_path):
    server = Server(RestSettings(has_fast_path=has_fast_path))
    site = server.site()
    server.database.failure = Unavailable("too many", limit=Limit.WAITING_WRITES)
    talk = Conversation(site)
    talk.say(request("PUT /k", "Content-Length: 1", body=b"v"))
    assert [reply.status for reply in talk.replies()] == [503]
    assert site.limit_hits.counts == {Limit.WAITING_WRITES: 1}


def test_connections_that_are_closed_are_counted():
    server = Server(RestSettings(max_connections=1))
    site = server.site()
    slow, spare = Conversation(site), Conversation(site)
    slow.say(b"GET /k HTTP/1.1\r\n")
    spare.say(request("GET /k"))
    server.clock.pump([1] * int(ARRIVE_SECONDS + 2))
    assert [reply.status for reply in slow.replies() + spare.replies()] == [408, 503]
    assert site.limit_hits.counts == {Limit.ARRIVAL_TIME: 1, Limit.CONNECTIONS: 1}
