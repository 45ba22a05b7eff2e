"""The client port over TLS: the same responses, on the fast path and the slow path."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from kvdb.api.http.site import ARRIVE_SECONDS, SERVER_IDLE_SECONDS
from kvdb.api.rest.context import RestSettings
from kvdb.core.tls.secured import TLS_CLOSE_SECONDS
from kvdb.server.security import _refuse_plain_client, _refuse_plain_peer
from tests.core.tls.memory import carry, drop
from tests.core.tls.talk import Talk
from tests.support.local_database import Conversation, Server, undated

PUT = b"PUT /k HTTP/1.1\r\nHost: n\r\nContent-Length: 5\r\n\r\nvalue"
GET = b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n"
DELETE = b"DELETE /k HTTP/1.1\r\nHost: n\r\n\r\n"
LARGE = b"PUT /l HTTP/1.1\r\nHost: n\r\nContent-Length: 1048576\r\n\r\n" + bytes(
    1 << 20
)


@pytest.mark.parametrize("fast", [True, False])
def test_responses_equal_those_over_plain_http(fast: bool, tmp_path: Path) -> None:
    settings = RestSettings(has_fast_path=fast)
    secured = Talk(Server(settings), tmp_path).connect()
    plain = Conversation(Server(settings).site())
    for said in (
        PUT,
        GET,
        PUT + GET + GET,
        PUT[:20],
        PUT[20:] + GET + DELETE + GET,
        LARGE,
        GET.replace(b"/k", b"/l"),
        GET.replace(b"/k", b"/_/members"),
        b"BAD\r\n\r\n",
    ):
        plain.transport.clear()
        plain.say(said)
        expected = undated(plain.transport.value())
        assert undated(secured.say(said)) == expected, said[:50]
    assert plain.transport.disconnecting
    assert secured.client[0].within.lost is not None
    assert (secured.channel._plain_count > 3) is fast


def test_idle_and_slow_connections_are_closed(tmp_path: Path) -> None:
    server = Server()
    for first, seconds in (
        (b"", 2 * SERVER_IDLE_SECONDS),
        (PUT[:20], int(ARRIVE_SECONDS) + 1),
    ):
        talk = Talk(server, tmp_path).connect()
        talk.say(GET)
        talk.say(first)
        server.clock.pump([1.0] * (seconds + 1))
        carry(talk.client, talk.server)
        assert talk.client[0].within.lost is not None
        assert b"408 " in talk.client[0].within.heard or not first
        talk.listening.clock.advance(TLS_CLOSE_SECONDS)
    assert not server.clock.getDelayedCalls()


def test_an_unfinished_handshake_leaves_no_state(tmp_path: Path) -> None:
    server = Server()
    talk = Talk(server, tmp_path)
    talk.server = talk.listening.accept()
    assert len(talk.site.open) == 1
    server.clock.pump([1.0] * 11)
    assert talk.server[1].aborted
    drop(talk.server)
    assert not talk.site.open
    assert not server.clock.getDelayedCalls()


def test_too_many_connections(tmp_path: Path) -> None:
    talk = Talk(Server(RestSettings(max_connections=0)), tmp_path).connect()
    assert talk.say(GET).startswith(b"HTTP/1.1 503")


def test_plain_http_to_the_tls_port() -> None:
    answer = _refuse_plain_client(b"GET / HTTP/1.1\r\n")
    head, _, body = answer.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 400 Bad Request\r\n")
    assert b"\r\nConnection: close" in head
    assert json.loads(body)["hint"] == "Use https:// in the URL."
    assert b"port on which the members" in _refuse_plain_peer(b"GET / HTTP/1.1\r\n")
    assert b"must be https://" in _refuse_plain_peer(b"\0\0\0\x40")
