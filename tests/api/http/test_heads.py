"""Requests that are checked by their headers, before the body is requested."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.http import body_quota
from kvdb.api.http.body_quota import SHORT_BODY_BYTES
from kvdb.api.http.bounded_request import DRAIN_BYTES
from kvdb.api.http.site import LINGER_SECONDS, ROOM_SECONDS, SERVER_IDLE_SECONDS
from kvdb.api.rest.context import RestSettings
from kvdb.core.access.rules import parse_access
from kvdb.core.database import Unavailable
from kvdb.core.store.commands import Outcome, OutcomeStatus, Put
from tests.api.rest.credentials import authorization
from tests.core.tls.talk import Talk
from tests.support.access_files import Guarded
from tests.support.local_database import Conversation, Server, slow_path, undated

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"

REFUSED = (
    ("PUT /k?x=1", "", 400),
    ("PUT /%zz", "", 400),
    ("PUT /k", "If-Match: none", 400),
    ("PUT /k", 'If-Match: "1"\r\nIf-None-Match: *', 400),
    ("PUT /k", "Idempotency-Key: " + "t" * 300, 400),
    ("PUT /k", "If-Match: *\r\nIf-Match: *", 400),
    ("PUT k", "", 400),
    ("POST /k", "", 400),
    ("POST /0", "", 400),
    ("POST /4?x=1", "", 400),
    ("POST /4", "Idempotency-Key: " + "t" * 300, 400),
    ("POST /_/members?x=1", "", 400),
    ("POST /_/members", "Idempotency-Key: " + "t" * 300, 400),
    ("POST /_/leader?x=1", "", 400),
    ("PUT /k", "Origin: http://evil", 403),
    ("POST /_/nothing", "", 404),
    ("POST /_/kv/k", "", 405),
    ("POST /_/status", "", 405),
    ("POST /health", "", 405),
    ("PUT /_/ui/", "", 405),
    ("BREW /k", "", 405),
    ("put /k", "", 405),
    ("PUT /_/status", "", 409),
    ("PUT /%5F/status", "", 409),
    ("PUT /health", "", 409),
    ("PUT /k", "Content-Range: bytes 5-9/10", 400),
    ("PUT /_/kv/k", "Range: bytes=5-", 400),
    ("PUT /k", "If-Unmodified-Since: Thu, 01 Jan 2026 00:00:00 GMT", 400),
    ("PUT /k", "Trailer: Idempotency-Key", 400),
    ("PUT /k", "Content-Encoding: gzip", 415),
    ("PUT /k", "Content-Encoding: gzip\r\nContent-Encoding: identity", 415),
    ("PUT /k", "Expect: something", 417),
    ("POST /4", 'If-Match: "1"', 400),
    ("POST /_/txn", "If-None-Match: *", 400),
    ("POST /_/txn", "Content-Encoding: gzip", 415),
    ("POST /v3/kv/txn", "Idempotency-Key: t", 400),
    ("POST /v3/kv/txn", 'If-Match: "1"', 400),
    ("PUT /k", "Content-Length: 1001", 413),
    ("PUT /k", "Content-Length: 99999999999999", 413),
    ("POST /4", "Content-Length: 1048577", 413),
    ("PUT /" + "k" * 30, "", 414),
    ("PUT /_/kv/" + "k" * 30, "", 414),
)

ACCEPTED = (
    ("PUT /k", "", b"value", 204),
    ("PUT /_/kv/health", "", b"value", 204),
    ("PUT /k", "If-None-Match: *\r\nIdempotency-Key: t", b"value", 204),
    ("PUT /k", "Content-Encoding: identity\r\nTE: trailers", b"value", 204),
    ("POST /4", "", b"http://127.0.0.1:1", 204),
    ("POST /_/members", "", b'{"id": 4, "url": "http://127.0.0.1:1"}', 201),
    ("POST /_/members", "", b"[]", 400),
    ("POST /_/leader", "", b'{"id": 2}', 200),
)


def head(line: str, headers: str, length: int | None) -> bytes:
    lines = [line + " HTTP/1.1", "Host: n", "Expect: 100-continue"]
    if length is not None and "Content-Length" not in headers:
        lines.append(f"Content-Length: {length}")
    if length is None:
        lines.append("Transfer-Encoding: chunked")
    lines += [headers] if headers else []
    return "\r\n".join([*lines, "", ""]).encode()


class Headers(SynchronousTestCase):
    """See kvdb.api.http.site."""

    def setUp(self) -> None:
        self.server = Server(RestSettings(max_key_bytes=20, max_value_bytes=1000))

    def test_invalid_headers_are_refused_before_the_body(self) -> None:
        for line, headers, status in REFUSED:
            talk = self.server.connect()
            talk.say(head(line, headers, 5))
            [reply] = talk.replies()
            self.assertEqual(reply.status, status, (line, headers))
            self.assertEqual(reply.headers["connection"], "close")
            self.assertTrue(talk.transport.disconnecting)
            for piece in (b"va", b"lue", b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n"):
                talk.say(piece)
            self.assertEqual(talk.replies(), [])
        self.assertEqual(self.server.database.outcomes, [])
        self.assertEqual(self.server.database.asked, [])

    def test_invalid_headers_of_a_chunked_request(self) -> None:
        for line, headers, status in REFUSED:
            if "Content-Length" not in headers:
                talk = self.server.connect()
                talk.say(head(line, headers, None))
                self.assertEqual([r.status for r in talk.replies()], [status], line)
                talk.say(b"5\r\nvalue\r\n0\r\n\r\n")
                self.assertEqual(talk.replies(), [])

    def test_valid_headers_get_100_continue(self) -> None:
        for line, headers, body, status in ACCEPTED:
            for length in (len(body), None):
                server = Server(RestSettings(max_key_bytes=20, max_value_bytes=1000))
                talk = server.connect()
                talk.say(head(line, headers, length))
                self.assertEqual(talk.transport.value(), CONTINUE, line)
                talk.transport.clear()
                chunks = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
                for byte in body if length is not None else chunks:
                    self.assertEqual(talk.replies(), [])
                    talk.say(bytes([byte]))
                talk.say(b"GET /version HTTP/1.1\r\nHost: n\r\n\r\n")
                statuses = [reply.status for reply in talk.replies()]
                self.assertEqual(statuses, [status, 200], (line, length))

    def test_a_client_may_send_the_body_without_waiting(self) -> None:
        talk = self.server.connect()
        put = head("PUT /k", "", 5) + b"value"
        talk.say(put + put + b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n")
        statuses = [reply.status for reply in talk.replies()]
        self.assertEqual(statuses, [100, 204, 100, 204, 200])

    def test_methods_without_a_body_get_no_100_continue(self) -> None:
        self.server.database.write(Put(b"/k", b"v"))
        for method, status in (("GET", 200), ("DELETE", 204), ("HEAD", 404)):
            talk = self.server.connect()
            talk.say(head(f"{method} /k", "", 5))
            replies = talk.replies(head=method == "HEAD")
            self.assertEqual([reply.status for reply in replies], [status])
            self.assertTrue(talk.transport.disconnecting)

    def test_an_empty_body_is_not_awaited(self) -> None:
        talk = self.server.connect()
        talk.say(head("PUT /k", "", 0))
        self.assertEqual([reply.status for reply in talk.replies()], [204])
        self.assertFalse(talk.transport.disconnecting)

    def test_oversized_chunked_bodies_are_refused(self) -> None:
        talk = self.server.connect()
        talk.say(head("PUT /k", "", None))
        self.assertEqual(talk.transport.value(), CONTINUE)
        talk.transport.clear()
        talk.say(b"190\r\n" + bytes(400) + b"\r\n")
        talk.say(b"190\r\n" + bytes(400) + b"\r\n")
        self.assertEqual(talk.replies(), [])
        talk.say(b"190\r\n" + bytes(400) + b"\r\n")
        [reply] = talk.replies()
        self.assertEqual((reply.status, reply.headers["connection"]), (413, "close"))

    def test_fields_after_the_body_are_refused(self) -> None:
        """As they would have no effect."""
        body = b"5\r\nvalue\r\n0\r\nIf-None-Match: *\r\n\r\n"
        for waits in (True, False):
            talk = self.server.connect()
            whole = head("PUT /k", "", None)
            talk.say(whole if waits else whole.replace(b"Expect", b"X-Expect"))
            talk.say(body + b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n")
            statuses = [reply.status for reply in talk.replies()]
            self.assertEqual(statuses, [100, 400, 404] if waits else [400, 404])

    def test_a_disconnect_before_the_body_changes_nothing(self) -> None:
        talk = self.server.connect()
        talk.say(head("PUT /k", "", 5) + b"val")
        talk.hang_up()
        self.assertEqual(self.server.database.outcomes, [])
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_a_full_body_quota_is_reported_after_the_body(self) -> None:
        self.patch(body_quota, "MAX_BODIES_BYTES", 1)
        server = Server()
        site = server.site()
        size = 2 * SHORT_BODY_BYTES
        first, second = Conversation(site), Conversation(site)
        for talk in (first, second):
            talk.say(head("PUT /k", "", size))
            talk.transport.clear()
        self.assertEqual(second.transport.producerState, "paused")
        for _ in range(int(ROOM_SECONDS) + 2):
            server.clock.advance(1)
            first.say(bytes(4000))
        second.say(bytes(size))
        self.assertEqual([reply.status for reply in second.replies()], [503])
        self.assertFalse(second.transport.disconnecting)

    def test_far_too_large_uploads_get_a_response(self) -> None:
        """While it is being sent, however long that takes."""
        for chunked in (False, True):
            server = Server()
            talk = Conversation(server.site(), Halves())
            length = 20 * DRAIN_BYTES
            if chunked:
                talk.say(b"PUT /k HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n")
                talk.say(b"%x\r\n" % length)
            else:
                talk.say(b"PUT /k HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % length)
            piece = bytes(1 << 20)
            for _ in range(2 * DRAIN_BYTES // len(piece)):
                talk.say(piece)
            [reply] = talk.replies()
            self.assertEqual(
                (reply.status, reply.headers["connection"]), (413, "close")
            )
            self.assertTrue(talk.transport.half_closed)
            self.assertFalse(talk.transport.disconnecting)
            self.assertFalse(talk.transport.disconnected)
            for _ in range(int(LINGER_SECONDS) + 2):
                server.clock.advance(1)
                talk.say(piece)
            self.assertTrue(talk.transport.disconnected, "it goes on for ever")


class Halves(StringTransport):
    """A transport that can be half-closed."""

    half_closed = False

    def loseWriteConnection(self) -> None:
        self.half_closed = True

    def unregisterProducer(self) -> None:
        if self.producer is not None:  # real transports tolerate a second call
            super().unregisterProducer()


HeadersSlowPath = slow_path(Headers)


class Rights(SynchronousTestCase):
    """Rights are checked before the body is requested, and again after it."""

    def setUp(self) -> None:
        self.guard = Guarded().guard
        self.server = Server(guard=self.guard)

    def say(self, line: str, role: str) -> Conversation:
        value = authorization(role).get("Authorization", "")
        talk = self.server.connect()
        talk.say(head(line, f"Authorization: {value}" if value else "", 5))
        return talk

    def test_write_rights(self) -> None:
        for role, status in (("anonymous", 401), ("wrong", 401), ("reader", 403)):
            talk = self.say("PUT /app/k", role)
            self.assertEqual([reply.status for reply in talk.replies()], [status])
            self.assertTrue(talk.transport.disconnecting)
        talk = self.say("PUT /app/k", "writer")
        self.assertEqual(talk.transport.value(), CONTINUE)

    def test_rights_revoked_before_the_body(self) -> None:
        talk = self.say("PUT /app/k", "writer")
        talk.transport.clear()
        self.guard.replace(parse_access(b""))
        talk.say(b"value")
        self.assertEqual([reply.status for reply in talk.replies()], [401])
        self.assertEqual(self.server.database.outcomes, [])

    def test_a_complete_body_survives_a_full_quota(self) -> None:
        """However long the client's secret takes to check."""
        self.patch(body_quota, "MAX_BODIES_BYTES", 1)
        guarded = Guarded()
        guarded.beside.at_once = False
        server = Server(guard=guarded.guard)
        site = server.site()
        Conversation(site).say(b"PUT /a HTTP/1.1\r\nContent-Length: 99999\r\n\r\n")
        talk = Conversation(site)
        value = authorization("writer")["Authorization"]
        talk.say(
            b"PUT /app/k HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n"
            b"Authorization: %b\r\n\r\n5\r\nvalue\r\n0\r\n\r\n" % value.encode()
        )
        for _ in range(int(ROOM_SECONDS) + 2):
            server.clock.advance(1)
        guarded.beside.work()
        self.assertEqual([reply.status for reply in talk.replies()], [204])
        record = server.database.store.get(b"/app/k")
        self.assertEqual(record and record.value, b"value")


