"""Limits of unread responses, on every path by which a response is sent."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IPushProducer
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvdb.api.http import unsent as unsent_module
from kvdb.api.http.connection import MAX_PIPELINED_BYTES, TURN_BYTES
from kvdb.api.http.site import (
    ARRIVE_SECONDS,
    HTTP_UNREAD_SECONDS,
    SERVER_IDLE_SECONDS,
    Site,
)
from kvdb.api.http.unsent import UnsentQuota
from kvdb.api.rest import fast_path as lane_module
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from kvdb.common.lanes import TURN_SECONDS, Turns
from kvdb.common.large_reads import LargeReads
from kvdb.common.tasks import start
from kvdb.core.store.commands import Put
from tests.api.http.ticking import Ticking
from tests.api.http.unread import END, FULL_BYTES, Unread, connect, say, statuses
from tests.core.tls.talk import Talk
from tests.support.local_database import Conversation, LocalDatabase, Server

VALUE = b"v" * (1 << 20)
ONE_ANSWER = len(VALUE) * 4 // 3 + 65536


def exposition(_: str) -> tuple[bytes, str]:
    return b"m 1\n" * 20_000, "text/plain"


def prepare(fast: bool) -> tuple[Server, Site]:
    server = Server(RestSettings(has_fast_path=fast))
    server.database.write(Put(b"/v", VALUE))
    for number in range(20):
        server.database.write(Put(b"/list/%d" % number, bytes(range(256)) * 200))
    settings = RestSettings(has_fast_path=fast)
    return server, make_site(server.database, server.clock, settings, exposition)


ASKED = {
    "linearizable": (b"GET /v", 200),
    "stale": (b"GET /v?consistency=stale", 200),
    "slow path": (b"GET /v?consistency=stale&revision=2", 200),
    "list": (b"GET /_/kv?prefix=/list/&limit=1000", 200),
    "metrics": (b"GET /metrics", 200),
    "dashboard": (b"GET /_/ui/app.js", 200),
    "no such key": (b"GET /" + b"k" * 4000, 404),
    "too long": (b"GET /" + b"k" * 4100, 414),
    "no such method": (b"BREW /k", 405),
    "status": (b"GET /_/status", 200),
}


@pytest.mark.slow
@pytest.mark.parametrize("fast", [True, False])
@pytest.mark.parametrize("kind", ASKED)
def test_pipelined_responses_are_made_as_they_are_read(kind: str, fast: bool) -> None:
    """Not earlier; and then all of them, in order."""
    server, site = prepare(fast)
    channel, transport = connect(site)
    line, status = ASKED[kind]
    count = 40
    rest = say(channel, transport, (line + END) * count)
    last = b"GET /_/nothing" + END
    rest += last
    seen: list[int] = []
    for _ in range(count * 2):
        server.clock.advance(0)
        assert transport.unsent <= FULL_BYTES + ONE_ANSWER
        assert channel.held_bytes <= MAX_PIPELINED_BYTES + (1 << 14) + len(line + END)
        if not transport.read() and not rest:
            break
        seen += statuses(transport.taken)
        transport.taken = b""
        rest = say(channel, transport, rest)
    assert not rest
    assert seen == [status] * count + [404]
    assert transport.most <= FULL_BYTES + ONE_ANSWER
    assert site.unsent.held_bytes == 0
    for _ in range(3):
        server.clock.advance(SERVER_IDLE_SECONDS)
    assert transport.disconnecting


@pytest.mark.parametrize("fast", [True, False])
@pytest.mark.parametrize("kind", ASKED)
def test_a_long_pipelined_body_is_complete(kind: str, fast: bool) -> None:
    """Even if more of it than the limit arrives before its turn."""
    server, site = prepare(fast)
    channel, transport = connect(site)
    line, status = ASKED[kind]
    put = b"PUT /long HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n" % len(VALUE)
    rest = (line + END) * 3 + put + VALUE + b"GET /_/nothing" + END
    for _ in range(20):
        rest = say(channel, transport, rest, piece=1 << 16)
        server.clock.advance(0)
        transport.read()
    assert statuses(transport.taken) == [status] * 3 + [204, 404]


@pytest.mark.slow
@pytest.mark.parametrize("fast", [True, False])
@pytest.mark.parametrize("line", [b"GET /v", b"GET /v?consistency=stale"])
def test_over_tls(line: bytes, fast: bool, tmp_path: Path) -> None:
    """Even if each request is in its own TLS record."""
    server = Server(RestSettings(has_fast_path=fast))
    server.database.write(Put(b"/v", VALUE))
    talk = Talk(server, tmp_path)
    listening: Any = talk.listening
    build = listening.factory.buildProtocol
    made: list[Unread] = []

    class Wire(Unread):
        def setTcpNoDelay(self, enabled: bool) -> None: ...

    def build_protocol(addr: Any) -> Any:
        protocol = build(addr)
        connected = protocol.makeConnection

        def make_connection(wire: Any) -> None:
            made.append(Wire())
            connected(made[0])

        protocol.makeConnection = make_connection
        return protocol

    listening.factory.buildProtocol = build_protocol
    talk.connect()
    [transport] = made
    client, wire = talk.client
    secured = talk.server[0]

    def pass_on() -> int:
        """Let the client read."""
        data = transport.value()
        transport.read()
        if data:
            client.dataReceived(data)
        sent = wire.value()
        wire.clear()
        if sent:
            secured.dataReceived(sent)
        return len(data)

    while pass_on():
        pass
    count = 20
    for _ in range(count):
        client.write(line + END)
    transport.most = 0
    for _ in range(3 * count):
        pass_on()
        server.clock.advance(0)
        if client.within.heard.count(b"HTTP/1.1 200") == count:
            break
        client.within.heard = client.within.heard.replace(VALUE, b"")
    assert client.within.heard.count(b"HTTP/1.1 200") == count
    assert transport.most <= FULL_BYTES + ONE_ANSWER


def test_a_client_with_unread_responses_gets_no_408() -> None:
    """The server waits for the client to read, not for more of the request."""
    server, site = prepare(True)
    channel, transport = connect(site)
    say(channel, transport, (b"GET /v?consistency=stale" + END) * 100)
    for _ in range(int(ARRIVE_SECONDS) + 5):
        server.clock.advance(1)
    assert b" 408 " not in transport.value()
    assert not transport.disconnecting
    for _ in range(int(HTTP_UNREAD_SECONDS)):
        server.clock.advance(1)
    assert transport.disconnected, "unread connection was kept"
    assert site.unsent.held_bytes == 0 or channel in site.open


def test_a_short_idle_timeout_does_not_cut_a_slow_reader() -> None:
    server, site = prepare(True)
    channel, transport = connect(site)
    say(channel, transport, (b"GET /v?consistency=stale" + END) * 100)
    channel.setTimeout(5)
    server.clock.pump([1] * (int(HTTP_UNREAD_SECONDS) - 5))
    assert not (transport.disconnecting or transport.disconnected)


def test_input_during_a_full_stream_is_bounded() -> None:
    server, site = prepare(True)
    channel, transport = connect(site)
    say(channel, transport, b"GET /_/watch?since=0" + END)
    server.clock.advance(0)
    assert transport.paused
    sent = 1 << 20
    rest = say(channel, transport, bytes(sent))
    assert sent - len(rest) <= MAX_PIPELINED_BYTES + (1 << 14)


def test_events_of_one_turn_are_bounded_per_connection() -> None:
    server, site = prepare(True)
    readers = [connect(site) for _ in range(3)]
    for channel, transport in readers:
        say(channel, transport, b"GET /_/watch" + END)
    database = server.database
    for _ in range(20):
        database.write(Put(b"/w", VALUE))
    for _, transport in readers:
        assert transport.most <= FULL_BYTES + ONE_ANSWER
    heard = [0] * len(readers)
    for _ in range(400):
        for number, (_, transport) in enumerate(readers):
            transport.read()
            heard[number] += transport.taken.count(b"event: put")
            transport.taken = b""
        server.clock.advance(0)
    assert heard == [20] * len(readers)


def test_backups_are_made_as_they_are_read() -> None:
    server, site = prepare(True)
    for number in range(20):
        server.database.write(Put(b"/b/%d" % number, VALUE))
    channel, transport = connect(site)
    say(channel, transport, b"GET /_/snapshot" + END)
    for _ in range(200):
        server.clock.advance(0)
    assert 0 < transport.most <= FULL_BYTES + ONE_ANSWER


class ManyConnections(SynchronousTestCase):
    """Many connections."""

    def test_the_longest_unread_connections_are_closed(self) -> None:
        self.patch(unsent_module, "MAX_UNSENT_BYTES", 5 * len(VALUE))
        self.patch(LargeReads, "hold", lambda *_: False)  # as when their room is full
        server, site = prepare(True)
        ways = [line for line, status in ASKED.values()][:3]
        connections = []
        for number in range(12):
            connections.append(connect(site))
            say(*connections[-1], ways[number % 3] + END)
            server.clock.advance(0)
        cut = [transport.disconnected for _, transport in connections]
        self.assertEqual(cut, [True] * 8 + [False] * 4)
        self.assertLessEqual(site.unsent.held_bytes, 5 * len(VALUE))
        self.assertGreater(site.unsent.held_bytes, 3 * len(VALUE))
        for _, transport in connections[8:]:
            transport.read()
        self.assertEqual(site.unsent.held_bytes, 0)

    def test_many_watchers_of_one_large_change(self) -> None:
        self.patch(unsent_module, "MAX_UNSENT_BYTES", 5 * len(VALUE))
        server, site = prepare(True)
        readers = [connect(site) for _ in range(20)]
        for reader in readers:
            say(*reader, b"GET /_/watch?key=/w" + END)
        server.database.write(Put(b"/w", VALUE))
        for _ in range(40):
            server.clock.advance(0)
        unsent = sum(t.unsent for _, t in readers if not t.disconnected)
        self.assertLessEqual(unsent, 6 * ONE_ANSWER)

    def test_quota_of_unsent_bytes(self) -> None:
        class One:
            def __init__(self) -> None:
                self.transport = self
                self.cut = False

            def abortConnection(self) -> None:
                self.cut = True

        warnings: list[None] = []
        unsent = UnsentQuota(lambda: warnings.append(None), max_bytes=10)
        a: Any = One()
        b: Any = One()
        c: Any = One()
        unsent.hold(a, 4)
        unsent.hold(b, 4)
        unsent.hold(a, 2)
        unsent.hold(a, 1)
        self.assertEqual((a.cut, b.cut, unsent.held_bytes), (False, True, 7))
        unsent.hold(c, 30)
        self.assertEqual((a.cut, c.cut, unsent.held_bytes), (True, False, 30))
        unsent.release(c)
        self.assertEqual((unsent.held_bytes, len(warnings)), (0, 2))

    def test_responses_of_a_batch_are_made_gradually(self) -> None:
        self.patch(lane_module, "MAX_BATCH_BYTES", 2 * len(VALUE))
        server, site = prepare(True)
        server.database.hold = True
        connections = [connect(site) for _ in range(9)]
        for connection in connections:
            say(*connection, b"GET /v" + END)
        for listener in server.database.listeners:
            listener.begin_batch()
        for held in server.database.held:
            held.callback(None)
        waiting = sum(not transport.unsent for _, transport in connections)
        self.assertLessEqual(waiting, 2)
        for listener in server.database.listeners:
            listener.end_batch()
        for _, transport in connections:
            self.assertGreater(transport.unsent, len(VALUE))


class TurnsTests(SynchronousTestCase):
    """No connection monopolizes a turn of the reactor."""

    def rounds(self, connections: Iterator[Any] | list[Any], clock: Any) -> list[int]:
        """The number of responses in each turn, over all connections."""
        found = []
        for _ in range(200):
            answers = 0
            for _, transport in connections:
                data = transport.value()
                transport.clear()
                answers += len(statuses(data))
            found.append(answers)
            calls = [
                c for c in clock.getDelayedCalls() if c.getTime() <= clock.rightNow
            ]
            for call in calls:
                if call.active():
                    clock.calls.remove(call)
                    call.called = 1
                    call.func(*call.args, **call.kw)
        return found

    def test_slow_requests_are_spread_over_turns(self) -> None:
        for fast, line in (
            (True, b"GET /k?consistency=stale"),
            (True, b"GET /_/status"),
            (False, b"GET /k"),
        ):
            database = LocalDatabase()
            server = Server()
            clock: Any = server.clock
            ticking: Any = Ticking(clock, TURN_SECONDS / 10)
            site = make_site(database, ticking, RestSettings(has_fast_path=fast))
            connections = [connect(site) for _ in range(3)]
            for channel, _ in connections:
                channel.dataReceived((line + END) * 40)
            rounds = self.rounds(connections, clock)
            self.assertEqual(sum(rounds), 120)
            self.assertLessEqual(max(rounds), 3 + 10, line)

    def test_bytes_per_turn_are_bounded(self) -> None:
        """Even for a client that reads as fast as responses are sent."""
        server = Server()
        server.database.write(Put(b"/v", VALUE))
        clock: Any = server.clock
        for line in (b"GET /v?consistency=stale", b"GET /v?revision=2"):
            talk = server.connect()
            talk.say((line + END) * 20)
            rounds = self.rounds([(talk.protocol, talk.transport)], clock)
            self.assertEqual(sum(rounds), 20)
            self.assertLessEqual(max(rounds), TURN_BYTES // len(VALUE) + 1)

    def test_concurrent_listings_are_spread_over_turns(self) -> None:
        database = LocalDatabase()
        server = Server()
        clock: Any = server.clock
        ticking: Any = Ticking(clock, TURN_SECONDS * 0.4)
        site = make_site(database, ticking, RestSettings())
        database.hold = True
        connections = [connect(site) for _ in range(5)]
        for channel, _ in connections:
            channel.dataReceived(b"GET /_/kv" + END)
        for held in database.held:
            held.callback(None)
        rounds = self.rounds(connections, clock)
        self.assertEqual(sum(rounds), 5)
        self.assertLessEqual(max(rounds), 2)

    def test_concurrent_responses_are_spread_over_turns(self) -> None:
        """Each sends one request, and the reads may all complete at the same moment."""
        for line, fast in (
            (b"GET /v", True),
            (b"GET /v?consistency=stale", True),
            (b"GET /v", False),
            (b"GET /v?consistency=stale", False),
            (b"GET /metrics", True),
            (b"GET /_/status", True),
            (b"GET /_/members", True),
        ):
            database = LocalDatabase()
            database.write(Put(b"/v", VALUE))
            server = Server()
            clock: Any = server.clock
            ticking: Any = Ticking(clock, TURN_SECONDS * 0.4)
            settings = RestSettings(has_fast_path=fast)
            site = make_site(database, ticking, settings, exposition)
            database.hold = True
            connections = [connect(site) for _ in range(20)]
            for channel, _ in connections:
                channel.dataReceived(line + END)
            connections[-1][0].connectionLost(Failure(ConnectionDone()))
            rounds = self.rounds(connections, clock)
            for held in database.held:
                held.callback(None)
            rounds += self.rounds(connections, clock)
            self.assertEqual(sum(rounds), 19, line)
            self.assertLessEqual(max(rounds), 3, line)

    def test_a_disconnect_while_waiting_is_cleaned_up(self) -> None:
        server = Server()
        clock: Any = server.clock
        turns = Turns(clock)
        told: list[str] = []

        class One:
            def __init__(self, name: str, then: Callable[[], None]) -> None:
                self.name, self.then = name, then

            def next_turn(self) -> None:
                told.append(self.name)
                self.then()

        second = One("second", lambda: None)
        first = One("first", lambda: turns.forget(second))
        turns.wait(first)
        turns.wait(second)
        server.clock.advance(0)
        self.assertEqual(told, ["first"])
        turns.wait(second)
        turns.forget(second)
        server.clock.advance(1)
        self.assertEqual((told, clock.getDelayedCalls()), (["first"], []))
        ticking: Any = Ticking(clock, TURN_SECONDS * 0.6)
        turns = Turns(ticking)
        self.assertFalse(turns.is_over())
        waiting = start(turns.turn())
        waiting.cancel()
        self.failureResultOf(waiting)
        self.assertEqual(clock.getDelayedCalls(), [])


def test_conversations_read_their_responses() -> None:
    """A precondition of other tests: a transport that is never full."""
    talk = Conversation(Server().site())
    assert IPushProducer.providedBy(talk.transport)
    talk.say(b"GET /_/status" + END)
    assert json.loads(talk.replies()[0].body)["id"] == 1
