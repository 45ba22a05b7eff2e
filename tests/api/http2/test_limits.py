"""What hostile clients can take up, and that others are served meanwhile."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest
from hyperframe.frame import (
    ContinuationFrame,
    DataFrame,
    HeadersFrame,
    PingFrame,
    RstStreamFrame,
    SettingsFrame,
)

from kvdb.api.http2 import connection, engine
from kvdb.api.http2.connection import (
    ARRIVE_SECONDS,
    INPUT_PIECE_BYTES,
    MAX_COUNTED_STREAMS,
    MAX_HTTP2_UNSENT_BYTES,
    MAX_SERVED_STREAMS,
    REQUEST_SECONDS,
    ROOM_SECONDS,
    SHORT_BYTES,
    UNCOUNTED_STREAMS,
    UNREAD_SECONDS,
)
from kvdb.api.http2.engine import MAX_ACKNOWLEDGEMENTS, MAX_HEADER_BYTES, MAX_STREAMS
from kvdb.api.http2.stream import (
    CANCEL,
    CONNECTION_FULL_BYTES,
    ENHANCE_YOUR_CALM,
    FULL_BYTES,
)
from kvdb.common.lanes import LANE_SECONDS
from kvdb.core.node.watches import MAX_WATCHES
from kvdb.core.telemetry.limits import Limit
from tests.api.http.ticking import Ticking
from tests.api.http2.frames import PREFACE, Attacker, numbers, repeated
from tests.api.http2.memory import (
    OK,
    PREFIX,
    REQUEST,
    TRAILERS,
    Client,
    Messages,
    Server,
    Service,
    StreamingEcho,
    UnaryEcho,
    framed,
)

STREAM_BYTES = 2 << 10
"""The memory that an open stream may take."""


@pytest.fixture
def server() -> Iterator[Server]:
    """A server that must serve others, and keep nothing of those that are gone."""
    made = Server()
    yield made
    use(made, UnaryEcho)
    other = Client(made)
    number = other.call(b"message")
    assert other.exchange().responses[number].body == framed(b"message")
    for channel in [one.talk for one in made.clients]:
        channel.hang_up()
    other.hang_up()
    assert made.http2.held_bytes == made.site.intake.held_bytes == 0
    assert made.site.unsent.held_bytes == 0
    assert made.http2.counted_streams == 0
    assert not made.site.open


def attack(server: Server, first: bytes = PREFACE) -> Attacker:
    made = Attacker(server, first)
    server.clients.append(made)
    return made


def client(server: Server, window: int | None = None) -> Client:
    made = Client(server, window).exchange()
    server.clients.append(made)
    return made


def use(server: Server, make: Any) -> None:
    """Serve the next streams with other handlers."""
    assert isinstance(server.service, Service)
    server.service.make = make


def handlers(server: Server) -> list[Any]:
    assert isinstance(server.service, Service)
    return server.service.handlers


def acknowledge(attacker: Attacker) -> None:
    attacker.send(SettingsFrame(0, flags=["ACK"]).serialize())


# Floods.


@pytest.mark.parametrize(
    ("limit", "served", "reason"),
    [
        ("MAX_SERVED_STREAMS", 70, b"a connection can have at most 70 open calls"),
        (
            "MAX_COUNTED_STREAMS",
            70 + UNCOUNTED_STREAMS,
            b"a member can have at most 70 open calls",
        ),
    ],
)
def test_a_stream_beyond_a_limit_is_refused_alone(
    server, monkeypatch, limit, served, reason
):
    monkeypatch.setattr(connection, limit, 70)
    use(server, StreamingEcho)
    crowded = client(server)
    for _ in range(served):
        crowded.begin()
    refused = crowded.begin((b"content-type", b"application/grpc"))
    headers = dict(crowded.exchange().responses[refused].headers)
    assert (headers[b"grpc-status"], headers[b"grpc-message"]) == (b"8", reason)
    assert not crowded.closed
    assert len(handlers(server)) == len(crowded.protocol.streams) == served
    assert server.http2.limit_hits.counts == {Limit.HTTP2_STREAMS: 1}


def test_more_streams_than_announced_close_the_connection(server, monkeypatch):
    monkeypatch.setattr(engine, "MAX_STREAMS", 100)
    attacker = attack(server)
    acknowledge(attacker)
    for number in numbers(100):
        attacker.send(attacker.request(number))
    assert not attacker.closed
    attacker.send(attacker.request(201))
    assert attacker.closed
    assert len(handlers(server)) == 100


@pytest.mark.slow
def test_rapid_reset(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """
    Honest clients cancel many requests, but not endlessly many.

    The library allows more of them as real time passes; here none does.
    """
    burst, _ = engine._CONFIGURATION.stream_reset_rate_limit
    timeless = replace(engine._CONFIGURATION, stream_reset_rate_limit=(burst, 0))
    monkeypatch.setattr(engine, "_CONFIGURATION", timeless)
    attacker = attack(server)
    reset = RstStreamFrame(1, CANCEL)
    sent = 0
    while not attacker.closed:
        number = 2 * sent + 1
        reset.stream_id = number
        attacker.send(attacker.request(number) + reset.serialize())
        sent += 1
        assert sent <= burst + 1
        assert not attacker.talk.protocol.dataReceived.__self__.streams
    assert sent == burst + 1 > MAX_SERVED_STREAMS
    assert server.http2.limit_hits.counts == {Limit.HTTP2_FRAMES: 1}
    assert {tuple(handler.calls) for handler in handlers(server)} == {("gone",)}


@pytest.mark.parametrize(
    "frame", [PingFrame(0, b"12345678"), SettingsFrame(0, {4: 70_000})]
)
def test_unread_acknowledgements(server: Server, frame: Any) -> None:
    """As soon as the client does not read them."""
    attacker = attack(server)
    attacker.send(repeated(frame, 10 * MAX_ACKNOWLEDGEMENTS), 1000)
    assert not attacker.closed
    protocol = attacker.talk.protocol.dataReceived.__self__
    protocol.pauseProducing()
    assert attacker.wire.producerState == "paused"
    protocol.engine.receive(repeated(frame, MAX_ACKNOWLEDGEMENTS + 1))
    assert protocol.engine.is_closed
    protocol.resumeProducing()
    assert attacker.closed


@pytest.mark.parametrize("data", [DataFrame(1, b""), SettingsFrame(0, {4: 1 << 20})])
def test_frames_without_effect(server: Server, data: Any) -> None:
    """They are processed, or the connection is closed; none is kept."""
    attacker = attack(server)
    attacker.send(attacker.request(1))
    tracemalloc.start()
    attacker.send(repeated(data, 100_000))
    attacker.wire.clear()
    used, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert used < 1 << 20


def test_endless_continuations(server: Server) -> None:
    attacker = attack(server)
    block = attacker.encoder.encode([*REQUEST, (b"long", b"x" * 1000)])
    attacker.send(HeadersFrame(1, block[:1]).serialize())
    for at in range(1, len(block)):
        attacker.send(ContinuationFrame(1, block[at : at + 1]).serialize())
        if attacker.closed:
            break
    assert attacker.closed
    assert not handlers(server)


@pytest.mark.slow
def test_long_headers(server: Server) -> None:
    attacker = attack(server)
    attacker.send(attacker.request(1, [(b"a", b"b" * (MAX_HEADER_BYTES - 400))]))
    assert not attacker.closed
    attacker.send(attacker.request(3, [(b"a", b"b" * MAX_HEADER_BYTES)]))
    assert attacker.closed
    assert len(handlers(server)) == 1


def test_compressed_headers(server: Server) -> None:
    """
    A frame of 20 bytes stands for headers of 16 KiB.  They are dropped as soon as the
    handler was made, so no more than those of a piece exist at the same time.
    """
    attacker = attack(server)
    long = (b"a", b"b" * 3900)
    attacker.send(attacker.request(1, [long]))
    frames = b"".join(attacker.request(n, [long] * 4) for n in numbers(3000, 3))
    assert len(frames) < 25 * 3000
    use(server, Small)
    tracemalloc.start()
    attacker.send(frames)
    used, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert len(handlers(server)) == 3001
    assert peak < INPUT_PIECE_BYTES / 20 * MAX_HEADER_BYTES * 2
    assert used < 3000 * 2 * STREAM_BYTES


class Small:
    """A handler that keeps nothing."""

    __slots__ = ()

    def __init__(self, stream: Any) -> None: ...
    def received(self, data: bytes) -> None: ...
    def half_closed(self) -> None: ...
    def gone(self) -> None: ...
    def stopping(self) -> None: ...
    def writable(self) -> None: ...


def test_streams_take_little_memory(server: Server) -> None:
    use(server, Small)
    attacker = attack(server)
    frames = [attacker.request(number) for number in numbers(4096)]
    tracemalloc.start()
    for frame in frames:
        attacker.send(frame)
    used, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert used < len(frames) * STREAM_BYTES


def test_a_flood_of_requests_is_spread_over_turns() -> None:
    server = Server()
    clock: Any = server.clock
    ticking: Any = Ticking(clock, 0.6 * LANE_SECONDS)
    server.site.turns.streams.clock = ticking
    attacker, other = Attacker(server), Client(server).exchange()
    flood = b"".join(attacker.request(number, end=True) for number in numbers(3000))
    assert len(flood) < 1 << 16
    made: list[int] = []
    attacker.talk.say(flood)
    protocol = attacker.talk.protocol.dataReceived.__self__
    admitted = protocol.next_turn

    def next_turn() -> None:
        made.append(len(handlers(server)))
        admitted()

    protocol.next_turn = next_turn
    assert attacker.wire.producerState == "paused"
    while len(handlers(server)) < 3000:
        clock.advance(0)
    made.append(3000)
    assert len(made) >= 3
    for before, after in pairwise([0, *made]):
        assert after - before <= 2 * INPUT_PIECE_BYTES / 13
    assert attacker.wire.producerState == "producing"
    number = other.call(b"m")
    assert other.exchange().responses[number].ended


# Requests that do not arrive.


def test_requests_that_never_end(server: Server) -> None:
    """What they have sent counts as held until then."""
    slow = client(server)
    silent, used, ended = slow.begin(), slow.begin(), slow.call(b"m")
    slow.h2.send_data(used, framed(b"message"))
    slow.exchange()
    assert server.http2.held_bytes == len(framed(b"message"))
    server.pass_time(REQUEST_SECONDS - 1)
    assert slow.exchange().responses[silent].code is None
    server.pass_time(2)
    slow.exchange()
    assert slow.responses[silent].code == slow.responses[used].code == CANCEL
    assert slow.responses[ended].ended
    assert [handler.calls for handler in handlers(server)][:2] == [["gone"], ["gone"]]
    assert server.http2.held_bytes == 0


def test_answered_streams_may_send_nothing(server: Server) -> None:
    use(server, StreamingEcho)
    silent = client(server)
    number = silent.begin()
    silent.exchange()
    server.pass_time(10 * REQUEST_SECONDS)
    silent.h2.send_data(number, framed(b"late"))
    assert silent.exchange().responses[number].body == framed(b"late")


@pytest.mark.parametrize("length", [100, 10 * SHORT_BYTES])
def test_messages_that_never_end(server: Server, length: int) -> None:
    slow = client(server)
    number = slow.begin()
    slow.h2.send_data(number, framed(bytes(length))[:-1][:50])
    slow.exchange()
    assert server.http2.held_bytes + server.site.intake.held_bytes >= length
    server.pass_time(ARRIVE_SECONDS - 1)
    assert slow.exchange().responses[number].code is None
    server.pass_time(2)
    assert slow.exchange().responses[number].code == CANCEL
    assert server.http2.held_bytes == server.site.intake.held_bytes == 0


def test_incomplete_messages_of_many_connections(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The connection that holds most is closed."""
    monkeypatch.setattr(server.http2, "max_held_bytes", 10 * SHORT_BYTES)
    part = framed(bytes(SHORT_BYTES - PREFIX))[:-1]
    few, many = attack(server), attack(server)
    few.send(few.request(1) + few.body(1, part[:16_000]))
    sent = 0
    for number in numbers(20):
        many.send(many.request(number) + many.body(number, part[:16_000]))
        sent += 1
        assert server.http2.held_bytes <= 10 * SHORT_BYTES
        if many.closed:
            break
    assert sent == 10
    assert many.wire.aborted and not few.closed


