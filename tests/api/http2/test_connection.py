"""Connections in memory: their output, their end, and how they begin."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from hyperframe.frame import PingFrame
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvdb.api.http.connection import PREFACE
from kvdb.api.http.site import FINISH_SECONDS, LINGER_SECONDS, SERVER_IDLE_SECONDS
from kvdb.api.http2.server import ACKNOWLEDGE_SECONDS
from kvdb.api.http2.stream import CANCEL, NO_ERROR, Stream
from kvdb.api.rest.context import RestSettings
from tests.api.http2.frames import Attacker
from tests.api.http2.memory import (
    OK,
    REQUEST,
    TRAILERS,
    Client,
    Messages,
    Server,
    Service,
    UnaryEcho,
    framed,
)
from tests.core.tls.memory import Listening, carry, dialled, material
from tests.support.certificates import Authority
from tests.support.local_database import Conversation
from tests.support.local_database import Server as PlainServer

PUT = b"PUT /k HTTP/1.1\r\nHost: n\r\nContent-Length: 1\r\n\r\nv"
GET = b"GET /k HTTP/1.1\r\nHost: n\r\n\r\n"


class Held(Messages):
    """Responds when it is told to."""

    def respond_whole(self) -> None:
        self.stream.respond(OK)
        self.stream.send(b"body")
        self.stream.end(TRAILERS)


def hold(count: int) -> tuple[Server, Client, list[Any]]:
    """A client with requests that are not answered yet."""
    service = Service(Held)
    server = Server(service)
    client = Client(server).exchange()
    for _ in range(count):
        client.call()
    client.exchange()
    return server, client, service.handlers


def writes(client: Client) -> list[bytes]:
    """Record the writes of the server."""
    made: list[bytes] = []
    client.wire.write = made.append  # type: ignore[method-assign]
    return made


# Output.


def test_responses_of_a_batch_are_written_together() -> None:
    server, client, handlers = hold(10)
    made = writes(client)
    http2, *_ = [one for one in server.database.listeners if one is server.http2]
    http2.begin_batch()
    for handler in handlers:
        handler.respond_whole()
    assert not made
    http2.end_batch()
    assert len(made) == 1
    server.clock.advance(0)
    assert len(made) == 1


def test_other_responses_are_written_at_the_end_of_the_turn() -> None:
    server, client, handlers = hold(10)
    made = writes(client)
    for handler in handlers:
        handler.respond_whole()
    assert not made
    server.clock.advance(0)
    assert len(made) == 1


def test_immediate_responses_are_written_with_the_read() -> None:
    server = Server()
    client = Client(server).exchange()
    made = writes(client)
    for _ in range(10):
        client.call(b"message")
    client.talk.say(client.h2.data_to_send())
    assert len(made) == 1


def test_the_acknowledgement_of_a_ping_waits_for_other_output() -> None:
    server, client, [handler] = hold(1)
    made = writes(client)
    acknowledgement = PingFrame(0, b"12345678", flags=["ACK"]).serialize()
    client.h2.ping(b"12345678")
    client.send(client.h2.data_to_send())
    server.clock.advance(0.03)  # as long as a write may take under load
    assert not made
    handler.respond_whole()
    server.clock.advance(0)
    [response] = made
    assert response.endswith(acknowledgement) and b"body" in response
    client.h2.ping(b"12345678")
    client.send(client.h2.data_to_send())
    server.clock.advance(ACKNOWLEDGE_SECONDS)
    assert made == [response, acknowledgement]


def test_no_timer_waits_to_acknowledge_the_ping_of_a_closed_connection() -> None:
    server, client, _ = hold(1)
    server.clock.advance(0)
    before = set(server.clock.getDelayedCalls())
    client.h2.ping(b"12345678")
    client.send(client.h2.data_to_send())
    server.clock.advance(0)
    assert set(server.clock.getDelayedCalls()) - before
    client.hang_up()
    server.clock.advance(0)
    assert not set(server.clock.getDelayedCalls()) - before


def test_calls_after_the_end_have_no_effect() -> None:
    server, client, handlers = hold(3)
    ended, reset, _ = handlers
    ended.respond_whole()
    reset.stream.reset(CANCEL)
    client.h2.reset_stream(5)
    client.exchange()
    for handler in handlers:
        assert not handler.stream.is_full
        handler.respond_whole()
        handler.stream.pause()
        handler.stream.resume()
        handler.stream.expect(10)
        handler.stream.reset(CANCEL)
    client.exchange()
    assert client.responses[1].body == b"body"
    assert client.responses[3].code == CANCEL
    assert [one.calls[1:] for one in handlers] == [[], [], ["gone"]]
    assert server.http2.held_bytes == 0


def test_a_response_before_the_end_of_its_request() -> None:
    """It arrives whole; then the client is told to send no more."""
    _, client, handlers = hold(0)
    number = client.begin()
    client.exchange()
    [handler] = handlers
    handler.respond_whole()
    client.exchange()
    response = client.responses[number]
    assert (response.body, response.trailers) == (b"body", TRAILERS)
    assert response.code == NO_ERROR
    assert not client.protocol.ended_early


def test_a_long_response_before_the_end_of_its_request() -> None:
    """The request is cut short only once the client has taken the response."""

    class Long(Messages):
        def received(self, data: bytes) -> None:
            self.stream.respond(OK)
            self.stream.send(bytes(100_000))
            self.stream.end(TRAILERS)

    client = Client(Server(Service(Long)), window=1000)
    client.reads = False
    calls = [client.begin() for _ in range(40)]
    for number in calls:
        client.h2.send_data(number, b"x")
    client.exchange()
    assert {client.responses[number].code for number in calls} == {None}
    client.reads = True
    client.read()
    client.exchange()
    for number in calls:
        response = client.responses[number]
        assert (len(response.body), response.trailers) == (100_000, TRAILERS)
        assert response.code == NO_ERROR
    assert not client.protocol.ended_early and not client.protocol.busy


def test_trailers_only() -> None:
    _, client, handlers = hold(1)
    handlers[0].stream.end([*OK, *TRAILERS])
    response = client.exchange().responses[1]
    assert (response.headers, response.ended) == ([*OK, *TRAILERS], True)


# The request.


def test_what_a_handler_knows() -> None:
    found: list[Any] = []

    class Asking(UnaryEcho):
        def __init__(self, stream: Stream) -> None:
            super().__init__(stream)
            found.append((stream.headers, stream.address, stream.certificate_name))

    service = Service(Asking)
    client = Client(Server(service))
    client.call()
    client.exchange()
    assert found == [(tuple(REQUEST), "192.168.1.1", None)]
    assert service.handlers[0].stream.headers == ()


def test_a_lost_connection() -> None:
    """Each handler is told once, and may end other streams then."""
    server, client, handlers = hold(3)
    first, second, third = handlers
    first.gone = second.respond_whole
    client.hang_up()
    assert second.calls == ["half closed"]
    assert third.calls == ["half closed", "gone"]
    third.respond_whole()
    server.clock.advance(0)
    assert not server.site.open
    assert not server.clock.getDelayedCalls()


# Time.


def test_idle_connections_are_closed() -> None:
    server = Server()
    client = Client(server)
    number = client.call()
    client.exchange()
    server.pass_time(SERVER_IDLE_SECONDS - 1)
    assert not client.closed
    server.pass_time(2)
    assert client.closed
    assert client.responses[number].ended
    server.pass_time(LINGER_SECONDS + 1)
    assert client.wire.aborted
    client.hang_up()


def test_pings_and_open_streams_keep_a_connection() -> None:
    server, client, _ = hold(1)
    pinging = Client(server).exchange()
    for _ in range(5):
        server.pass_time(SERVER_IDLE_SECONDS - 5)
        pinging.h2.ping(b"12345678")
        pinging.exchange()
        assert not pinging.closed and not client.closed
    server.pass_time(SERVER_IDLE_SECONDS + 2)
    assert pinging.closed and not client.closed


def test_idle_connections_close_early_when_many_are_open() -> None:
    server = Server(Service(Held), RestSettings(max_connections=10))
    clients = [Client(server).exchange() for _ in range(10)]
    clients[0].call()
    clients[0].exchange()
    server.pass_time(10)
    assert [client.closed for client in clients].count(True) == 1
    assert not clients[0].closed
    for is_urgent in (False, True):
        server.site.is_urgent = lambda _, is_urgent=is_urgent: is_urgent
        spare = Client(server).exchange()
        spare.call()
        spare.exchange()
        server.pass_time(1)
        assert spare.closed != is_urgent


def test_requests_finish_when_the_server_stops() -> None:
    server, client, handlers = hold(1)
    idle = Client(server).exchange()
    before = len(client.wire.value())
    done: list[Any] = []
    finished: Deferred[Any] = server.site.finish(server.clock)
    finished.addCallback(done.append)
    assert idle.closed and not client.closed
    assert client.wire.value()[before + 3] == 7, "a GOAWAY frame"
    idle.hang_up()
    handlers[0].respond_whole()
    server.clock.advance(FINISH_SECONDS / 2)
    assert b"body" in client.wire.value()
    assert client.closed and not client.wire.aborted
    client.hang_up()
    server.clock.advance(1)
    assert done == [None]


# How a connection begins.


@pytest.mark.parametrize("size", [1, 5, 23, 24, 25, 1000])
def test_the_preface_arrives_in_pieces(size: int) -> None:
    server = Server()
    client = Client(server)
    number = client.call(b"message")
    assert client.exchange(size).responses[number].body == framed(b"message")
    assert len(server.site.open) == 1


@pytest.mark.parametrize("fast", [True, False])
def test_http_1_is_as_without_http_2(fast: bool) -> None:
    """Also if a request begins like the preface, and for invalid ones."""
    requests = (
        PUT + GET,
        b"POST /x HTTP/1.1\r\nHost: n\r\n\r\n",
        b"PRI /k HTTP/1.1\r\nHost: n\r\n\r\n",
        PREFACE[:16] + b"x\r\n\r\n",
        GET + PREFACE,
    )
    settings = RestSettings(has_fast_path=fast)
    for size in (1, 3, 1000):
        for request in requests:
            found = []
            for site in (Server(settings=settings).site, PlainServer(settings).site()):
                talk = Conversation(site)
                for start in range(0, len(request), size):
                    if not talk.transport.disconnecting:
                        talk.say(request[start : start + size])
                found.append((talk.replies(), talk.transport.disconnecting))
                talk.hang_up()
            assert found[0] == found[1], request
            assert found[0][0]


def test_without_a_service_http_2_is_refused() -> None:
    site = PlainServer().site()
    site.http2 = None
    talk = Conversation(site)
    talk.say(PREFACE)
    assert talk.transport.value().startswith(b"HTTP/1.1 400")


def test_a_preface_that_never_ends() -> None:
    server = Server()
    talk = Conversation(server.site)
    talk.say(PREFACE[:10])
    server.pass_time(30)
    assert talk.transport.value().startswith(b"HTTP/1.1 408")
    assert talk.transport.disconnecting


def test_invalid_frames_close_the_connection() -> None:
    attacker = Attacker(Server())
    attacker.send(PingFrame(0, b"12345678").serialize()[:-1] + b"\xff" * 100)
    assert attacker.closed


# TLS.


@pytest.mark.parametrize(
    ("offered", "selected"),
    [
        ([b"http/1.1", b"h2"], b"h2"),
        ([b"http/1.1"], b"http/1.1"),
        ([b"spdy/3"], b""),
        ([], b""),
    ],
)
def test_negotiation_over_tls(
    tmp_path: Path, offered: list[bytes], selected: bytes
) -> None:
    names: list[str | None] = []

    class Asking(UnaryEcho):
        def __init__(self, stream: Stream) -> None:
            super().__init__(stream)
            names.append(stream.certificate_name)

    authority = Authority(tmp_path)
    found = material(authority.issue("n"), authority)
    if offered:
        found.value.client.set_alpn_protocols([one.decode() for one in offered])
    server = Server(Service(Asking))
    listening = Listening(
        found, auth=True, wrapped=server.site, protocols=(b"h2", b"http/1.1")
    )
    client, accepted = dialled(found, "n", Clock()), listening.accept()
    carry(client, accepted)
    assert (client[0]._tls.selected_alpn_protocol() or "").encode() == selected
    frames = Client(server)
    frames.call(b"message")
    client[0].write(frames.h2.data_to_send())
    carry(client, accepted)
    server.clock.advance(0)
    carry(client, accepted)
    frames.hear(client[0].within.heard)
    assert frames.responses[1].body == framed(b"message")
    assert names == ["kvdb test"]


class Endless(Held):
    """Responds only because the server stops."""

    def stopping(self) -> None:
        self.calls.append("stopping")
        self.respond_whole()


def test_endless_streams_end_when_the_server_stops() -> None:
    service = Service(Endless)
    server = Server(service)
    client = Client(server).exchange()
    for _ in range(3):
        client.call()
    client.exchange()
    server.http2.stop()  # `h2` reads nothing after GOAWAY
    assert [one.calls for one in service.handlers] == [["half closed", "stopping"]] * 3
    assert client.closed
