"""The engine, through its own calls alone: any other must pass the same tests."""

from __future__ import annotations

from random import Random

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from hyperframe.frame import RstStreamFrame
from hypothesis import given, settings
from hypothesis import strategies as st

from kvdb.api.http2.engine import MAX_STREAMS, STREAM_WINDOW, Engine
from kvdb.api.http2.stream import CANCEL, NO_ERROR, Headers
from tests.api.http2.frames import PREFACE
from tests.api.http2.memory import OK, REQUEST, TRAILERS

MOST = 1 << 16


class Events:
    """Records the events of an engine."""

    def __init__(self) -> None:
        self.all: list[tuple[object, ...]] = []

    def begun(self, number: int, headers: Headers) -> None:
        self.all.append(("begun", number, list(headers)))

    def data(self, number: int, data: bytes, is_last: bool) -> None:
        self.all.append(("data", number, data, is_last))

    def trailers(self, number: int) -> None: ...

    def half_closed(self, number: int) -> None:
        self.all.append(("half closed", number))

    def gone(self, number: int) -> None:
        self.all.append(("gone", number))

    def take(self) -> list[tuple[object, ...]]:
        """The events since the last call."""
        found, self.all = self.all, []
        return found


class Pair:
    """An engine and a client."""

    def __init__(self) -> None:
        self.events = Events()
        self.engine = Engine(self.events)
        self.client = H2Connection(H2Configuration(header_encoding=None))
        self.client.initiate_connection()
        self.exchange()

    def exchange(self) -> list[events.Event]:
        """Transfer all bytes; return the client's events."""
        found: list[events.Event] = []
        while True:
            data = self.client.data_to_send()
            self.engine.receive(data)
            answer = self.engine.to_send(MOST)
            found += self.client.receive_data(answer)
            if not data and not answer:
                return found

    def ask(self, end: bool = True) -> int:
        number = self.client.get_next_available_stream_id()
        self.client.send_headers(number, REQUEST, end_stream=end)
        self.exchange()
        return number


def names(found: list[events.Event]) -> list[str]:
    return [type(event).__name__ for event in found]


def test_a_request_and_its_response() -> None:
    pair = Pair()
    number = pair.ask(end=False)
    assert pair.events.take() == [("begun", number, REQUEST)]
    pair.client.send_data(number, b"part")
    pair.client.send_data(number, b"end", end_stream=True)
    pair.exchange()
    assert pair.events.take() == [
        ("data", number, b"part", False),
        ("data", number, b"end", True),
        ("half closed", number),
    ]
    pair.engine.respond(number, OK, False)
    pair.engine.send(number, b"body")
    pair.engine.end(number, TRAILERS)
    head, body, trailers, end = pair.exchange()
    assert isinstance(head, events.ResponseReceived)
    assert isinstance(body, events.DataReceived)
    assert isinstance(trailers, events.TrailersReceived)
    assert isinstance(end, events.StreamEnded)
    assert (head.headers, body.data, trailers.headers) == (OK, b"body", TRAILERS)
    assert pair.events.take() == [("gone", number)]


def test_trailers_of_a_request_end_it() -> None:
    pair = Pair()
    number = pair.ask(end=False)
    pair.client.send_headers(number, [(b"trailer", b"1")], end_stream=True)
    pair.exchange()
    assert pair.events.take()[1:] == [("half closed", number)]


def test_a_response_of_headers_alone() -> None:
    pair = Pair()
    number = pair.ask()
    pair.engine.respond(number, OK + TRAILERS, True)
    assert names(pair.exchange()) == ["ResponseReceived", "StreamEnded"]


def test_resets() -> None:
    pair = Pair()
    mine, theirs = pair.ask(), pair.ask()
    pair.events.take()
    pair.engine.reset(mine, CANCEL)
    pair.client.reset_stream(theirs)
    [reset] = pair.exchange()
    assert isinstance(reset, events.StreamReset)
    assert (reset.stream_id, reset.error_code) == (mine, CANCEL)
    assert set(pair.events.take()) == {("gone", mine), ("gone", theirs)}