def test_data_for_paused_streams(server: Server) -> None:
    """At most a window of each arrives, and it counts."""
    use(server, Paused)
    sender = client(server)
    number = sender.begin()
    sent = 0
    while room := min(sender.h2.local_flow_control_window(number), 16_384):
        sender.h2.send_data(number, bytes(room))
        sender.exchange()
        sent += room
    assert sent == server.http2.held_bytes == SHORT_BYTES
    [handler] = handlers(server)
    assert handler.taken_bytes == 0
    handler.stream.resume()
    assert handler.taken_bytes == SHORT_BYTES
    sender.exchange()
    assert sender.h2.local_flow_control_window(number) == SHORT_BYTES
    assert server.http2.held_bytes == SHORT_BYTES, "the request is not answered"
    handler.stream.respond(OK)
    assert server.http2.held_bytes == 0


class Paused(Messages):
    """Takes nothing at first."""

    taken_bytes = 0

    def __init__(self, stream: Any) -> None:
        super().__init__(stream)
        stream.pause()

    def received(self, data: bytes) -> None:
        self.taken_bytes += len(data)


def upload(sender: Client, number: int, rest: bytes) -> bytes:
    """Send as much as the windows allow; return the rest."""
    while rest:
        size = min(
            sender.h2.local_flow_control_window(number),
            sender.h2.max_outbound_frame_size,
            len(rest),
        )
        if not size:
            break
        sender.h2.send_data(number, rest[:size])
        rest = rest[size:]
        sender.exchange()
    if not rest:
        sender.h2.end_stream(number)
        sender.exchange()
    return rest


