"""A connection on which requests arrive faster than the member serves them."""

import pytest

from kvdb.api.http2 import connection
from kvdb.api.http2.engine import Engine
from kvdb.common.unread_input import PILE_UP_SECONDS
from kvdb.core.node.writes.write_window import TRICKLE_SECONDS, WriteWindow
from tests.api.http2.memory import REQUEST, Client, Response, Server
from tests.common.herds import slow_down, turn

WRITE = list((dict(REQUEST) | {b":method": b"DELETE", b":path": b"/a/range"}).items())
READ = [(b":method", b"GET"), *REQUEST[1:]]


def send(client, headers, count):
    numbers = []
    for _ in range(count):
        numbers.append(client.h2.get_next_available_stream_id())
        client.h2.send_headers(numbers[-1], headers, end_stream=True)
        client.responses[numbers[-1]] = Response()
    return numbers


@pytest.fixture
def client(monkeypatch):
    """A client whose reads have begun to pile up."""
    made = Client(Server()).exchange()
    monkeypatch.setattr(connection, "INPUT_PIECE_BYTES", 50)
    monkeypatch.setattr(connection, "has_input", lambda _: True)
    send(made, READ, 10)
    made.send(made.h2.data_to_send())
    made.server.clock.advance(2 * PILE_UP_SECONDS)
    slow_down(monkeypatch, made.server.clock, Engine, "receive")
    send(made, READ, 100)
    made.send(made.h2.data_to_send())
    return made


@pytest.mark.parametrize("size", [1, 7, 13, 64, 1 << 16])
def test_only_cancelled_reads_are_skipped_however_the_input_is_cut(client, size):
    wanted = []
    for _ in range(20):
        long = [*READ, (b"x", b"%d" % len(wanted) * 40)]
        wanted += send(client, long, 1)
        client.h2.increment_flow_control_window(1)
        for number in send(client, READ, 2) + send(client, WRITE, 1):
            client.h2.reset_stream(number)
    client.exchange(size)
    assert all(client.responses[number].ended for number in wanted)
    assert len(client.server.service.handlers) == 110 + 20 + 20
    assert client.server.http2.read_ahead_bytes == 0
    assert not client.closed


def test_frames_of_the_connection_overtake_the_reads(client, monkeypatch):
    send(client, READ, 100)
    reads = client.h2.data_to_send()
    client.send(reads)
    client.h2.ping(b"overtake")
    client.h2.increment_flow_control_window(12345)
    frames = client.h2.data_to_send()
    calls = slow_down(monkeypatch, client.server.clock, Engine, "receive")
    client.send(frames)
    client.exchange()
    assert frames + reads in b"".join(data for _, data in calls)


@pytest.mark.parametrize("is_shared", [False, True])
def test_reading_ahead_is_bounded(client, monkeypatch, is_shared):
    http2 = client.server.http2
    if is_shared:
        http2.max_held_bytes = 1000
    else:
        monkeypatch.setattr(connection, "MAX_READ_AHEAD_BYTES", 1000)
    send(client, READ, 200)
    client.send(client.h2.data_to_send(), 50)
    assert client.pending
    assert 1000 <= http2.read_ahead_bytes < 1200
    client.protocol.connectionLost()
    assert http2.read_ahead_bytes == 0


@pytest.mark.parametrize("headers", [WRITE, READ])
def test_only_a_pile_of_writes_throttles_for_as_long_as_it_takes(monkeypatch, headers):
    server, window = Server(), WriteWindow()
    clock = server.clock
    server.http2.turns.note_pile_up = lambda is_piling_up: window.note_pile_up(
        clock.seconds(), is_piling_up
    )
    client = Client(server).exchange()
    monkeypatch.setattr(connection, "INPUT_PIECE_BYTES", 50)
    monkeypatch.setattr(connection, "has_input", lambda _: True)
    send(client, headers, 10)
    client.send(client.h2.data_to_send())
    clock.advance(2 * PILE_UP_SECONDS)
    slow_down(monkeypatch, clock, Engine, "receive")
    send(client, headers, 900)
    client.send(client.h2.data_to_send())
    turns = 0
    while len(server.service.handlers) < 910:
        assert window.is_trickling(clock.seconds()) is (headers is WRITE)
        clock.rightNow += TRICKLE_SECONDS / 2  # the rest of a busy member's turn
        turn(clock)
        turns += 1
    assert turns > 3
    clock.advance(TRICKLE_SECONDS)
    assert not window.is_trickling(clock.seconds())
