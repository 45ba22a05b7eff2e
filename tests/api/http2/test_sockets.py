"""HTTP/2 over real sockets: many calls at the same time, on several connections."""

from __future__ import annotations

from typing import Any

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from twisted.internet import reactor as default_reactor
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Protocol

from kvdb.api.http.port import BACKLOG, ImmediateWritePort
from kvdb.api.rest.context import RestSettings
from kvdb.api.rest.server import make_site
from tests.api.http2.memory import REQUEST, StreamingEcho, UnaryEcho, framed
from tests.support.local_database import LocalDatabase
from tests.support.timeouts import timed

reactor: Any = default_reactor
CALLS = 50


class Caller(Protocol):
    """Sends messages on many streams; `done` fires with the responses."""

    def __init__(self, messages: list[bytes]) -> None:
        self.messages = messages
        self.h2 = H2Connection(H2Configuration(header_encoding=None))
        self.bodies: dict[int, bytes] = {}
        self.ended = 0
        self.rests: dict[int, bytes] = {}
        self.done: Deferred[list[bytes]] = Deferred()

    def connectionMade(self) -> None:
        self.h2.initiate_connection()
        for message in self.messages:
            number = self.h2.get_next_available_stream_id()
            self.h2.send_headers(number, REQUEST)
            self.bodies[number], self.rests[number] = b"", framed(message)
        self.admitted()

    def admitted(self) -> None:
        h2 = self.h2
        for number in list(self.rests):
            while size := min(
                len(self.rests[number]),
                h2.local_flow_control_window(number),
                h2.max_outbound_frame_size,
            ):
                h2.send_data(number, self.rests[number][:size])
                self.rests[number] = self.rests[number][size:]
            if not self.rests[number]:
                del self.rests[number]
                h2.end_stream(number)
        assert self.transport is not None
        self.transport.write(h2.data_to_send())

    def dataReceived(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            if isinstance(event, events.DataReceived):
                self.bodies[event.stream_id] += event.data
                self.h2.acknowledge_received_data(
                    event.flow_controlled_length, event.stream_id
                )
            elif isinstance(event, events.StreamEnded):
                self.ended += 1
        self.admitted()
        if self.ended == len(self.messages) and not self.done.called:
            self.done.callback(list(self.bodies.values()))


@timed
async def test_calls_over_sockets() -> None:
    for service in (UnaryEcho, StreamingEcho):
        database = LocalDatabase()
        site = make_site(database, reactor, RestSettings(), streams=service)
        port = ImmediateWritePort(0, site, BACKLOG, "127.0.0.1", reactor)
        port.startListening()
        callers = []
        for connection in range(3):
            messages = [bytes([connection]) * (n**3) for n in range(CALLS)]
            endpoint = TCP4ClientEndpoint(reactor, "127.0.0.1", port.getHost().port)
            callers.append(await connectProtocol(endpoint, Caller(messages)))
        for caller, bodies in zip(
            callers, await gatherResults([one.done for one in callers]), strict=True
        ):
            assert bodies == [framed(message) for message in caller.messages]
        await site.finish(reactor)
        await port.stopListening()
        assert not site.open