def test_long_messages_wait_for_memory(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Beyond their windows they stay with the client, and none is lost."""
    message = bytes(range(256)) * 2048
    monkeypatch.setattr(server.site.intake, "max_bytes", 2 * len(message))
    sender = client(server)
    calls = [sender.begin() for _ in range(4)]
    first, *others = calls
    rests = {number: framed(message) for number in calls}
    for number in calls:  # the first part of each
        sender.h2.send_data(number, rests[number][:1000])
        rests[number] = rests[number][1000:]
        sender.exchange()
    waiting = [upload(sender, number, rests[number]) for number in calls[2:]]
    assert all(len(message) - len(rest) < SHORT_BYTES for rest in waiting)
    assert server.site.intake.is_full
    for number in calls[:2]:
        assert not upload(sender, number, rests[number])
    for number, rest in zip(calls[2:], waiting, strict=True):
        assert not upload(sender, number, rest)
    for number in calls:
        assert sender.responses[number].body == framed(message)
    assert first and others


def test_long_messages_are_refused_after_a_while(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server.site.intake, "max_bytes", 2 * SHORT_BYTES)
    sender = client(server)
    calls = [sender.begin() for _ in range(2)]
    for number in calls:
        sender.h2.send_data(number, framed(bytes(2 * SHORT_BYTES))[:100])
    sender.exchange()
    server.pass_time(ROOM_SECONDS + 1)
    codes = [sender.exchange().responses[number].code for number in calls]
    assert codes == [None, ENHANCE_YOUR_CALM]


# Responses that are not read.


class Rude(Messages):
    """Sends without regard to `is_full`."""

    def half_closed(self) -> None:
        self.stream.respond(OK)
        self.stream.send(bytes(1 << 20))
        self.stream.end(TRAILERS)


class Polite(Messages):
    """Sends 1,000 bytes whenever there is room."""

    sent = 0

    def half_closed(self) -> None:
        self.stream.respond(OK)
        self.writable()

    def writable(self) -> None:
        while not self.stream.is_full:
            self.stream.send(bytes(1000))
            self.sent += 1000


def test_unread_responses_of_a_stream(server: Server) -> None:
    use(server, Polite)
    reader = client(server, 10_000)
    reader.reads = False
    number = reader.call()
    reader.exchange()
    [handler] = handlers(server)
    assert len(reader.responses[number].body) == 10_000
    assert handler.sent - 10_000 <= FULL_BYTES + 1000
    for _ in range(20):
        reader.read()
        reader.exchange()
        assert handler.sent - len(reader.responses[number].body) <= FULL_BYTES + 1000
    assert len(reader.responses[number].body) == 210_000


def test_unread_responses_of_a_connection(server: Server) -> None:
    """Handlers are told when all streams together have too much unsent."""
    use(server, Polite)
    reader = client(server, 1)
    reader.reads = False
    for _ in range(200):
        reader.call()
        reader.exchange()
    protocol = reader.protocol
    assert protocol.unsent <= CONNECTION_FULL_BYTES + 2000
    assert server.site.unsent.held_bytes == protocol.unsent
    assert sum(handler.sent == 0 for handler in handlers(server)) > 50


def test_streams_spare_a_scarce_quota_within_one_turn(server: Server) -> None:
    """Many streams that all begin in one turn must not add their own bounds up."""
    use(server, Polite)
    server.site.unsent.max_bytes = 1 << 20
    first, *others = (client(server, 1) for _ in range(20))
    for reader, calls in [(first, 9), *((other, 3) for other in others)]:
        reader.reads = False
        for _ in range(calls):
            reader.call()
        reader.send(reader.h2.data_to_send())
        assert server.site.unsent.is_scarce
    assert not any(reader.closed for reader in (first, *others))


def test_zero_windows(server: Server) -> None:
    """Even if handlers do not care."""
    use(server, Rude)
    reader = client(server, 1)
    reader.reads = False
    calls = 0
    while not reader.closed:
        reader.call()
        reader.exchange()
        calls += 1
        assert calls <= MAX_HTTP2_UNSENT_BYTES / (1 << 20) + 1
    assert reader.wire.aborted


def test_a_response_that_is_never_taken(server: Server) -> None:
    reader = client(server, 1)
    reader.reads = False
    reader.call(b"message")
    reader.exchange()
    assert reader.protocol.unsent
    server.pass_time(UNREAD_SECONDS - 1)
    assert not reader.closed
    server.pass_time(2)
    assert reader.closed


def test_a_transport_that_stays_full(server: Server) -> None:
    reader = client(server)
    reader.protocol.pauseProducing()
    server.pass_time(UNREAD_SECONDS - 1)
    assert not reader.closed
    server.pass_time(2)
    assert reader.wire.aborted


def test_a_full_transport_stays_open_while_a_response_is_in_progress(server) -> None:
    use(server, StreamingEcho)
    reader = client(server)
    number = reader.begin()
    reader.exchange()
    reader.protocol.pauseProducing()
    server.pass_time(20 * UNREAD_SECONDS)
    assert not reader.closed and number in reader.protocol.streams


def test_one_connection_cannot_exhaust_the_memory_for_all_with_streams() -> None:
    assert MAX_COUNTED_STREAMS >= 2 * MAX_SERVED_STREAMS


def test_a_client_can_open_a_stream_for_each_watch_and_never_has_to_wait() -> None:
    assert MAX_WATCHES < MAX_SERVED_STREAMS < MAX_STREAMS


def open_streams(server, total):
    caller = attack(server)
    acknowledge(caller)
    for number in numbers(total):
        caller.send(caller.request(number))
    return caller


@pytest.mark.slow
def test_the_real_limits_on_streams():
    server = Server()
    use(server, StreamingEcho)
    callers = [open_streams(server, connection.MAX_SERVED_STREAMS + 1)]
    assert len(handlers(server)) == connection.MAX_SERVED_STREAMS
    callers += [open_streams(server, connection.MAX_SERVED_STREAMS) for _ in range(2)]
    assert server.http2.counted_streams == connection.MAX_COUNTED_STREAMS
    assert not any(one.closed for one in callers)
