"""The fast path reacts to every request as twisted.web does."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase
from twisted.web import http

from kvdb.api.http import heads
from kvdb.api.http.connection import MAX_PIPELINED_BYTES
from kvdb.api.http.heads import MAX_CACHED_HEADS, MAX_HEAD_BYTES, MAX_HEAD_FIELDS
from kvdb.api.http.web_pages import Hosts, Origins
from kvdb.api.rest.context import RestSettings
from kvdb.core.database import NoSpace, OutcomeUnknown, Unavailable
from tests.support.both_paths import assert_same
from tests.support.local_database import Server

HOST = "Host: n"
PUT = b"PUT /k HTTP/1.1\r\nHost: n\r\nContent-Length: 1\r\n\r\nv"
GET = b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n"
STALE = b"GET /k?consistency=stale HTTP/1.1\r\nHost: n\r\n\r\n"
DELETE = b"DELETE /k HTTP/1.1\r\nHost: n\r\n\r\n"

LINES = [
    "Accept: */*",
    "Accept: text/html",
    "Accept: a\tb \t",
    "Accept-Encoding: gzip",
    "content-type:text/plain",
    "Content-Type:",
    "X-Forwarded-For: 192.0.2.7",
    'If-None-Match: "2"',
    "If-None-Match: *",
    "If-Match: *",
    'If-Match: "2"',
    "Idempotency-Key: one",
    "Range: bytes=0-1",
    "Origin: http://evil",
    "Origin: http://n",
    "Host: b:ad host",
    "Connection: keep-alive",
    "Connection: Close",
]
UNUSUAL_LINES = [
    "Content-Length: 1",  # a second one
    "Content-Length: 0",
    "Content-Length: +1",
    "Content-Length: 1, 1",
    "Content-Length: 1 1",
    "Content-Length:",
    "Content-Length: \xb2",
    "Content-Length: 00000000001",
    "Content-Length : 1",
    "Transfer-Encoding: chunked",
    "transfer-encoding:\tCHUNKED",
    "Transfer-Encoding: identity",
    "Transfer-Encoding: gzip, chunked",
    "Transfer-Encoding : chunked",
    "X-Any: 1\r\n Transfer-Encoding: chunked",
    "X-Any: 1\nTransfer-Encoding: chunked",
    "X-Any: 1\rTransfer-Encoding: chunked",
    "X-Any: 1\r\n\tfolded",
    " Content-Length: 1",
    "X-Any: \x00",
    "X-Any: \x0b1",
    "X-Any: \x7f",
    "X-Any: \x85",
    ": no name",
    "no header",
    "Expect: 100-continue",
    "Connection: keep-alive, close",
    "Connection: Upgrade\r\nUpgrade: h2c",
    "Host: n",
    "X-Long: " + "a" * MAX_HEAD_BYTES,
    "\r\n".join(["A:"] * MAX_HEAD_FIELDS),
]
"""Header lines that leave a PUT with a Host and a Content-Length to twisted.web."""

BODIES = [
    b"1\r\nv\r\n0\r\n\r\n",
    b"0\r\n\r\n" + DELETE,
    b'{"ttl": 9, "id": "ab"}',
    b'{"if": [{"key": "/k", "exists": true}], "then": [{"delete": "/k"}]}',
]
TARGETS = [
    "/k",
    "/a/b",
    "/a//b",
    "/k%20x",
    "/k?consistency=stale",
    "/k?consistency=linearizable",
    "/k?what=ever",
    "/k?revision=2",
    "/k?ttl=5",
    "/k?lease=ab",
    "/k?",
    "/k%",
    "/%5F/kv/k",
    "/_/key/%2Fk",
    "/_/key/",
    "/_/kv?prefix=/&limit=1",
    "/_/kv/?prefix=+",
    "/_/kv?prefix=a+b",
    "/_/txn",
    "/_/txn/",
    "/_/leases",
    "/_/leases/ab",
    "/k\xe9",
    "/7",
    "/",
    "/_/kv/k",
    "/_/status",
    "//_/status",
    "//health",
    "/_x",
    "/health",
    "/v3/kv",
    "/longer-than-a-key-may-be",
    "http://n/k",
    "/k#f",
    '/"k"',
]


@st.composite
def requests(draw: st.DrawFn) -> bytes:
    """A request, often plain, sometimes hardly valid."""
    methods = ["GET", "PUT", "GET", "PUT", "POST", "DELETE", "HEAD", "get", "OPTIONS"]
    method = draw(st.sampled_from(methods))
    target = draw(st.sampled_from(["/k", *TARGETS]))
    version = draw(st.sampled_from(["HTTP/1.1"] * 12 + ["HTTP/1.0", "HTTP/1.2"]))
    lines = draw(st.lists(st.sampled_from(LINES), max_size=2))
    if draw(st.integers(0, 4)) == 0:
        lines.append(draw(st.sampled_from(UNUSUAL_LINES)))
    if draw(st.integers(0, 9)):
        lines.insert(0, HOST)
    body = b""
    if method in ("PUT", "POST") or draw(st.integers(0, 9)) == 0:
        body = draw(st.binary(max_size=12) | st.sampled_from(BODIES))
        if draw(st.integers(0, 9)):
            lines.append(f"Content-Length: {len(body)}")
    head = "\r\n".join([f"{method} {target} {version}", *lines, "", ""])
    return draw(st.sampled_from([b""] * 15 + [b"\r\n"])) + head.encode("latin-1") + body


def cut(data: bytes, places: list[int]) -> list[bytes]:
    """`data` in pieces."""
    ends = sorted({place % (len(data) + 1) for place in places})
    starts = [0, *ends]
    pieces = [data[a:b] for a, b in zip(starts, [*ends, len(data)], strict=True)]
    return [piece for piece in pieces if piece]


@pytest.mark.slow
@settings(max_examples=400, deadline=None, derandomize=True)
@given(st.lists(requests(), min_size=1, max_size=6), st.lists(st.integers(0, 4096)))
def test_any_requests_in_pieces_of_any_size(asked, places):
    assert_same(cut(b"".join(asked), places))


@pytest.mark.parametrize("line", UNUSUAL_LINES, ids=lambda line: repr(line[:40]))
def test_an_unusual_head_is_left_to_twisted_web(line):
    body = b"0\r\n\r\n" + DELETE  # a request in disguise, if the body is read as chunks
    head = f"PUT /k HTTP/1.1\r\n{HOST}\r\nContent-Length: 5\r\n{line}\r\n\r\n"
    request = head.encode("latin-1") + body
    assert heads.parse_head(request) is None
    assert_same([PUT + request + GET])


class SameErrors(SynchronousTestCase):
    def test_errors_of_the_database(self) -> None:
        for error in (
            Unavailable("no leader", "Try again."),
            OutcomeUnknown("late"),
            NoSpace("full"),
            RuntimeError("secret"),
        ):
            said = assert_same([PUT + GET], failure=error)
            self.assertEqual(said.count(b"HTTP/1.1 5"), 2)
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 4)


def request(line, *headers, body=b"", version="HTTP/1.1"):
    length = [f"Content-Length: {len(body)}"] if body else []
    head = [f"{line} {version}", HOST, *headers, *length, "", ""]
    return "\r\n".join(head).encode() + body


def test_headers_for_browsers_and_caches_are_the_same():
    origin = "Origin: https://app.example.org"
    allowed = RestSettings(origins=Origins([origin[8:]]), hosts=Hosts(["n"]))
    said = assert_same(
        [
            request("PUT /k", origin, body=bytes(3000)),
            request("GET /_/kv", origin, "Accept-Encoding: gzip"),
            request("GET /none"),
            request("PUT /k", "Origin: https://other.example.org"),
            GET.replace(b"Host: n", b"Host: other"),
        ],
        allowed,
    )
    assert said.count(b"\r\nVary: ") == 5
    for part in (b"Content-Encoding: gzip", b" 403 ", b" 421 "):
        assert part in said


ORDINARY = [
    (request("POST /_/leases", body=BODIES[2]), 201),
    (request("PUT /k?lease=ab", "Idempotency-Key: 1", body=b"v"), 204),
    (request("PUT /_/key/%2Fk", 'If-Match: "2"', body=b"w"), 204),
    (request("PUT /k", "If-None-Match: *", body=b"w"), 412),
    (request("GET /k", "X-Forwarded-For: a", "X-Forwarded-For: b", "b3: 1"), 200),
    (request("GET /k?consistency=stale", 'If-None-Match: "3"'), 304),
    (request("GET /user%3A1", "Authorization: Bearer a.b"), 404),
    (request("GET /_/kv?prefix=%2F&limit=5"), 200),
    (request("POST /_/leases/ab"), 200),
    (request("POST /_/txn", body=BODIES[3]), 200),
    (request("DELETE /k"), 404),
    (request("DELETE /_/leases/ab"), 204),
]


@pytest.mark.parametrize(
    "last",
    [request("GET /_/kv", "Connection: close"), b"GET /_/kv HTTP/1.0\r\n\r\n"],
    ids=["close", "HTTP/1.0"],
)
def test_ordinary_requests_bypass_twisted_web(last):
    pipelined = b"".join(data for data, _ in ORDINARY) + last + DELETE
    server = Server()
    talk = server.connect()
    talk.protocol.requestFactory = None
    talk.say(pipelined)
    assert [one.status for one in talk.replies()] == [*dict(ORDINARY).values(), 200]
    assert talk.transport.disconnecting
    assert_same([pipelined], RestSettings())


def test_the_cache_of_heads_is_bounded():
    for number in range(2 * MAX_CACHED_HEADS):
        assert heads.parse_head(request("GET /k", f"X-Request-Id: {number}"))
    assert heads._parse_fields.cache_info().currsize == MAX_CACHED_HEADS


@pytest.mark.parametrize("target", ["/k?" + "%61&" * 2000, "/" + "%61" * 1000], ids=len)
def test_a_target_that_is_slow_to_decode_waits_for_its_lane(target):
    server = Server()
    talk = server.connect()
    talk.protocol.site.turns.requests.shorten(0)
    talk.say(request(f"GET {target}"))
    assert talk.replies() == []
    server.clock.advance(0)
    assert len(talk.replies()) == 1


def test_a_request_that_waits_for_its_turn_ends_with_its_connection():
    server = Server()
    talk = server.connect()
    turns = talk.protocol.site.turns
    turns.shorten(0)
    talk.say(request("GET /_/kv"))
    assert len(turns._waiting) == 1
    talk.hang_up()
    assert not turns._waiting


class Pipelining(SynchronousTestCase):
    """Requests of a connection are processed in order, with limits."""

    def setUp(self) -> None:
        self.server = Server()
        self.database = self.server.database
        self.talk = self.server.connect()

    def test_pipelined_requests_wait(self) -> None:
        self.database.hold = True
        self.talk.say(PUT + GET)
        self.talk.say(DELETE + STALE)
        self.assertEqual(len(self.database.held), 1)
        self.assertEqual(self.talk.replies(), [])
        self.database.hold = False
        self.database.held[0].callback(self.database.outcomes[0])
        statuses = [reply.status for reply in self.talk.replies()]
        self.assertEqual(statuses, [204, 200, 204, 404])

    def test_responses_keep_their_order(self) -> None:
        status = b"GET /_/status HTTP/1.1\r\nHost: n\r\n\r\n"
        other = self.server.connect()
        for ahead in (status, STALE, STALE + status, status + STALE):
            self.database.hold = True
            self.talk.say(PUT + ahead)
            other.say(PUT)
            self.database.hold = False
            for listener in self.database.listeners:
                listener.begin_batch()
            for held in self.database.held:
                held.callback(self.database.outcomes[-1])
            self.assertEqual(other.replies(), [], "all have to be made first")
            for listener in self.database.listeners:
                listener.end_batch()
            self.database.held.clear()
            self.assertEqual([reply.status for reply in other.replies()], [204])
            bodies = [reply.body[:1] for reply in self.talk.replies()]
            expected = {status: [b"", b"{"], STALE: [b"", b"v"]}
            expected[STALE + status] = [b"", b"v", b"{"]
            expected[status + STALE] = [b"", b"{", b"v"]
            self.assertEqual(bodies, expected[ahead])

    def test_pipelined_bytes_are_bounded(self) -> None:
        self.database.hold = True
        self.talk.say(GET)
        while self.talk.transport.producerState == "producing":
            self.talk.say(STALE * 100)
        sent = self.talk.protocol.held_bytes
        self.assertLess(sent, MAX_PIPELINED_BYTES + 2 * len(STALE) * 100)
        self.database.hold = False
        self.database.held[0].callback(None)
        self.assertEqual(self.talk.transport.producerState, "producing")
        self.assertEqual(len(self.talk.replies()), 1 + sent // len(STALE))

    def test_a_body_in_pieces(self) -> None:
        self.talk.say(b"PUT /k HTTP/1.1\r\nHost: n\r\nContent-Length: 3\r\n\r\n")
        for byte in (b"a", b"b"):
            self.talk.say(byte)
            self.assertEqual(self.talk.replies(), [])
        self.talk.say(b"c" + STALE)
        [put, got] = self.talk.replies()
        self.assertEqual((put.status, got.body), (204, b"abc"))

    def test_only_idle_clients_are_disconnected(self) -> None:
        idle = RestSettings().idle_seconds
        for _ in range(5):
            self.talk.say(STALE)
            self.server.clock.advance(idle - 1)
            self.assertFalse(self.talk.transport.disconnecting)
        for _ in range(2):
            self.server.clock.advance(idle)
        self.assertTrue(self.talk.transport.disconnecting)

    def test_the_date_header_advances(self) -> None:
        dates = iter([b"one", b"two"])
        self.patch(http, "datetimeToString", lambda: next(dates))
        seen = []
        for _ in range(3):
            self.talk.say(STALE)
            seen.append(self.talk.replies()[0].date)
            self.server.clock.advance(0.6)
        self.assertEqual(seen, ["one", "one", "two"])
