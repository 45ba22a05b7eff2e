"""
Random conversations between `h2` and the server: what one side sends, the other gets.

`CONVERSATIONS=10000` has that many of them, see `make fuzz`.
"""

from __future__ import annotations

import os
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvdb.api.http import body_quota
from tests.api.http2.memory import (
    OK,
    TRAILERS,
    Client,
    Server,
    Service,
    StreamingEcho,
    UnaryEcho,
    echoed,
    framed,
)

CONVERSATIONS = int(os.environ.get("CONVERSATIONS", "300"))


class Call:
    """One stream of a conversation, as the client sees it."""

    def __init__(self, random: Random, client: Client, window: int) -> None:
        self.client = client
        # A window takes a turn.
        longest = min(random.choice((0, 9, 300, 300, 20_000, 100_000)), 100 * window)
        count = random.choice((0, 1, 1, 2, 5))
        self.messages = [
            random.randbytes(random.randint(0, longest)) for _ in range(count)
        ]
        self.rest = echoed(self.messages)
        self.resets_at = (
            random.randint(0, len(self.rest)) if random.random() < 0.2 else -1
        )
        self.number = client.begin()
        self.done = self.was_reset = False

    def admitted(self, random: Random) -> bool:
        """Send a little more; return whether that was possible."""
        if self.done:
            return False
        h2 = self.client.h2
        if 0 <= self.resets_at >= len(self.rest):
            self.done = self.was_reset = True
            h2.reset_stream(self.number, 8)
            return True
        if not self.rest:
            self.done = True
            h2.end_stream(self.number)
            return True
        room = min(
            h2.local_flow_control_window(self.number), h2.max_outbound_frame_size
        )
        size = min(room, random.choice((1, 5, 100, 1 << 14)), len(self.rest))
        if size:
            h2.send_data(self.number, self.rest[:size])
            self.rest = self.rest[size:]
        return size > 0


def converse(random: Random) -> None:
    """Have one conversation, and check both sides."""
    room = random.choice((1, 150_000, body_quota.MAX_BODIES_BYTES))
    service = Service(random.choice((UnaryEcho, StreamingEcho)))
    server = Server(service)
    server.site.intake.max_bytes = room
    window = random.choice((1, 7, 1000, 65_535, 1 << 20))
    client = Client(server, window)
    client.reads = random.random() < 0.5
    calls: list[Call] = []
    count = random.randint(1, 6)
    turns = 0
    while len(calls) < count or not all(call.done for call in calls):
        turns += 1
        assert turns < 1e5, "neither side can go on"
        if len(calls) < count and random.random() < 0.5:
            calls.append(Call(random, client, window))
        moved = sum(call.admitted(random) for call in calls if random.random() < 0.7)
        if random.random() < 0.5 or not moved:
            client.exchange(random.choice((1, 3, 20, 1000, 1 << 16)))
        if random.random() < 0.1:
            client.read()
        if random.random() < 0.1 and client.responses:
            client.exchange()
            client.protocol.pauseProducing()
        elif random.random() < 0.5 or not moved:
            client.exchange()
            client.protocol.resumeProducing()
            client.read()
    client.reads = True
    client.exchange().protocol.resumeProducing()
    client.read()
    client.exchange()
    assert not client.closed
    handlers = iter(service.handlers)
    for call in calls:
        response = client.responses[call.number]
        handler = next(handlers)
        if call.was_reset:
            assert handler.calls.count("gone") <= 1
            assert "half closed" not in handler.calls
            continue
        assert handler.taken == call.messages
        assert [one for one in handler.calls if one != "writable"] == ["half closed"]
        assert response.body == b"".join(map(framed, call.messages))
        assert response.ended and response.code is None
        assert (response.headers, response.trailers) == (OK, TRAILERS)
    protocol = client.protocol
    assert not protocol.streams and not protocol.busy
    assert protocol.held_bytes == server.http2.held_bytes == 0
    assert server.site.intake.held_bytes == server.site.unsent.held_bytes == 0
    client.hang_up()
    assert not server.clock.getDelayedCalls()


@settings(max_examples=30, deadline=None)
@given(st.randoms(use_true_random=False))
def test_both_sides_get_the_same_messages(random: Random) -> None:
    converse(random)


@pytest.mark.slow
def test_many_conversations() -> None:
    for seed in range(CONVERSATIONS):
        try:
            converse(Random(seed))
        except BaseException:
            print(f"converse(Random({seed}))")
            raise
