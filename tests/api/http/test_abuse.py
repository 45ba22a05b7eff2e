"""Slow, numerous and endless clients, and the limits for them."""

from __future__ import annotations

import json
from typing import Any

from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.http.bounded_request import DRAIN_BYTES
from kvdb.api.http.site import (
    ARRIVE_BYTES,
    ARRIVE_SECONDS,
    CROWDED_SECONDS,
    LINGER_SECONDS,
    SERVER_IDLE_SECONDS,
    SPARE_CONNECTIONS,
    SWEEP_SECONDS,
    Site,
)
from kvdb.api.http.web_pages import Hosts
from kvdb.api.rest.context import RestSettings
from tests.support.local_database import Conversation, Server, slow_path

HEAD = b"PUT /k HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n"


class SlowRequests(SynchronousTestCase):
    """Requests that arrive byte by byte."""

    def setUp(self) -> None:
        self.server = Server()

    def drip(self, first: bytes, piece: bytes, every: float) -> tuple[float, Any]:
        """
        Send slowly; return when the connection was closed, in seconds, and the
        response.
        """
        talk = self.server.connect()
        begun = self.server.clock.seconds()
        talk.say(first)
        while not talk.transport.disconnecting and self.server.clock.seconds() < 1e4:
            self.server.clock.advance(every)
            if not talk.transport.disconnecting:
                talk.say(piece)
        took = self.server.clock.seconds() - begun
        replies = talk.replies()
        talk.hang_up()
        return took, replies

    def test_slow_request_line_headers_and_body(self) -> None:
        for first, piece in (
            (b"G", b"E"),
            (b"GET /", b"x"),
            (b"GET /k HTTP/1.1\r\nX-A: ", b"b"),
            (b"GET /k HTTP/1.1\r\nHost: n\r\n", b"A: b\r\n"),
            (HEAD % 1000, b"v"),
            (b"PUT /k HTTP/1.1\r\nX: y\r\nContent-Length: 1000\r\n\r\n", b"v"),
            (b"PUT /k HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", b"1\r\nv\r\n"),
            (b"PUT /k HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3;", b"x"),
        ):
            took, replies = self.drip(first, piece, 1.0)
            self.assertTrue(ARRIVE_SECONDS <= took <= ARRIVE_SECONDS + 2, (first, took))
            [reply] = replies
            self.assertEqual(reply.status, 408, first)
            self.assertEqual(reply.headers["connection"], "close")
            self.assertIn("too long to arrive", json.loads(reply.body)["detail"])
        self.assertEqual(self.server.database.outcomes, [])

    def test_a_stalled_request_is_closed(self) -> None:
        talk = self.server.connect()
        talk.say(HEAD % 10)
        for _ in range(int(ARRIVE_SECONDS) + 2):
            self.server.clock.advance(1)
        self.assertTrue(talk.transport.disconnecting)

    def test_long_bodies_have_more_time(self) -> None:
        """As long as it arrives at the speed of a slow connection."""
        size = 60 * ARRIVE_BYTES
        talk = self.server.connect()
        talk.say(HEAD % size)
        for _ in range(60):
            self.assertFalse(talk.transport.disconnecting)
            talk.say(bytes(ARRIVE_BYTES))
            self.server.clock.advance(1)
        self.assertEqual([reply.status for reply in talk.replies()], [204])

    def test_oversized_bodies_are_drained_for_a_limited_time(self) -> None:
        """For any number of bytes."""
        longest = ARRIVE_SECONDS + (1 << 20) / ARRIVE_BYTES
        took, _ = self.drip(HEAD % DRAIN_BYTES, bytes(2 * ARRIVE_BYTES), 1.0)
        self.assertTrue(longest <= took < longest + 2, took)

    def test_pauses_between_requests_are_not_counted(self) -> None:
        talk = self.server.connect()
        for _ in range(10):
            for piece in (b"GET /k HT", b"TP/1.1\r\n", b"Host: n\r\n\r\n"):
                talk.say(piece)
                self.server.clock.advance(5)
            self.server.clock.advance(ARRIVE_SECONDS)
        self.assertEqual([reply.status for reply in talk.replies()], [404] * 10)
        self.assertFalse(talk.transport.disconnecting)

    def test_requests_that_wait_for_an_answer_are_not_cut(self) -> None:
        self.server.database.hold = True
        talks = [self.server.connect() for _ in range(2)]
        talks[0].say((HEAD % 1) + b"v")
        talks[1].say(b"DELETE /k HTTP/1.1\r\nHost: n\r\n\r\n")
        for _ in range(300):
            self.server.clock.advance(1)
        for talk in talks:
            self.assertFalse(talk.transport.disconnecting)

    def test_partial_pipelined_request(self) -> None:
        """Its time starts when the previous request got its response."""
        self.server.database.hold = True
        talk = self.server.connect()
        talk.say(b"DELETE /k HTTP/1.1\r\nHost: n\r\n\r\nGET /k HT")
        for _ in range(100):
            self.server.clock.advance(1)
        self.assertFalse(talk.transport.disconnecting)
        for held in self.server.database.held:
            held.callback(self.server.database.outcomes[0])
        for _ in range(int(ARRIVE_SECONDS) + 2):
            self.server.clock.advance(1)
        self.assertEqual([reply.status for reply in talk.replies()], [404, 408])

    def test_watches_do_not_time_out(self) -> None:
        talk = self.server.connect()
        talk.say(b"GET /_/watch HTTP/1.1\r\nHost: n\r\n\r\n")
        for _ in range(300):
            self.server.clock.advance(1)
        self.assertFalse(talk.transport.disconnecting)
        talk.hang_up()

    def test_unread_last_response(self) -> None:
        talk = self.server.connect()
        talk.say(b"GET /k HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n")
        self.assertTrue(talk.transport.disconnecting)
        self.assertEqual([reply.status for reply in talk.replies()], [404])
        for _ in range(int(LINGER_SECONDS) + 1):
            self.assertFalse(talk.transport.disconnected)
            self.server.clock.advance(1)
        self.assertTrue(talk.transport.disconnected)
        self.assertEqual(talk.replies(), [])


