"""The fast path sends the same responses as the slow path."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase
from twisted.web import http

from kvdb.database import NoSpace, OutcomeUnknown, Unavailable
from kvdb.http.connection import MAX_PIPELINED_BYTES
from kvdb.http.web_pages import Origins
from kvdb.rest.context import RestSettings
from kvdb.rest.fast_path import (
    MAX_CACHED_HEADS,
    MAX_HEAD_BYTES,
    NOT_PLAIN,
    KeyFastPath,
    body_length,
)
from kvdb.store.commands import Outcome, OutcomeStatus, Reason
from kvdb.telemetry.limits import LimitHits
from tests.support.local_database import LocalDatabase, Server, undated

HOST = "Host: n"
PUT = b"PUT /k HTTP/1.1\r\nHost: n\r\nContent-Length: 1\r\n\r\nv"
GET = b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n"
STALE = b"GET /k?consistency=stale HTTP/1.1\r\nHost: n\r\n\r\n"
DELETE = b"DELETE /k HTTP/1.1\r\nHost: n\r\n\r\n"

PLAIN_LINES = ["Accept: */*", "User-Agent: curl/8", "content-type:text/plain"]
ODD_LINES = [
    'If-None-Match: "1"',
    "If-Match: *",
    "Idempotency-Key: one",
    "Origin: http://evil",
    "Expect: 100-continue",
    "Host: b:ad host",
    "Connection: keep-alive",
    "X-Any: thing",
    "Content-Type:",
    "Accept: a\tb",
    "no header",
    " folded",
]
TARGETS = [
    "/k",
    "/a/b",
    "/a//b",
    "/k%20x",
    "/k?consistency=stale",
    "/k?consistency=linearizable",
    "/k?what=ever",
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
    method = draw(
        st.sampled_from(["GET", "PUT", "GET", "PUT", "DELETE", "HEAD", "get"])
    )
    target = draw(st.sampled_from(["/k", *TARGETS]))
    version = draw(st.sampled_from(["HTTP/1.1"] * 9 + ["HTTP/1.0"]))
    lines = draw(st.lists(st.sampled_from(PLAIN_LINES), max_size=2, unique=True))
    if draw(st.integers(0, 3)) == 0:
        lines.append(draw(st.sampled_from(ODD_LINES)))
    if draw(st.integers(0, 9)):
        lines.insert(0, HOST)
    body = b""
    if method == "PUT" or draw(st.integers(0, 9)) == 0:
        body = draw(st.binary(max_size=12))
        lines.append(f"Content-Length: {len(body)}")
    head = "\r\n".join([f"{method} {target} {version}", *lines, "", ""])
    return head.encode() + body


def answers(has_fast_path: bool, pieces: list[bytes]) -> tuple[bytes, bool]:
    """All responses of a connection, without dates, and whether it was closed."""
    limits = RestSettings(
        max_key_bytes=16, max_value_bytes=8, has_fast_path=has_fast_path
    )
    talk = Server(limits).connect()
    for piece in pieces:
        if not talk.transport.disconnecting:
            talk.say(piece)
    said = undated(talk.transport.value())
    closed = bool(talk.transport.disconnecting)
    talk.hang_up()
    return said, closed


def cut(data: bytes, places: list[int]) -> list[bytes]:
    """`data` in pieces."""
    ends = sorted({place % (len(data) + 1) for place in places})
    starts = [0, *ends]
    pieces = [data[a:b] for a, b in zip(starts, [*ends, len(data)], strict=True)]
    return [piece for piece in pieces if piece]


class SameAsSlowPath(SynchronousTestCase):
    """The same input gives the same output on both paths."""

    @settings(max_examples=400, deadline=None)
    @given(st.lists(requests(), min_size=1, max_size=6), st.lists(st.integers(0, 4096)))
    @pytest.mark.slow
    def test_any_requests_in_pieces_of_any_size(
        self, asked: list[bytes], places: list[int]
    ) -> None:
        pieces = cut(b"".join(asked), places)
        self.assertEqual(answers(True, pieces), answers(False, pieces))

    def test_errors_are_the_same(self) -> None:
        for error in (
            Unavailable("no leader", "Try again."),
            OutcomeUnknown("late"),
            NoSpace("full"),
            RuntimeError("secret"),
        ):
            said = []
            for has_fast_path in (True, False):
                server = Server(RestSettings(has_fast_path=has_fast_path))
                server.database.failure = error
                talk = server.connect()
                talk.say(PUT + GET)
                value = talk.transport.value()
                said.append(undated(value))
            self.assertEqual(said[0], said[1])
            self.assertEqual(said[0].count(b"HTTP/1.1 "), 2)
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 4)

    def test_headers_for_caches_are_the_same(self) -> None:
        said = []
        for has_fast_path in (True, False):
            allowed = Origins(["https://app.example.org"])
            talk = Server(
                RestSettings(has_fast_path=has_fast_path, origins=allowed)
            ).connect()
            talk.say(PUT + GET + GET.replace(b"/k", b"/none"))
            said.append(undated(talk.transport.value()))
        self.assertEqual(said[0], said[1])
        self.assertEqual(said[0].count(b"\r\nVary: "), 3)

    def test_outcomes_are_the_same(self) -> None:
        # Most of them are only possible for a command with a condition or a token.
        server = Server()
        fast_path = KeyFastPath(
            server.database, server.clock, 16, 16, LimitHits(server.clock)
        )
        for outcome in (
            Outcome(OutcomeStatus.DONE, 7),
            Outcome(OutcomeStatus.NOT_FOUND),
            Outcome(OutcomeStatus.CONDITION_FAILED, 7),
            Outcome(OutcomeStatus.CONDITION_FAILED),
            Outcome(OutcomeStatus.REFUSED, reason=Reason.OTHER_REQUEST),
        ):
            long_way = Server(RestSettings(has_fast_path=False))
            long_way.database.hold = True
            talk = long_way.connect()
            talk.say(PUT)
            long_way.database.held[0].callback(outcome)
            self.assertEqual(
                undated(fast_path.written(outcome)),
                undated(talk.transport.value()),
            )


class FastPathRequests(SynchronousTestCase):
    """Which requests take the fast path."""

    def test_plain_requests_create_no_request_object(self) -> None:
        talk = Server().connect()
        made: list[object] = []
        talk.protocol.requestFactory = lambda *args: made.append(args)
        talk.say(PUT + GET + STALE)
        self.assertEqual([r.status for r in talk.replies()], [204, 200, 200])
        self.assertEqual(made, [])

    def test_header_sections(self) -> None:
        for section, length in (
            (b"", NOT_PLAIN),
            (b"\r\nHost: n\r\nContent-Length: 12", 12),
            (b"\r\nhost: n\r\nConnection: Keep-Alive", 0),
            (b"\r\nHost: n\r\nConnection: close", NOT_PLAIN),
            (b"\r\nHost: n\r\nConnection: upgrade, keep-alive", NOT_PLAIN),
            (b"\r\nHost: n\r\nTransfer-Encoding: chunked", NOT_PLAIN),
            (b"\r\nHost: n\r\nContent-Length: 1\r\nContent-Length: 1", NOT_PLAIN),
            (b"\r\nHost: n\r\nContent-Length: +1", NOT_PLAIN),
            (b"\r\nHost: n\r\nContent-Length: 1234567890", NOT_PLAIN),
            (b"\r\nHost: n\r\n folded", NOT_PLAIN),
            (b"\r\nHost : n", NOT_PLAIN),
            (b"\r\nHost: n\r\nAuthorization: secret", NOT_PLAIN),
            (b"\r\nHost: n\r\nAccept: " + b"a" * MAX_HEAD_BYTES, NOT_PLAIN),
        ):
            self.assertEqual(body_length(section), length, section)

    def test_the_cache_is_bounded(self) -> None:
        clock = Server().clock
        fast_path = KeyFastPath(LocalDatabase(), clock, 16, 16, LimitHits(clock))
        for number in range(2 * MAX_CACHED_HEADS + 10):
            fast_path.match(b"GET /k HTTP/1.1\r\nHost: n%d\r\n\r\n" % number)
            fast_path.match(b"GET /k HTTP/1.1\r\nHost: n\r\nX-Odd: %d\r\n\r\n" % number)
        self.assertEqual(fast_path.cached, 10)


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