def test_calls_for_closed_streams_have_no_effect() -> None:
    pair = Pair()
    number = pair.ask()
    pair.engine.respond(number, OK, True)
    pair.exchange()
    for unknown in (number, 99):
        pair.engine.respond(unknown, OK, False)
        pair.engine.send(unknown, b"more")
        pair.engine.end(unknown, TRAILERS)
        pair.engine.reset(unknown, NO_ERROR)
        pair.engine.window(unknown, 0)
        assert pair.engine.unsent(unknown) == 0
        assert pair.engine.is_sent(unknown)
    assert not any(
        isinstance(event, events.ResponseReceived) for event in pair.exchange()
    )
    assert not pair.engine.is_closed


def test_windows_of_a_request() -> None:
    pair = Pair()
    number = pair.ask(end=False)
    client = pair.client

    def fill() -> int:
        sent = 0
        while size := min(client.local_flow_control_window(number), 1 << 14):
            client.send_data(number, bytes(size))
            pair.exchange()
            sent += size
            if sent > 10 * STREAM_WINDOW:
                break
        return sent

    pair.engine.window(number, 0)
    assert fill() == STREAM_WINDOW
    pair.engine.window(number, 5 * STREAM_WINDOW)
    pair.exchange()
    assert client.local_flow_control_window(number) >= 4 * STREAM_WINDOW
    pair.engine.window(number, STREAM_WINDOW)
    assert fill() > 10 * STREAM_WINDOW, "it is opened again and again"


def test_what_the_client_does_not_take_is_unsent() -> None:
    pair = Pair()
    one, other = pair.ask(), pair.ask()
    for number in (one, other):
        pair.engine.respond(number, OK, False)
        pair.engine.send(number, bytes(100_000))
        pair.engine.end(number, TRAILERS)
    pair.exchange()
    assert pair.engine.unsent(one) + pair.engine.unsent(other) == 200_000 - 65_535
    assert pair.engine.unsent() == 200_000 - 65_535
    assert not pair.engine.is_sent(one)
    pair.client.increment_flow_control_window(1 << 20)
    for number in (one, other):
        pair.client.increment_flow_control_window(1 << 20, number)
    pair.exchange()
    assert pair.engine.unsent() == 0
    assert pair.engine.is_sent(one)


def test_output_is_given_in_parts() -> None:
    pair = Pair()
    number = pair.ask()
    pair.engine.respond(number, OK, False)
    pair.engine.send(number, bytes(10_000))
    assert [len(pair.engine.to_send(4000)) for _ in range(4)][:2] == [4000, 4000]
    assert pair.engine.to_send(4000) == b""


def test_after_goaway_no_streams_begin() -> None:
    pair = Pair()
    number = pair.ask()
    pair.engine.goaway()
    frame = pair.engine.to_send(MOST)
    assert frame[3] == 7, "a GOAWAY frame"
    assert int.from_bytes(frame[9:13], "big") == number
    pair.events.take()
    pair.client.send_headers(number + 2, REQUEST, end_stream=True)
    pair.engine.receive(pair.client.data_to_send())
    assert pair.events.take() == []
    assert not pair.engine.is_closed
    pair.engine.respond(number, OK, True)
    assert pair.engine.to_send(MOST)
    assert pair.engine.is_closed, "the last stream has ended"


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\n\r\n" + bytes(20),
        PREFACE + RstStreamFrame(1, 0).serialize(),
        PREFACE + b"\xff" * 40,
    ],
)
def test_invalid_input_closes_the_connection(data: bytes) -> None:
    engine = Engine(Events())
    engine.receive(data)
    engine.to_send(MOST)
    assert engine.is_closed
    engine.receive(PREFACE)
    engine.goaway()
    engine.respond(1, OK, False)
    assert engine.to_send(MOST) == b""


@settings(max_examples=200, deadline=None)
@given(st.binary(max_size=300), st.randoms(use_true_random=False))
def test_arbitrary_bytes(data: bytes, random: Random) -> None:
    """No call raises, and a stream has its events in order."""
    found = Events()
    engine = Engine(found)
    engine.receive(PREFACE)
    while data:
        size = random.randint(1, 50)
        engine.receive(data[:size])
        data = data[size:]
        engine.to_send(random.randint(1, 50))
    seen: dict[object, object] = {}
    for name, number, *_ in found.all:
        assert (number in seen) is (name != "begun")
        assert seen.get(number) != "gone"
        seen[number] = name
    assert len(seen) <= MAX_STREAMS