SlowRequestsSlowPath = slow_path(SlowRequests)


class ManyConnections(SynchronousTestCase):
    """Unlimited numbers of connections."""

    def setUp(self) -> None:
        self.server = Server(RestSettings(max_connections=10))
        self.site: Site = self.server.site()

    def connect(self, count: int) -> list[Conversation]:
        return [Conversation(self.site) for _ in range(count)]

    def test_too_many_connections(self) -> None:
        talks = self.connect(11)
        talks[10].say(b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n")
        [reply] = talks[10].replies()
        self.assertEqual((reply.status, reply.headers["retry-after"]), (503, "5"))
        self.assertIn("too many connections", json.loads(reply.body)["detail"])
        self.assertTrue(talks[10].transport.disconnecting)
        talks[0].hang_up()
        [talk] = self.connect(1)
        talk.say(b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n")
        self.assertEqual([reply.status for reply in talk.replies()], [404])

    def test_probes_and_operators_always_get_in(self):
        silent = self.connect(10 + 2 * SPARE_CONNECTIONS)
        self.assertEqual(len(self.site.open), 10 + SPARE_CONNECTIONS)
        self.assertFalse(any(talk.transport.disconnecting for talk in silent[:10]))
        for path in (b"/_/live", b"/_/ready", b"/health", b"/_/status", b"/_/members"):
            [talk] = self.connect(1)
            talk.say(b"GET %s HTTP/1.1\r\nHost: n\r\n\r\n" % path)
            self.assertEqual([reply.status for reply in talk.replies()], [200])
            self.assertTrue(talk.transport.disconnecting)
        self.server.clock.pump([SWEEP_SECONDS] * 10)
        self.assertTrue(all(talk.transport.disconnecting for talk in silent[10:]))

    def test_idle_connections_close_early_under_load(self) -> None:
        idle, busy, used, watching, late = self.connect(5)
        late.say(b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n")
        busy.say(HEAD % 1000)
        watching.say(b"GET /_/watch HTTP/1.1\r\nHost: n\r\n\r\n")
        for second in range(20):
            used.say(b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n")
            if second == 10:  # not earlier
                self.assertFalse(idle.transport.disconnecting)
                late.say(b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n")
                new = self.connect(5)
            self.server.clock.advance(SWEEP_SECONDS)
        self.assertTrue(idle.transport.disconnecting)
        for talk in (busy, used, watching, late, *new):
            self.assertFalse(talk.transport.disconnecting)
        self.assertLess(CROWDED_SECONDS, 10)

    def test_idle_connections_are_closed(self) -> None:
        [idle] = self.connect(1)
        self.server.clock.pump([1.0] * (SERVER_IDLE_SECONDS - 1))
        self.assertFalse(idle.transport.disconnecting)
        self.server.clock.advance(1)
        self.assertTrue(idle.transport.disconnecting)

    def test_no_state_remains_after_all_connections_close(self) -> None:
        for talk in self.connect(5):
            talk.hang_up()
        self.assertEqual(self.server.clock.getDelayedCalls(), [])


class OversizedInput(SynchronousTestCase):
    """Input beyond the limits."""

    def test_endless_headers(self) -> None:
        """
        In a line, in many lines, and in a name: the connection is closed at 16 KiB.
        """
        server = Server()
        for first, piece in (
            (b"GET /", b"x" * 1000),
            (b"GET / HTTP/1.1\r\nHost: n\r\n", b"A: " + b"b" * 995 + b"\r\n"),
            (b"GET / HTTP/1.1\r\nHost: n\r\nA: ", b"b" * 1000),
            (b"GET / HTTP/1.1\r\nHost: n\r\n", b"A: b\r\n" * 150),
            (b"GET / HTTP/1.1\r\nHost: n\r\nA: b", b"\r\n c" * 200),
        ):
            talk = server.connect()
            talk.say(first)
            sent = 0
            while not talk.transport.disconnecting:
                longest = 33_000 if b"\n" in piece else talk.protocol.MAX_LENGTH
                self.assertLess(sent, longest, first)
                talk.say(piece)
                sent += len(piece)
            self.assertLessEqual(len(talk.replies()), 1)
            talk.hang_up()

    def test_pipelined_requests(self) -> None:
        """They wait in TCP, not in memory."""
        server = Server()
        server.database.hold = True
        talk = server.connect()
        request = b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n"
        while talk.transport.producerState == "producing":
            talk.say(request * 100)
            self.assertLess(talk.protocol.held_bytes, 1 << 17)

    def test_tls_to_a_plain_port(self) -> None:
        said: list[str] = []
        server = Server()
        site = server.site()
        site._warnings.log = type(
            "Log", (), {"warn": lambda self, form, text: said.append(text)}
        )()
        for _ in range(3):
            talk = Conversation(site)
            talk.say(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03")
            talk.say(b"more of it\r\n\r\n")
            self.assertEqual(talk.transport.value().count(b"HTTP/1.1 400 "), 1)
            self.assertTrue(talk.transport.disconnecting)
        [text] = said
        self.assertIn("192.168.1.1 speaks TLS to the client port", text)
        self.assertIn("--cert-file", text)
        self.assertIsInstance(talk.transport, StringTransport)


class ForeignHostNames(SynchronousTestCase):
    """
    DNS rebinding: the name of another site points to this machine, so its browser
    treats the node as that site, and sends the name as `Host`.
    """

    def setUp(self) -> None:
        self.server = Server(RestSettings(hosts=Hosts(["Box"])))

    def ask(self, method: str, host: str | None, *more: str) -> int:
        lines = [f"{method} /k HTTP/1.1", *more]
        if host is not None:
            lines.insert(1, f"Host: {host}")
        talk = self.server.connect()
        body = "v" if method == "PUT" else ""
        head = "\r\n".join([*lines, f"Content-Length: {len(body)}"])
        talk.say(f"{head}\r\n\r\n{body}".encode())
        [reply] = talk.replies()
        return reply.status

    def test_foreign_host_headers_are_refused(self) -> None:
        for host in (
            "evil.example",
            "evil.example:12380",
            "localhost.evil.example",
            "127.0.0.1.evil.example:80",
            "evillocalhost",
            "127.1",
            "2130706433",
            "[evil]",
            "[::1].evil.example",
        ):
            for _ in range(2):  # before and after the fast path knows the headers
                self.assertEqual(self.ask("PUT", host), 421, host)
                self.assertEqual(self.ask("GET", host), 421, host)
            origin = f"Origin: http://{host}"
            self.assertEqual(self.ask("DELETE", host, origin), 421, host)
        self.assertEqual(self.server.database.outcomes, [])
        reply = self.server.ask("GET", "/_/status")
        self.assertIn("--allowed-hosts", json.loads(reply.body)["hint"])

    def test_local_host_names_are_accepted(self) -> None:
        for host in (
            "127.0.0.1:12380",
            "127.0.0.2",
            "[::1]:12380",
            "localhost",
            "LocalHost:12380",
            "localhost.",
            "box:12380",
            "node1.localhost:1",
            "192.0.2.7",
            "",
        ):
            for _ in range(2):
                self.assertEqual(self.ask("PUT", host), 204, host)
                self.assertEqual(self.ask("GET", host), 200, host)

    def test_with_authentication_any_host_header_is_accepted(self) -> None:
        self.server = Server()
        self.assertEqual(self.ask("GET", "db1.example.org"), 404)


ForeignHostNamesSlowPath = slow_path(ForeignHostNames)