@pytest.mark.parametrize("fast", [True, False])
def test_over_tls(fast: bool, tmp_path: Path) -> None:
    """An upload gets the reason for its refusal while it continues."""
    server = Server(RestSettings(has_fast_path=fast))
    talk = Talk(server, tmp_path)
    for line, headers, status in (
        ("PUT /_/status", "", 409),
        ("PUT /k", "Content-Length: 99999999999", 413),
    ):
        talk.connect()
        said = talk.say(head(line, headers, 5))
        assert said.startswith(b"HTTP/1.1 %d " % status)
    talk.connect()
    assert talk.say(head("PUT /k", "", 5)) == CONTINUE
    assert talk.say(b"value").startswith(b"HTTP/1.1 204 ")


class Streams(SynchronousTestCase):
    """HEAD requests for streams, and the rights to start one."""

    def test_head_equals_get(self) -> None:
        server = Server()
        server.database.write(Put(b"/k", b"v"))
        for path in ("/_/snapshot", "/_/watch", "/_/watch?since=0"):
            got = server.connect()
            got.say(f"GET {path} HTTP/1.1\r\nHost: n\r\n\r\n".encode())
            server.clock.advance(0)
            first, _, _ = undated(got.transport.value()).partition(b"\r\n\r\n")
            got.hang_up()
            asked = server.connect()
            asked.say(f"HEAD {path} HTTP/1.1\r\nHost: n\r\n\r\n".encode())
            said = undated(asked.transport.value())
            expected = set(first.split(b"\r\n")) - {b"Transfer-Encoding: chunked"}
            self.assertEqual(set(said[:-4].split(b"\r\n")), expected)
            self.assertNotIn(b"Content-Length", said)
            self.assertTrue(asked.transport.disconnecting)
        self.assertEqual(len(server.database.watches), 0)
        for _ in range(5):
            self.assertEqual(server.ask("HEAD", "/_/snapshot").status, 200)
        self.assertEqual(server.ask("HEAD", "/_/watch?since=9").status, 400)

    def test_rights_revoked_while_waiting_for_the_leader(self) -> None:
        for path, role in (
            ("/app/k", "reader"),
            ("/_/watch?prefix=/app/", "reader"),
            ("/_/snapshot", "admin"),
        ):
            guard = Guarded().guard
            server = Server(guard=guard)
            server.database.hold = True
            talk = server.connect()
            value = authorization(role)["Authorization"]
            talk.say(
                f"GET {path} HTTP/1.1\r\nHost: n\r\n"
                f"Authorization: {value}\r\n\r\n".encode()
            )
            guard.replace(parse_access(b""))
            for held in server.database.held:
                held.callback(None)
            [reply] = talk.replies()
            self.assertEqual(reply.status, 401)
            self.assertEqual(len(server.database.watches), 0)
            self.assertNotIn("transfer-encoding", reply.headers)
            json.loads(reply.body)

    def test_without_a_leader(self) -> None:
        server = Server()
        server.database.failure = Unavailable("no leader")
        for method in ("GET", "HEAD"):
            self.assertEqual(server.ask(method, "/_/snapshot").status, 503)


@pytest.mark.parametrize("line", ["GET /_/watch", "DELETE /k", "PUT /k"])
def test_timeouts_apply_only_while_the_body_is_needed(line: str) -> None:
    """
    Requests that do not need the body are neither closed nor refused when it never
    arrives.
    """
    server = Server()
    talk = server.connect()
    server.database.hold = True
    head = f"{line} HTTP/1.1\r\nHost: n\r\nExpect: 100-continue\r\nContent-Length: 5"
    talk.say(head.encode() + b"\r\n\r\n")
    for _ in range(int(3 * SERVER_IDLE_SECONDS)):
        if not talk.transport.disconnecting:
            server.clock.advance(1)
    slow = b"HTTP/1.1 408 " in talk.transport.value()
    assert slow == talk.transport.disconnecting == line.startswith("PUT")
    for held in server.database.held:
        held.callback(Outcome(OutcomeStatus.DONE, 7))
    server.clock.advance(0)
    assert talk.transport.value().count(b"HTTP/1.1 ") == 1 + slow
